"""The agent's own tokens, and the parts of the agent that use them."""

import asyncio
import json
import uuid
from pathlib import Path

import dns.asyncquery
import dns.message
import pytest
from msgspec.structs import replace

from registry.agent.acl.tokens import FILE_NAME, AgentTokens
from registry.agent.local import anti_entropy
from registry.cli.main import main
from registry.config.values import Acl, Tokens
from registry.errors import StorageError
from registry.runtime.backoff import Backoff
from registry.testing.in_process import agent_in_process
from support.access.guarded import ROOT, Guarded, guarded_agent, rules
from support.timing.waiting import until

REGISTER = "PUT /v1/agent/service/register"


@pytest.mark.parametrize("is_stored", [False, True])
async def test_tokens_from_the_api_last_with_persistence(tmp_path: Path, is_stored: bool) -> None:
    acl = Acl(enabled=True, enable_token_persistence=is_stored, tokens=Tokens(default="file"))
    tokens = AgentTokens(acl, tmp_path)
    await tokens.set("default", "api")
    tokens.configure(replace(acl, tokens=Tokens(default="file", replication="r")))
    assert (tokens.default, tokens.agent, tokens.replication) == ("api", "api", "r")
    tokens.configure(replace(acl, tokens=Tokens(default="edited")))
    assert tokens.default == ("api" if is_stored else "edited")
    assert AgentTokens(acl, tmp_path).default == ("api" if is_stored else "file")
    assert not is_stored or (tmp_path / FILE_NAME).stat().st_mode & 0o777 == 0o600


