"""The metrics of running agents, under the names that alerts for Consul use."""

import asyncio
import json
import shutil
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from registry import COMPATIBLE_VERSION
from registry.agent.telemetry import metrics as metrics_module
from registry.agent.telemetry.metrics import Metrics
from registry.agent.telemetry.slow_collector import SlowCollector
from registry.http.endpoints import metrics as endpoints
from registry.membership.serf.values import MemberEvent, MemberEventKind
from registry.membership.shell.metrics import PoolMetrics
from registry.raft.ready import RaftRole
from registry.raft.shell.metrics import EntryTimes, RaftMetrics
from registry.server.peers.members import lone_server
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.access.guarded import AS_ROOT, guarded_agent
from support.timing.waiting import until


async def scrape(agent: InProcessAgent) -> dict[str, float]:
    """Return the values on `/metrics` by series, without `consul_`."""
    lines = (await agent.http.get("/metrics")).raise_for_status().text.splitlines()
    rows = [line.removeprefix("consul_").rsplit(" ", 1) for line in lines if line[0] != "#"]
    values = {series: float(value) for series, value in rows}
    assert len(values) == len(rows), "Prometheus rejects a repeated series"
    return values


async def shows(agent: InProcessAgent, wanted: Mapping[str, float]) -> dict[str, float]:
    """Wait until `/metrics` has these values, and return all."""
    deadline_s = asyncio.get_running_loop().time() + 60
    while True:
        values = await scrape(agent)
        found = {series: values.get(series) for series in wanted}
        if found == wanted or asyncio.get_running_loop().time() > deadline_s:
            assert found == wanted
            return values
        await asyncio.sleep(0.05)


async def test_a_server_has_the_key_metrics_without_any_setting() -> None:
    async with agent_in_process() as agent:
        unused = ("kvs_apply_count", "txn_apply_count", "client_rpc_failed", "rpc_request_error")
        first = await shows(agent, {"server_isLeader": 1, **dict.fromkeys(unused, 0)})
        for key in "abc":
            await agent.http.put(f"/v1/kv/{key}")
        await agent.http.put("/v1/txn", json=[{"KV": {"Verb": "delete", "Key": "c"}}])
        await agent.http.put("/v1/session/create", json={"TTL": "1h", "Checks": []})
        await agent.http.put("/v1/config", json={"Kind": "service-defaults", "Name": "web"})
        node = {"Node": "x", "Address": "10.0.0.1", "Service": {"Service": "web"}}
        for body in (node, {}):
            await agent.http.put("/v1/catalog/register", json=body)
        wanted = {
            "kvs_apply_count": 3,
            "txn_apply_count": 1,
            "session_ttl_active": 1,
            "raft_state_candidate": 1,
            "raft_state_leader": 1,
            "autopilot_healthy": 1,
            "autopilot_failure_tolerance": 0,
            'api_http_count{method="PUT",path="v1_kv_"}': 3,
            "http_PUT_v1_kv___count": 3,
            'client_api_catalog_register{node="test-node"}': 2,
            'client_api_success_catalog_register{node="test-node"}': 1,
            'client_rpc_error_catalog_register{node="test-node"}': 1,
            'members_servers{datacenter="dc1"}': 1,
            'members_clients{datacenter="dc1"}': 0,
            'state_nodes{datacenter="dc1"}': 2,
            'state_services{datacenter="dc1"}': 2,
            'state_service_instances{datacenter="dc1"}': 2,
            'state_kv_entries{datacenter="dc1"}': 2,
            'state_config_entries{datacenter="dc1",kind="service-defaults"}': 1,
            'serf_member_join{network="lan"}': 1,
            f'version{{pre_release="",version="{COMPATIBLE_VERSION}"}}': 1,
        }
        last = await shows(agent, wanted)
    for series in ("raft_apply", "raft_commitTime_count", "raft_last_index", "raft_applied_index"):
        assert last[series] >= first[series] + 7
    for series in ("kvs_apply_sum", "raft_leader_dispatchLog_sum", "process_open_fds"):
        assert last[series] > 0


