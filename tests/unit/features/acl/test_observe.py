"""Observe mode, and the policies that are suggested from what it records."""

import asyncio
import base64
import os
import re
from pathlib import Path
from typing import Any

import pytest

from registry.agent.process.banner import start_banner
from registry.testing.process import AgentProcess, wait_until
from support.access.guarded import ACL, AS_ROOT, ROOT, Guarded, Issued, guarded_agent
from support.access.secrets import with_secrets

OBSERVE = {"mode": "observe"}


async def suggestion(agent: Guarded, holder: Issued, awaited: str = "") -> Any:
    """Return the suggestion once it has a text: an agent reports its decisions a moment later."""
    async with asyncio.timeout(20):
        while True:
            answer = await agent.http.get(f"/v1/acl/suggest/{holder.accessor}", headers=AS_ROOT)
            if awaited in answer.json()["Rules"]:
                return answer.json()


async def test_observe_mode_allows_logs_and_counts(caplog: pytest.LogCaptureFixture) -> None:
    async with guarded_agent(
        acl=ACL | OBSERVE, telemetry={"prometheus_retention_time": "1h"}
    ) as agent:
        holder = await agent.issue('key "mine" { policy = "write" }')
        for key in ("mine", "other", "other"):
            assert (await agent.http.put(f"/v1/kv/{key}", headers=holder.headers)).json() is True
        facts = (await agent.http.get("/v1/agent/self", headers=holder.headers)).json()
        await suggestion(agent, holder, "agent")
        metrics = (
            await agent.http.get("/v1/agent/metrics?format=prometheus", headers=AS_ROOT)
        ).text
    logged = re.findall(f"accessor={holder.accessor} resource=(.*) rule", caplog.text)
    assert logged == ['key name="other" access=write', 'agent name="test-node" access=read']
    counted = re.findall(r'acl_would_deny\w*{.*resource="(\w+)"} (\d+)', metrics)
    assert dict(counted) == {"key": "2", "agent": "1"}
    assert facts["Stats"]["consul"]["acl"] == "observe (not enforced)"
    assert "NOT enforced" in start_banner(agent.agent.node.config, "id")


async def test_an_observed_watch_sees_that_its_last_key_is_gone() -> None:
    async with guarded_agent(acl=ACL | OBSERVE) as agent:
        await agent.http.put("/v1/kv/a/b")
        index = (await agent.http.get("/v1/kv/a/?recurse")).headers["X-Consul-Index"]
        await agent.http.delete("/v1/kv/a/b")
        assert (await agent.http.get(f"/v1/kv/a/?recurse&index={index}")).status_code == 404


SCRIPT = {"Name": "run", "Args": ["true"], "Interval": "1h"}
CLOSED: list[tuple[str, Any]] = [
    ("GET /v1/acl/tokens", None),
    ("PUT /v1/acl/token", {}),
    ("GET /v1/acl/suggest/00000000-0000-0000-0000-000000000002", None),
    ("GET /v1/snapshot", None),
    ("GET /v1/operator/keyring", None),
    ("PUT /v1/agent/token/replication", {"Token": ""}),
    ("PUT /v1/agent/check/register", SCRIPT),
    ("PUT /v1/agent/service/register", {"Name": "a", "Checks": [SCRIPT]}),
    ("PUT /v1/event/fire/_rexec", None),
    ("PUT /v1/kv/_rexec/session/job", None),
]


async def test_observe_mode_opens_no_secret_and_runs_no_program(tmp_path: Path) -> None:
    keys = tmp_path / "keys"
    keys.touch(0o600)
    keys.write_bytes(base64.b64encode(os.urandom(32)))
    secrets = {"key_file": str(keys)}
    async with guarded_agent(
        acl=ACL | OBSERVE, enable_script_checks=True, secrets=secrets
    ) as agent:
        for body in with_secrets("web", password="hunter2"):
            await agent.ok("PUT release/apply", body=body)
        assert "lacks read-secret" in (await agent.http.get("/v1/appconfig/web")).text
        for request, body in CLOSED:
            for headers in ({}, AS_ROOT):
                answer = await agent.http.request(*request.split(), json=body, headers=headers)
                assert ("X-Registry-Denied" in answer.headers) == (not headers), request


