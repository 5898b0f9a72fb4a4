"""The agent's own tokens, and the parts of the agent that use them."""

from __future__ import annotations

import json
import uuid
from pathlib import Path

import dns.asyncquery
import dns.message
import pytest
from msgspec.structs import replace

from registry.agent.access.tokens import FILE_NAME, AgentTokens
from registry.agent.local import anti_entropy
from registry.config.values import Acl, Tokens
from registry.errors import StorageError
from registry.testing.in_process import agent_in_process
from support.closed_agent import ROOT, ClosedAgent, closed_agent, eventually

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
        agent = ClosedAgent(running)
        assert await agent.status(secret, "PUT /v1/kv/a") == 200
        assert await agent.status(ROOT, "PUT /v1/kv/a") == 403


async def test_dns_and_watches_use_the_default_token(tmp_path: Path) -> None:
    own, default = tmp_path / "own", tmp_path / "default"
    own.touch()
    default.touch()
    watches = [
        {"type": "services", "args": ["tee", str(own)], "token": ROOT},
        {"type": "services", "args": ["tee", str(default)]},
    ]
    async with closed_agent(
        tokens={"agent": ROOT}, services=[{"name": "web"}], watches=watches
    ) as agent:
        question = dns.message.make_query("web.service.consul.", "A")
        port = agent.running.node.config.ports.dns
        await eventually(lambda: "web" in own.read_text() and default.read_text() == "{}\n")
        assert not (await dns.asyncquery.udp(question, "127.0.0.1", 10, port)).answer
        token = await agent.grant("service:web:read", "node_prefix::read")
        agent.running.write_config("token.json", {"acl_token": token})
        await eventually(lambda: "web" in default.read_text())
        assert (await dns.asyncquery.udp(question, "127.0.0.1", 10, port)).answer


async def test_the_node_and_remote_exec_use_the_agent_token() -> None:
    async with closed_agent(acl_agent_token=ROOT, disable_remote_exec=False) as agent:
        await agent.until("/v1/coordinate/nodes")
        session = (await agent.root("PUT /v1/session/create"))["ID"]
        await agent.root(f"PUT /v1/kv/_rexec/{session}/job", {"Command": "exit 3"})
        fire = "PUT /v1/event/fire/_rexec", {"Prefix": "_rexec", "Session": session}
        assert await agent.status("", *fire) == 403
        await agent.root(*fire)
        assert await agent.until(f"/v1/kv/_rexec/{session}/test-node/exit?raw") == 3


async def test_a_denied_service_holds_up_no_other(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(anti_entropy, "AFTER_DENIAL_S", 0.05)
    late = str(uuid.uuid4())
    services = [
        {"name": "late", "token": late, "check": {"ttl": "1h"}},
        {"name": "web", "token": ROOT},
    ]
    async with closed_agent(tokens={"agent": "unknown"}, services=services) as agent:
        assert "late" not in await agent.until("/v1/catalog/services", lambda found: "web" in found)
        await agent.root("PUT /v1/agent/check/pass/service:late")
        token = await agent.grant("service:db:write")
        await agent.ask(token, REGISTER, {"Name": "db"})
        assert await agent.root("GET /v1/catalog/service/db")
        await agent.ask(token, "PUT /v1/agent/service/deregister/db")
        assert not await agent.root("GET /v1/catalog/service/db")
        await agent.grant("service:late:write", secret=late)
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
async def test_an_alias_check_sees_what_its_token_may_read(alias: dict[str, str]) -> None:
    async with closed_agent(tokens={"agent": ROOT}) as agent:
        await agent.root(REGISTER, {"Name": "db"})
        blind = await agent.grant("service:blind:write")
        await agent.ask(blind, REGISTER, {"Name": "blind", "Check": alias})
        await agent.root(REGISTER, {"Name": "seeing", "Check": alias})
        checks = await agent.until(
            "/v1/agent/checks", lambda found: all(each["Output"] for each in found.values())
        )
        assert [each["Status"] for each in checks.values()] == ["critical", "passing"]