async def test_the_work_of_a_leader_is_timed() -> None:
    async with guarded_agent(session_ttl_min="100ms") as guarded:
        agent = guarded.agent
        agent.http.headers.update(AS_ROOT)
        await shows(agent, {"server_isLeader": 1, "raft_fsm_lastRestoreDuration": 0})
        await agent.http.put("/v1/session/create", json={"TTL": "100ms", "Checks": []})
        await agent.http.get("/v1/kv/a?consistent")
        values = await shows(agent, {"session_ttl_invalidate_count": 1})
        later = await scrape(agent)
    for name in ("barrier", "reconcile", "reconcileMember"):
        assert values[f"leader_{name}_sum"] > 0
    assert values["rpc_consistentRead_sum"] > 0
    assert values["raft_commitNumLogs"] >= 1
    assert values["acl_ResolveToken_sum"] > 0
    assert later["raft_leader_oldestLogAge"] > values["raft_leader_oldestLogAge"] > 0


async def test_the_settings_of_names_and_of_the_host() -> None:
    telemetry = {"disable_compat_1.9": True, "enable_host_metrics": True}
    async with agent_in_process(
        config={"telemetry": telemetry, "reported_version": "1.21.0"}
    ) as agent:
        await agent.http.get("/v1/kv/a")
        size = {'host_disk_size{path="/"}': shutil.disk_usage("/").total}
        values = await shows(agent, {'api_http_count{method="GET",path="v1_kv_"}': 1, **size})
    assert "http_GET_v1_kv___count" not in values
    assert values['version{pre_release="",version="1.21.0"}'] == 1
    assert 0 < values["host_memory_available"] < values["host_memory_total"]
    assert 0 <= values["host_cpu_total"] <= 100


async def test_a_call_without_any_server_counts_as_failed(tmp_path: Path) -> None:
    config = {"performance": {"rpc_hold_timeout": "10ms"}}
    async with agent_in_process(config=config, arguments=(), data_dir=tmp_path) as agent:
        before = (await scrape(agent))["client_rpc_failed"]
        assert (await agent.http.get("/v1/kv/a")).status_code == 500
        assert (await scrape(agent))["client_rpc_failed"] > before


async def test_the_short_path_has_the_protection_of_the_long_one() -> None:
    async with guarded_agent() as agent:
        assert (await agent.http.get("/metrics")).status_code == 403
        bearer = {"Authorization": f"Bearer {AS_ROOT['X-Consul-Token']}"}
        assert (await agent.http.get("/metrics", headers=bearer)).status_code == 200
    blocked = {"http_config": {"block_endpoints": ["/v1/agent/metrics"]}}
    async with agent_in_process(config=blocked) as agent:
        assert (await agent.http.get("/metrics")).status_code == 403


async def test_the_stream_has_one_line_for_each_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (metrics_module, endpoints):
        monkeypatch.setattr(module, "INTERVAL_S", 1)
    async with (
        agent_in_process() as agent,
        agent.http.stream("GET", "/v1/agent/metrics/stream") as response,
    ):
        lines = response.aiter_lines()
        first = json.loads(await anext(lines))
        second = json.loads(await anext(lines))
    assert first["Timestamp"] < second["Timestamp"]
    assert {"Name": "consul.server.isLeader", "Value": 1, "Labels": {}} in second["Gauges"]