def test_a_damaged_token_file_stops_the_start(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_text('{"default": "a')
    with pytest.raises(StorageError, match=r"acl-tokens.json: .* delete it"):
        AgentTokens(Acl(enabled=True, enable_token_persistence=True), tmp_path)


@pytest.mark.parametrize("secret", [str(uuid.uuid4()), "no-UUID!"], ids=["UUID", "text"])
async def test_the_initial_management_token(secret: str) -> None:
    tokens = {"initial_management": secret, "master": ROOT}
    acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
    async with agent_in_process(config={"acl": acl}) as running:
        agent = Guarded(running)
        assert await agent.status("PUT /v1/kv/a", secret) == 200
        assert await agent.status("PUT /v1/kv/a") == 403


async def test_dns_and_watches_use_the_default_token(tmp_path: Path) -> None:
    own = tmp_path / "own"
    default = tmp_path / "default"
    own.touch()
    default.touch()
    watches = [
        {"type": "services", "args": ["tee", str(own)], "token": ROOT},
        {"type": "services", "args": ["tee", str(default)]},
    ]
    async with guarded_agent(services=[{"name": "web"}], watches=watches) as agent:
        question = dns.message.make_query("web.service.consul.", "A")
        port = agent.ports.dns
        await until(lambda: "web" in own.read_text() and default.read_text() == "{}\n")
        assert not (await dns.asyncquery.udp(question, "127.0.0.1", 10, port)).answer
        token = await agent.token(service="=web:read", node=":read")
        agent.agent.write_config("token.json", {"acl_token": token})
        await until(lambda: "web" in default.read_text())
        assert (await dns.asyncquery.udp(question, "127.0.0.1", 10, port)).answer


async def test_the_dns_token_serves_only_dns() -> None:
    async with guarded_agent(tokens={"agent": ROOT, "dns": ROOT}, service={"name": "web"}) as agent:

        async def is_found() -> bool:
            question = dns.message.make_query("web.service.consul.", "A")
            port = agent.ports.dns
            return bool((await dns.asyncquery.udp(question, "127.0.0.1", 10, port)).answer)

        await until(is_found)
        assert (await agent.send("GET /v1/catalog/services", "")).json() == {}
        await agent.ok("PUT /v1/agent/token/default", body={"Token": ROOT})
        await agent.ok("PUT /v1/agent/token/dns", body={"Token": await agent.token(key="=a:read")})
        assert not await is_found()
        await agent.ok("PUT /v1/agent/token/dns", body={"Token": ""})
        assert await is_found()


async def test_files_without_a_token_use_the_registration_token(
    caplog: pytest.LogCaptureFixture,
) -> None:
    kind = "config_file_service_registration"
    async with guarded_agent(tokens={"agent": "unknown"}) as agent:
        own = "=web:write =own:write =api:write"
        token = await agent.token(service=own, node="=test-node:write")
        blind = await agent.token(key="=a:read")
        services = [{"name": "web", "check": {"ttl": "1h"}}, {"name": "own", "token": blind}]
        checks = [{"id": "disk", "ttl": "1h"}, {"id": "more", "service_id": "web", "ttl": "1h"}]
        agent.agent.write_config("token.json", {"acl": {"tokens": {kind: token}}})
        agent.agent.write_config("web.json", {"services": services, "checks": checks})
        await agent.until("/v1/health/node/test-node", lambda found: len(found) == 4)
        await agent.ok("PUT /v1/agent/check/pass/service:web")
        await agent.ok("PUT /v1/agent/check/pass/disk")
        await agent.until("/v1/health/state/passing", lambda found: len(found) == 3)
        await until(lambda: "sync blocked by ACLs: service=own" in caplog.text)

        # Neither a request nor the service that it has registered gets the token.
        assert await agent.status(REGISTER, "", {"Name": "api"}) == 403
        default = await agent.token(service="=api:write")
        await agent.ok("PUT /v1/agent/token/default", body={"Token": default})
        await agent.send(REGISTER, "", {"Name": "api"})
        await agent.change(default, key="=a:read")
        await agent.ok("PUT /v1/catalog/deregister", body={"Node": "test-node", "ServiceID": "api"})
        await agent.ok(f"PUT /v1/agent/token/{kind}", body={"Token": token})  # starts a full sync
        await until(lambda: "sync blocked by ACLs: service=api" in caplog.text)

        agent.agent.write_config("web.json", {})
        await agent.until("/v1/health/node/test-node", lambda found: len(found) == 1)
        assert list(await agent.ok("GET /v1/catalog/services")) == ["consul"]
        assert token not in caplog.text


async def test_each_kind_is_stored_and_the_former_name_is_read(tmp_path: Path) -> None:
    acl = Acl(enabled=True, enable_token_persistence=True)
    (tmp_path / FILE_NAME).write_text('{"agent_master": "agent_recovery"}')
    kinds = ["agent_recovery", "dns", "config_file_service_registration"]
    for kind in kinds[1:]:
        await AgentTokens(acl, tmp_path).set(kind, kind)
    assert [getattr(AgentTokens(acl, tmp_path), kind) for kind in kinds] == kinds


async def test_the_command_sets_each_kind() -> None:
    async with guarded_agent(tokens={}) as agent:
        flags = [f"-http-addr=127.0.0.1:{agent.ports.http}", f"-token={ROOT}"]
        for kind in ("recovery", "dns", "config_file_service_registration"):
            line = ["acl", "set-agent-token", *flags, kind, f"secret-{kind}"]
            assert await asyncio.to_thread(main, line) == 0
        tokens = agent.agent.node.resources.tokens
        assert (tokens.agent_recovery, tokens.dns) == ("secret-recovery", "secret-dns")
        assert tokens.config_file_service_registration == f"secret-{kind}"
        shown = await agent.send("GET /v1/agent/self", "secret-recovery")
        assert (shown.status_code, "secret-" in shown.text) == (200, False)


async def test_the_old_interface_sees_the_configured_management_token() -> None:
    async with guarded_agent(tokens={}) as agent:
        await agent.ok("PUT /v1/acl/token", body={"Policies": [{"Name": "global-management"}]})
        (listed,) = await agent.ok("GET /v1/acl/list")
        assert (listed["ID"], listed["Type"], listed["Rules"]) == (ROOT, "management", "")
        assert await agent.ok(f"GET /v1/acl/info/{ROOT}") == [listed]
        copy = (await agent.ok(f"PUT /v1/acl/clone/{ROOT}"))["ID"]
        assert await agent.status("GET /v1/acl/list", copy) == 200


async def test_the_node_and_remote_exec_use_the_agent_token() -> None:
    async with guarded_agent(tokens={}, acl_agent_token=ROOT, disable_remote_exec=False) as agent:
        await agent.until("/v1/coordinate/nodes")
        session = (await agent.ok("PUT /v1/session/create"))["ID"]
        await agent.ok(f"PUT /v1/kv/_rexec/{session}/job", body={"Command": "exit 3"})
        fire = "PUT /v1/event/fire/_rexec"
        job = {"Prefix": "_rexec", "Session": session}
        assert await agent.status(fire, "", job) == 403
        await agent.ok(fire, body=job)
        assert await agent.until(f"/v1/kv/_rexec/{session}/test-node/exit?raw") == 3


async def test_a_denied_service_holds_up_no_other(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(anti_entropy, "AFTER_DENIAL", Backoff(0.05, 120.0))
    late = str(uuid.uuid4())
    services = [
        {"name": "late", "token": late, "check": {"ttl": "1h"}},
        {"name": "web", "token": ROOT},
    ]
    async with guarded_agent(tokens={"agent": "unknown"}, services=services) as agent:
        assert "late" not in await agent.until("/v1/catalog/services", lambda found: "web" in found)
        await agent.ok("PUT /v1/agent/check/pass/service:late")
        token = await agent.token(service="=db:write")
        await agent.send(REGISTER, token, {"Name": "db"})
        assert await agent.ok("GET /v1/catalog/service/db")
        await agent.send("PUT /v1/agent/service/deregister/db", token)
        assert not await agent.ok("GET /v1/catalog/service/db")
        await agent.issue(rules(service="=late:write"), SecretID=late)
        await agent.until("/v1/health/service/late?passing")
    assert "sync blocked by ACLs: service=late" in caplog.text
    assert late not in caplog.text


@pytest.mark.parametrize(
    "alias",
    [
        {"AliasService": "db"},
        {"AliasService": "db", "AliasNode": "test-node"},
        {"AliasNode": "test-node"},
    ],
    ids=json.dumps,
)
async def test_an_alias_check_sees_what_its_token_may_read(
    agent: Guarded, alias: dict[str, str]
) -> None:
    await agent.ok(REGISTER, body={"Name": "db"})
    blind = await agent.token(service="=blind:write")
    await agent.send(REGISTER, blind, {"Name": "blind", "Check": alias})
    await agent.ok(REGISTER, body={"Name": "seeing", "Check": alias})
    checks = await agent.until(
        "/v1/agent/checks", lambda found: all(each["Output"] for each in found.values())
    )
    assert [each["Status"] for each in checks.values()] == ["critical", "passing"]