async def test_recording_alone_opens_nothing() -> None:
    async with guarded_agent(acl=ACL | {"record_usage": True}) as agent:
        holder = await agent.issue('key_prefix "a" { policy = "write" }')
        assert (await agent.http.get("/v1/kv/a1", headers=holder.headers)).status_code == 404
        assert (await agent.http.get("/v1/kv/b1", headers=holder.headers)).status_code == 403
        assert (await suggestion(agent, holder))["Rules"] == 'key "a1" { policy = "read" }\n'


WORK: list[tuple[str, Any]] = [
    ("GET /v1/status/leader", None),
    ("GET /v1/kv/config/?keys", None),
    ("PUT /v1/kv/tmp/a", 1),
    ("DELETE /v1/kv/tmp/?recurse", None),
    ("PUT /v1/txn", [{"KV": {"Verb": "delete", "Key": "old"}}]),
    ("GET /v1/health/service/db", None),
    ("PUT /v1/session/create", {"Checks": []}),
    ("PUT /v1/agent/service/register", {"Name": "web"}),
    ("PUT /v1/agent/service/deregister/web", None),
    ("PUT /v1/event/fire/deployed", None),
]


async def work(agent: Guarded, holder: Issued) -> list[tuple[int, int]]:
    """Act like an application. Return the status of each answer, and the length of each list."""
    seen = []
    for request, body in WORK:
        answer = await agent.http.request(*request.split(), json=body, headers=holder.headers)
        seen.append((answer.status_code, len(answer.json()) if answer.text[:1] == "[" else 0))
    return seen


async def test_the_suggested_policy_suffices_and_needs_each_rule(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with guarded_agent(acl=ACL | OBSERVE) as observing, guarded_agent() as enforcing:
        for agent in (observing, enforcing):
            for name in ("db", "unused"):
                instance = {"Node": f"{name}1", "Address": "10.0.0.1", "Service": {"Service": name}}
                await agent.http.put("/v1/catalog/register", json=instance, headers=AS_ROOT)
            for key in ("config/a", "config/b", "unused"):
                await agent.http.put(f"/v1/kv/{key}", headers=AS_ROOT)
        holder = await observing.issue()
        observed = await work(observing, holder)
        assert {status for status, _ in observed} == {200}
        await suggestion(observing, holder, "deployed")
        flag = f"-accessor={holder.accessor}"
        assert await observing.run_command(ROOT, "acl suggest", flag) == 0
        policy = capsys.readouterr().out
        assert await work(enforcing, await enforcing.issue(policy)) == observed
        for rule in re.findall("(?m)^[^#].*", policy):
            holder = await enforcing.issue(policy.replace(rule, ""))
            assert await work(enforcing, holder) != observed, rule
        flag = f"-accessor={holder.accessor}"
        assert await enforcing.run_command(ROOT, "acl suggest", flag) == 2
        assert "records nothing" in capsys.readouterr().err


async def test_a_suggestion_covers_all_servers_and_client_agents(tmp_path: Path) -> None:
    async with guarded_agent(acl=ACL | OBSERVE) as leader:

        def joining(name: str, *flags: str) -> Any:
            join = f"-join=127.0.0.1:{leader.ports.serf_lan}"
            arguments = (f"-node={name}", f"-data-dir={tmp_path / name}", join, *flags)
            return guarded_agent(acl=ACL | OBSERVE, arguments=arguments, leave_on_terminate=False)

        holder = await leader.issue()
        async with joining("follower", "-server") as follower, joining("client") as client:
            await follower.until("catalog/node/follower?stale")
            await client.until("catalog/node/client?stale")
            await leader.http.put("/v1/kv/a", headers=holder.headers)
            await follower.http.get("/v1/kv/b?stale", headers=holder.headers)
            await client.http.get("/v1/agent/metrics", headers=holder.headers)
            found = await suggestion(client, holder, "agent")
    assert found["Complete"]
    assert [server["Node"] for server in found["Servers"]] == ["follower", "test-node"]
    assert found["Rules"].splitlines() == [
        'agent "client" { policy = "read" }',
        'key "a" { policy = "write" }',
        'key "b" { policy = "read" }',
    ]


def test_an_agent_process_starts_in_observe_mode(tmp_path: Path) -> None:
    """Unlike an agent inside a test, it creates the observer before its event loop runs."""
    acl = {"enabled": True, "default_policy": "deny", "mode": "observe"}
    with AgentProcess(tmp_path, config={"acl": acl}) as agent:
        assert agent.client.kv_put("a", b"1")
        wait_until(lambda: "observe mode allows" in agent.log_tail(10_000), agent.log_tail)
