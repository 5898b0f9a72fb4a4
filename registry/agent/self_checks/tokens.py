"""Checks that the tokens of all agents exist, and that their DNS tokens may read something.

Agents name their tokens in their regular sync reports, so the check needs no calls to them. The
leader looks the tokens up when the check runs, so a restore or a repair shows at once.
"""

import asyncio
from collections.abc import Collection, Mapping

from registry.agent.caller import Caller
from registry.runtime.wall_clock import now_ms
from registry.server.server import Server
from registry.state.acl.grants import Grant, ResolveToken
from registry.state.acl.tables import acl_index, token_with_secret
from registry.state.base import ReadOptions
from registry.values.findings import Finding

#: Tokens that are looked up in one iteration of the event loop.
BATCH = 200

#: Most tokens that a secondary datacenter looks up in the primary datacenter.
ASKED_MAX = 32

_EFFECTS = {
    "agent": "it cannot update its node",
    "default": "requests without a token fail",
    "dns": "its DNS answers SERVFAIL",
}
_REMEDY = "Give that agent a valid token: run `registry acl set-agent-token` there."
_TOO_MANY = Finding(
    severity="unknown",
    text="Too many agent tokens are missing in this datacenter to look each one up in the primary.",
    remedy="Set acl.enable_token_replication on its servers.",
)


class TokenCheck:
    def __init__(self, server: Server) -> None:
        self._server = server
        #: Tokens known to exist and never expire. Cleared after an ACL change or a restore.
        self._lasting: set[str] = set()
        self._version = (0, 0)

    async def run(self, caller: Caller) -> list[Finding]:
        if not caller.agent.config.acl.enabled:
            return []
        await self._server.reads.read_barrier(ReadOptions())
        by_node = self._server.syncs.tokens_by_node()
        missing = await self._missing({it for each in by_node.values() for it in each.values()})
        found = []
        absent = missing
        remote: dict[str, Grant] = {}
        if caller.agent.config.primary_datacenter != caller.datacenter:
            found = [_TOO_MANY] if len(missing) > ASKED_MAX else []
            asked = sorted(missing)[:ASKED_MAX]
            remote = await self._grants_in_primary(asked)
            missing = set(asked) - remote.keys()
            absent = absent - remote.keys()
        for_dns = {node: each["dns"] for node, each in by_node.items() if "dns" in each}
        useless = await self._without_reads(set(for_dns.values()) - absent, remote)
        found += [
            Finding(
                severity="warning",
                text=f"DNS on {node} finds no services, because its token is not allowed to read "
                "any.",
                remedy="Give acl.tokens.dns a policy with service:read and node:read.",
                node=node,
            )
            for node in sorted(for_dns)
            if for_dns[node] in useless
        ]
        return found + [
            Finding(
                severity="warning",
                text=f"The {kind} token of {node} does not exist or has expired, "
                f"so {_EFFECTS[kind]}.",
                remedy=_REMEDY,
                node=node,
            )
            for node in sorted(by_node)
            for kind, token in by_node[node].items()
            if token in missing
        ]

    async def _missing(self, secrets: set[str]) -> set[str]:
        machine = self._server.machine
        missing = set()
        if (version := (machine.restore_index, acl_index(machine.reader))) != self._version:
            self._version = version
            self._lasting = set()
        for count, secret in enumerate(secrets - self._lasting, 1):
            token = token_with_secret(machine.reader, secret)
            if token is None or 0 < token.expires_ms <= now_ms():
                missing.add(secret)
            elif not token.expires_ms:
                self._lasting.add(secret)
            if not count % BATCH:
                await asyncio.sleep(0)
        return missing

    async def _without_reads(self, secrets: set[str], remote: Mapping[str, Grant]) -> set[str]:
        authorizer = self._server.authorizer
        found = set()
        assert authorizer is not None, "access control is on"
        for secret in secrets:
            if secret in remote:
                permissions = authorizer.compile(remote[secret]).permissions
            else:
                await authorizer.prepare(secret, ignores_token=True)
                permissions = authorizer.resolved(secret, ignores_token=True).permissions
            if permissions.hides_all("service") or permissions.hides_all("node"):
                found.add(secret)
            await asyncio.sleep(0)  # yield, because compiling a token's rules is slow
        return found

    async def _grants_in_primary(self, secrets: Collection[str]) -> dict[str, Grant]:
        reads = (self._server.read(ResolveToken(secret=each), ReadOptions()) for each in secrets)
        results = zip(secrets, await asyncio.gather(*reads), strict=True)
        return {
            key: it.value for key, it in results if it.value and not it.value.is_expired(now_ms())
        }