@pytest.mark.slow
async def test_the_gauges_follow_the_leadership(tmp_path: Path) -> None:
    leaderless = {"server_isLeader": 0, "server_hasLeader": 0, "autopilot_healthy": 0}
    async with AsyncExitStack() as stack:
        servers: list[InProcessAgent] = []
        for name in "abc":
            join = [f"127.0.0.1:{each.node.config.ports.serf_lan}" for each in servers]
            started = agent_in_process(
                config={"node_name": name, "retry_join": join},
                arguments=("-server", "-bootstrap-expect=3"),
                data_dir=tmp_path / name,
            )
            servers.append(await stack.enter_async_context(started))
            if name == "a":
                await shows(servers[0], leaderless)
        healthy = {"server_hasLeader": 1, "autopilot_healthy": 1, "autopilot_failure_tolerance": 1}
        (leader,) = [each for each in servers if (await shows(each, healthy))["server_isLeader"]]
        samples = leader.node.resources.metrics.cumulative
        contact = ("consul.raft.leader.lastContact", ())
        await until(lambda: samples()[2][contact].count > 0)
        (await leader.http.post("/v1/operator/raft/transfer-leader")).raise_for_status()
        former = await shows(leader, {"server_isLeader": 0, **healthy})
        assert former['memberlist_udp_received{network="lan"}'] > 0
        for server in servers:
            if server is not leader:
                server.node.stop("the test takes the quorum away")
        await shows(leader, leaderless | {'members_failed{datacenter="dc1"}': 2})


@pytest.mark.parametrize(
    ("roles", "elections"),
    [
        ("pre-candidate candidate leader", 1),
        ("candidate candidate leader", 2),
        ("pre-candidate follower leader", 2),
    ],
)
def test_an_election_counts_once(roles: str, elections: int) -> None:
    metrics = Metrics(prefix="")
    raft = RaftMetrics(metrics, lambda: 1)
    for role in roles.split():
        raft.role_changed(RaftRole(role), "")
    counters = metrics.cumulative()[1]
    assert counters["raft.state.candidate", ()].total == elections
    assert counters["raft.state.leader", ()].total == 1


def test_only_timeouts_count_as_transitions() -> None:
    metrics = Metrics(prefix="")
    raft = RaftMetrics(metrics, lambda: 1)
    changes = (
        "pre-candidate:timeout candidate:timeout leader: follower:no-quorum candidate:transfer"
    )
    for role, reason in (each.split(":") for each in f"{changes} leader: follower:removed".split()):
        raft.role_changed(RaftRole(role), reason)
    counters = metrics.cumulative()[1]
    assert counters["raft.transition.heartbeat_timeout", ()].total == 1
    assert counters["raft.transition.leader_lease_timeout", ()].total == 1


def test_the_age_of_the_oldest_entry_follows_the_cuts_of_the_log() -> None:
    first_index = 1
    times = EntryTimes(100, lambda: first_index)
    for index, at_s in ((10, 110), (11, 110.1), (20, 120), (30, 130), (20, 140)):
        times.written(index, at_s)
    for index, at_s in ((1, 100), (10, 110), (19, 110), (20, 140), (35, 140)):
        first_index = index
        assert times.time_of_oldest() == at_s


def test_a_member_that_returns_from_a_failure_flaps() -> None:
    metrics = Metrics(prefix="")
    pool = PoolMetrics(metrics, "lan")
    member = lone_server(
        name="a", node_id="a", address="10.0.0.1", port=1, rpc_port=2, datacenter="dc1"
    )
    for kind in ["JOIN", "FAILED", "JOIN", "LEAVE", "JOIN"]:
        pool.count_event(MemberEvent(MemberEventKind[kind], member))
    counted = {name: row.total for (name, _), row in metrics.cumulative()[1].items()}
    expected = {"join": 3, "failed": 1, "flap": 1, "left": 1}
    assert counted == {f"serf.member.{kind}": count for kind, count in expected.items()}


async def test_readers_share_one_slow_measurement() -> None:
    calls: list[None] = []

    async def measure() -> None:
        calls.append(None)

    collector = SlowCollector(measure)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(collector.run())
        await asyncio.gather(collector.refresh(), collector.refresh())
        running.cancel()
    assert len(calls) == 1


async def test_a_failed_measurement_is_repeated_after_the_restart() -> None:
    measure = AsyncMock(side_effect=[LookupError, KeyError])
    collector = SlowCollector(measure)
    async with asyncio.timeout(10), asyncio.TaskGroup() as group:
        group.create_task(collector.refresh())
        with pytest.raises(LookupError):
            await collector.run()
        with pytest.raises(KeyError):
            await collector.run()
