"""Attempts to reach beyond a weak token through the work of leaders and agents."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest
import pytest_asyncio

from registry.calls.base import with_token
from registry.calls.state import CommandCall
from registry.errors import PermissionDenied
from registry.state.catalog.commands import Deregister, Register
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.timing.waiting import until

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.agent(node_name="server")]

NODE_ID = "11111111-2222-3333-4444-555555555555"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server(shared_agent: Guarded) -> Guarded:
    await shared_agent.register("external", "db")
    return shared_agent


async def test_a_write_that_needed_no_permission_does_not_act_later(server: Guarded) -> None:
    """Without its node, the registration would rename the node that has the id."""
    await server.register("victim", "shop", ID=NODE_ID)
    await server.register("leaving", "shop")
    idle = Register(node="leaving", id=NODE_ID, address="10.6.6.6", skip_node_update=True)
    async with server.rpc() as rpc:
        _, outcome = await asyncio.gather(
            CommandCall(command=Deregister(node="leaving")).send(with_token(rpc, ROOT)),
            CommandCall(command=idle).send(rpc),
            return_exceptions=True,
        )
    assert await server.ok("GET catalog/node/victim")
    assert not await server.ok("GET catalog/node/leaving")
    assert outcome is True or isinstance(outcome, PermissionDenied)  # before or after the removal


@pytest.mark.parametrize(("name", "status"), [("serfHealth", 403), ("SERFHEALTH", 403), ("a", 200)])
async def test_a_service_cannot_add_the_gossip_check(
    server: Guarded, name: str, status: int
) -> None:
    """The leader deletes each node that has this check and is not a member."""
    body = {"Node": "external", "SkipNodeUpdate": True, "Service": {"Service": "web"}}
    body["Check"] = {"Name": name, "ServiceID": "web"}
    token = await server.token(service="web:write")
    assert (await server.send("PUT catalog/register", token, body)).status_code == status


async def test_a_proxy_needs_the_stored_spelling_of_its_destination(server: Guarded) -> None:
    proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "DB"}}
    body = {"Node": "external", "SkipNodeUpdate": True, "Service": {"Service": "p", **proxy}}
    token = await server.token(service=":write db:deny DB:write")
    answer = await server.send("PUT catalog/register", token, body)
    assert (answer.status_code, await server.ok("GET catalog/connect/db")) == (403, [])


@pytest.mark.parametrize(
    ("line", "body"),
    [
        ("PUT agent/service/register", lambda name: {"Name": name}),
        ("PUT catalog/register", lambda name: {"Node": name, "Address": "10.6.6.6"}),
        ("PUT drains?force", lambda name: {"Service": name}),
        ("POST query", lambda name: {"Name": name, "Service": {"Service": "any"}}),
    ],
    ids=["service", "node", "drain", "query"],
)
async def test_another_spelling_does_not_pass_a_rule(
    server: Guarded, line: str, body: Callable[[str], object]
) -> None:
    text = ":write =bank:read pay-:deny"
    token = await server.token(service=text, node=text, query=text)
    statuses = [await server.status(line, token, body(name)) for name in ("BANK", "PAY-x", "Free")]
    assert statuses == [403, 403, 200]


async def test_a_rejected_removal_holds_up_no_other_service(server: Guarded) -> None:
    token = await server.token(service="gone:write")
    await server.ok("PUT agent/service/register", token, {"Name": "gone"})
    await server.ok("PUT catalog/deregister", token, {"Node": "server", "ServiceID": "gone"})
    await server.ok("PUT agent/service/deregister/gone", token)
    await server.ok("PUT agent/service/register", body={"Name": "later"})
    assert await server.ok("GET catalog/service/later")


async def test_a_client_agent_denies_by_default_if_its_servers_do(
    server: Guarded, tmp_path: Path
) -> None:
    join = (f"-join=127.0.0.1:{server.ports.serf_lan}",)
    async with guarded_agent(None, join, tmp_path, node_name="a", acl={"enabled": True}) as client:
        await until(client.is_ready)
        await client.ok("GET agent/self")
        for token in ("", await server.token(key="a:read")):
            assert (await client.send("GET agent/self", token)).status_code == 403


async def test_a_client_agent_without_access_control_says_that_it_is_open(
    server: Guarded, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    join = (f"-join=127.0.0.1:{server.ports.serf_lan}",)
    async with guarded_agent(None, join, tmp_path, node_name="b", acl={}) as client:
        await client.ok("GET status/leader")
    assert caplog.text.count("but this agent has it off") == 1
