"""With the feature disabled, nothing is administered, and all is still enforced."""

import logging
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from registry.calls.base import with_token
from registry.calls.state import CommandCall, QueryCall
from registry.config.loader import load_config
from registry.errors import Rejected
from registry.features.acl.state.auth_methods import AclAuthMethod
from registry.features.acl.state.login import GetAuthMethod, SetAuthMethod
from registry.http.responses.errors import to_response
from registry.server.acl import authorizer
from registry.state.acl.replicas import ListAclVersions
from registry.state.base import Query, ReadOptions
from support.access.guarded import ACL, ROOT, Guarded, guarded_agent, rules
from support.timing.waiting import until

ALONE = ("-server", "-bootstrap")
DISABLED = {"disable": ["acl"]}


async def status(agent: Guarded, line: str, token: str) -> int:
    return (await agent.send(line, token)).status_code


async def read(agent: Guarded, query: Query) -> Any:
    """Read as another agent does, which may have the feature."""
    async with agent.rpc() as server:
        call = QueryCall(query=query, options=ReadOptions())
        return (await call.send(with_token(server, ROOT))).value


async def is_stored(agent: Guarded, accessor: str) -> bool:
    return accessor in [each.id for each in await read(agent, ListAclVersions(with_tokens=True))]


@pytest.mark.slow
async def test_tokens_are_enforced_as_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with guarded_agent(None, ALONE, tmp_path) as first:
        lasting = await first.token(key="app/:write")
        expiring = await first.issue(rules(key="app/:write"), ExpirationTTL="1h")
    async with guarded_agent(None, ALONE, tmp_path, selection=DISABLED) as agent:
        tokens = ROOT, lasting, expiring.secret, "", "unknown"

        async def statuses(line: str) -> list[int]:
            return [await status(agent, line, token) for token in tokens]

        assert await statuses("PUT kv/app/a") == [200, 200, 200, 403, 403]
        assert await statuses("PUT kv/other") == [200, 403, 403, 403, 403]
        assert await statuses("GET agent/self") == [200, 403, 403, 403, 403]
        for line in ("GET acl/tokens", "PUT acl/token", "PUT acl/bootstrap", "POST acl/login"):
            assert await status(agent, line, ROOT) == 404

        monkeypatch.setattr(authorizer, "time", SimpleNamespace(time=lambda: time.time() + 3601))
        assert await statuses("PUT kv/app/a") == [200, 200, 403, 403, 403]
        assert await is_stored(agent, expiring.accessor)


async def test_a_secret_in_the_path_of_a_missing_endpoint_is_not_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.DEBUG, "registry")
    async with guarded_agent(selection=DISABLED) as agent:
        assert await status(agent, "PUT acl/destroy/my-secret", ROOT) == 404
    assert "Request finished" in caplog.text
    assert "my-secret" not in caplog.text


async def test_the_leader_stores_no_auth_method_that_it_cannot_check() -> None:
    async with guarded_agent(selection=DISABLED) as agent:
        call = CommandCall(command=SetAuthMethod(method=AclAuthMethod(name="a", type="unknown")))
        async with agent.rpc() as server:
            with pytest.raises(Rejected, match=r"is off on the leader, \S+: .*plugins\.disable"):
                await call.send(with_token(server, ROOT))
        assert await read(agent, GetAuthMethod(name="a")) is None


@pytest.mark.parametrize("token", ["", ROOT])
async def test_a_call_of_the_feature_names_the_server_and_is_no_404(token: str) -> None:
    async with guarded_agent(selection=DISABLED) as agent, agent.rpc() as server:
        with pytest.raises(
            Rejected, match=r"'login' on server \S+: its plugins\.disable"
        ) as caught:
            await with_token(server, token).call("login", b"")
    assert to_response(caught.value).status == 500


@pytest.mark.slow
@pytest.mark.parametrize("replicates_tokens", [True, False])
async def test_a_secondary_datacenter_follows_revocations(replicates_tokens: bool) -> None:
    async with guarded_agent() as primary:
        acl = {
            **ACL,
            "tokens": {"agent": ROOT, "replication": ROOT},
            "enable_token_replication": replicates_tokens,
            "token_ttl": "1h" if replicates_tokens else "0s",
        }
        async with guarded_agent(
            selection=DISABLED,
            acl=acl,
            datacenter="dc2",
            primary_datacenter="dc1",
            retry_join_wan=[f"127.0.0.1:{primary.ports.serf_wan}"],
        ) as secondary:

            async def wait_for(expected: int, token: str) -> None:
                async def has_it() -> bool:
                    return await status(secondary, "PUT kv/a", token) == expected

                await until(has_it)

            for revoked in ("token/{0.accessor}", "policy/{0.policy}"):
                issued = await primary.issue(rules(key=":write"))
                await wait_for(200, issued.secret)
                if replicates_tokens:
                    await until(partial(is_stored, secondary, issued.accessor))
                await primary.ok(f"DELETE acl/{revoked.format(issued)}")
                await wait_for(403, issued.secret)


def test_recording_the_use_of_permissions_is_reported_as_useless() -> None:
    flags = ["-dev", "-hcl=acl { enabled = true, record_usage = true }"]
    usual = load_config(flags).warnings
    warnings = load_config([*flags, '-hcl=plugins { disable = ["acl"] }']).warnings
    (warning,) = set(warnings) - set(usual)
    assert warning.endswith('without effect: acl.record_usage: plugins.disable has "acl"')
