"""The authorizer with more than one server."""

from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest

from registry.calls.cluster import RemoveCall
from registry.errors import PermissionDenied
from registry.features.queries.execution import FailoverCall
from registry.features.queries.state import ExecuteQuery
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.timing.waiting import until

pytestmark = pytest.mark.slow

QUICK: dict[str, Any] = {
    "autopilot": {"server_stabilization_time": "10ms"},
    "performance": {"raft_multiplier": 5, "leave_drain_time": "1ms"},
}


def first_server(root: Path) -> AbstractAsyncContextManager[Guarded]:
    return guarded_agent(None, ("-server", "-bootstrap"), root / "first", **QUICK)


def joining(first: Guarded, root: Path, **config: Any) -> AbstractAsyncContextManager[Guarded]:
    arguments = ("-server", f"-join=127.0.0.1:{first.ports.serf_lan}")
    return guarded_agent(None, arguments, root / "second", node_name="second", **QUICK, **config)


async def voters(server: Guarded, count: int) -> None:
    async def have_settled() -> bool:
        answer = await server.send("GET operator/raft/configuration")
        found = answer.json()["Servers"] if answer.is_success else []
        return [each["Voter"] for each in found] == [True] * count

    await until(have_settled)


async def test_only_a_server_itself_can_ask_for_its_removal(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with first_server(tmp_path) as first:
        await until(first.is_ready)
        async with joining(first, tmp_path) as second:
            await until(second.is_ready)
            token = await first.token(key="a:write")
            await second.ok("PUT kv/a", token)
            assert (await second.send("PUT kv/b", token)).status_code == 403
            async with second.rpc() as rpc:
                with pytest.raises(PermissionDenied):
                    await RemoveCall(server_id=second.agent.node.node_id).send(rpc)
            second.agent.node.stop("it leaves", leave=True)
        await voters(first, 1)
    assert "have not removed this server" not in caplog.text


async def test_a_server_without_access_control_opens_nothing(tmp_path: Path) -> None:
    async with first_server(tmp_path) as first, joining(first, tmp_path, acl={}) as second:
        await voters(first, 2)
        await first.ok("PUT kv/a")
        for leads in (False, True):
            if leads:
                await first.ok("POST operator/raft/transfer-leader")
            for line in ("GET kv/a?stale", "GET kv/a", "PUT kv/a", "GET snapshot"):
                assert (await second.send(line, "")).status_code == 403, line
        assert "set acl.enabled alike" in (await first.send("GET kv/a")).text


async def test_another_datacenter_checks_the_token() -> None:
    async with guarded_agent() as here, guarded_agent(datacenter="dc2") as there:
        await there.register("far", "web")
        await here.ok(f"PUT agent/join/127.0.0.1:{there.ports.serf_wan}?wan=1")
        await here.ok("PUT kv/a?dc=dc2")
        assert (await here.send("GET kv/a?dc=dc2", "")).status_code == 403
        service = {"Service": "web", "Failover": {"Datacenters": ["dc2"]}}
        for name, captured, sent, count in (
            ("a", ROOT, "", 1),
            ("b", "", ROOT, 1),
            ("c", "", "", 0),
        ):
            await here.ok("POST query", body={"Name": name, "Token": captured, "Service": service})
            assert len((await here.ok(f"GET query/{name}/execute", sent))["Nodes"]) == count
        service["Failover"] = {"Targets": [{"Datacenter": "dc2"}]}
        await here.ok("POST query", body={"Name": "t", "Token": ROOT, "Service": service})
        assert len((await here.ok("GET query/t/execute", ""))["Nodes"]) == 1
        await here.ok(
            "POST query", body={"Name": "d", "Token": ROOT, "Service": {"Service": "web"}}
        )
        async with here.rpc() as rpc:
            with pytest.raises(PermissionDenied):
                await FailoverCall(query=ExecuteQuery(name="d"), datacenter="dc2").send(rpc)


async def test_a_server_with_a_blank_disk_is_readmitted(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    same: dict[str, Any] = {
        "node_id": "11111111-2222-3333-4444-555555555555",
        "ports": dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True)),
        "non_voting_server": True,  # so that the first server alone is a majority
    }
    async with first_server(tmp_path) as first:
        for disk in ("lost", "blank"):
            async with joining(first, tmp_path / disk, **same) as second:
                await until(second.is_ready)
    assert "its disk is blank" in caplog.text
