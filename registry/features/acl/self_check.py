"""Self-checks that report broken auth methods, and errors in ACL replication."""

import asyncio
import time

import msgspec

from registry.agent.caller import Caller
from registry.errors import RegistryError
from registry.features.acl.calls import AclReplicationCall
from registry.features.acl.state.auth_methods import AclAuthMethod
from registry.features.acl.state.login import GetAuthMethod, ListAuthMethods
from registry.hooks import Finding, LoginRefused
from registry.state.base import ReadOptions
from registry.values.sizes.bounded_dict import BoundedDict

#: Each probe may ask another system, so only the first methods by name are checked.
METHODS_MAX = 32

#: The time limit of one probe, which is shorter than the limit of the whole self-check, and how
#: long a successful probe is cached.
PROBE_S, PASSED_S = 1.5, 60.0


async def replication(caller: Caller) -> list[Finding]:
    if (
        not caller.agent.config.acl.enabled
        or caller.agent.config.primary_datacenter == caller.datacenter
    ):
        return []
    error = (await caller.ask(AclReplicationCall())).last_error_message
    finding = Finding(
        severity="warning",
        text=f"ACL replication fails, so grants and revocations do not arrive: {error}.",
        remedy="It needs a path to the primary datacenter, and acl.tokens.replication with "
        "acl write on each server.",
    )
    return [finding] if error else []


class LoginCheck:
    def __init__(self) -> None:
        self._passed_until_s = BoundedDict[AclAuthMethod, float](METHODS_MAX)

    async def run(self, caller: Caller) -> list[Finding]:
        agent = caller.agent
        acl = agent.config.acl
        is_primary = agent.config.primary_datacenter == caller.datacenter
        if not (acl.enabled and (is_primary or acl.enable_token_replication)):
            return []
        methods = (await caller.read(ListAuthMethods(), ReadOptions())).value[:METHODS_MAX]
        errors = await asyncio.gather(*(self._error(caller, each) for each in methods))
        return [
            Finding(
                severity="warning",
                text=f"The auth method {method.name} fails its test: {error}.",
                remedy=f"Let {agent.node_name} reach its issuer and load its plugin, "
                "or correct it with `registry acl auth-method update`.",
            )
            for method, error in zip(methods, errors, strict=True)
            if error
        ]

    async def _error(self, caller: Caller, listed: AclAuthMethod) -> str | None:
        kind = next(
            (it for it in caller.agent.plugins.login_types() if it.name == listed.type), None
        )
        if kind is None:
            return f"the leader lacks the login type {listed.type}"
        if kind.probe is None or time.monotonic() < self._passed_until_s.get(listed, 0.0):
            return None
        method = (await caller.read(GetAuthMethod(name=listed.name), ReadOptions())).value
        try:
            if method:  # the method may have been deleted meanwhile
                await asyncio.wait_for(kind.probe(msgspec.json.decode(method.config)), PROBE_S)
        except (LoginRefused, RegistryError, TimeoutError) as error:
            return str(error) or "no answer in time"
        self._passed_until_s[listed] = time.monotonic() + PASSED_S
        return None
