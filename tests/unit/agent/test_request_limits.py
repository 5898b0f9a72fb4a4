"""`limits.request_limits`: what a server refuses, and what a client agent does then."""

from typing import Any

import pytest

from registry.agent.rate_limit import RequestLimits
from registry.agent.telemetry.metrics import Metrics
from registry.calls.cluster import FactsCall
from registry.calls.datacenters import DatacentersCall
from registry.config.values import RequestLimitsConfig
from registry.errors import LeaderRateLimited, RateLimited
from registry.state.base import ReadOptions
from registry.state.kv import KvGet, KvSet
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.access.guarded import AS_ROOT, Guarded
from support.agents.servers import LocalCluster, LocalServer, client_of, cluster_of

READ = KvGet(key=b"a")
WRITE = KvSet(key=b"a", value=b"1")
STALE = ReadOptions(mode="stale")
ELSEWHERE = "rate limit exceeded, try again later or against a different server"
LATER = (
    "rate limit exceeded for operation that can only be performed by the leader, try again later"
)


def passed(limits: RequestLimits, request: object, count: int) -> int:
    """Return how many of these requests a follower admits."""
    for number in range(count):
        try:
            limits.apply_rate_limit(request, "", False)
        except RateLimited:
            return number
    return count


def test_reads_and_writes_have_their_own_rates() -> None:
    now_s = [0.0]
    config = RequestLimitsConfig("enforcing", read_rate=4, write_rate=0.5)
    limits = RequestLimits(config, Metrics(), lambda: now_s[0])
    assert [passed(limits, each, 99) for each in (READ, WRITE, FactsCall())] == [40, 5, 99]
    limits.configure(config)  # a reload of other keys gives no new burst
    now_s[0] += 0.5
    assert [passed(limits, each, 9) for each in (READ, WRITE)] == [2, 0]
    now_s[0] += 100
    assert [passed(limits, each, 99) for each in (READ, WRITE)] == [40, 5]


@pytest.mark.parametrize(
    ("mode", "admitted", "counted"), [("disabled", 3, 0), ("permissive", 3, 2), ("enforcing", 1, 1)]
)
def test_modes(mode: str, admitted: int, counted: int) -> None:
    metrics = Metrics(prefix="")
    limits = RequestLimits(RequestLimitsConfig(mode, write_rate=0.1), metrics, lambda: 0.0)
    assert passed(limits, WRITE, 3) == admitted
    labels = (("limit_type", "global/write"), ("op", "KVS.Apply"), ("mode", mode))
    row = metrics.cumulative()[1].get(("rpc.rate_limit.exceeded", labels))
    assert (row.total if row else 0) == counted


async def reload_with(agent: InProcessAgent, **limits: Any) -> None:
    agent.write_config("limits.json", {"limits": {"request_limits": limits}})
    (await agent.http.put("/v1/agent/reload", headers=AS_ROOT)).raise_for_status()


async def test_a_server_limits_its_own_clients_until_a_reload() -> None:
    """Each request is repeated, because a repetition can take a short cut."""
    async with agent_in_process(config={"log_level": "info"}) as agent:

        async def statuses(method: str, query: str = "") -> list[int]:
            url = f"/v1/kv/a{query}"
            return [(await agent.http.request(method, url)).status_code for _ in range(4)]

        assert await statuses("PUT") == await statuses("GET") == [200] * 4
        await reload_with(agent, mode="enforcing", write_rate=1e-9)
        assert (await statuses("PUT"), await statuses("GET")) == ([200, 503, 503, 503], [200] * 4)
        assert (await agent.http.put("/v1/kv/a")).text == LATER
        await reload_with(agent, mode="enforcing", read_rate=1e-9)
        assert (await statuses("PUT"), await statuses("GET")) == ([200] * 4, [200, 429, 429, 429])
        assert await statuses("GET", "?consistent") == [503] * 4
        assert (await agent.http.get("/v1/kv/a?stale")).text == ELSEWHERE
        metrics = (await agent.http.get("/metrics")).text
        assert 'exceeded{limit_type="global/read",mode="enforcing",op="KVS.Get"} 8\n' in metrics
        await reload_with(agent, mode="disabled", read_rate=0)
        assert await statuses("GET") == [200] * 4


async def test_a_server_that_takes_nothing_can_be_inspected_and_repaired(agent: Guarded) -> None:
    await reload_with(agent.agent, mode="enforcing", read_rate=0, write_rate=0)
    for path in ("status/leader", "operator/raft/configuration", "snapshot", "agent/metrics"):
        assert (await agent.http.get(f"/v1/{path}", headers=AS_ROOT)).status_code == 200, path
    assert (await agent.http.get("/v1/catalog/nodes", headers=AS_ROOT)).status_code == 429
    await reload_with(agent.agent, mode="permissive")
    assert (await agent.http.get("/v1/catalog/nodes", headers=AS_ROOT)).status_code == 200


def close(*servers: LocalServer) -> None:
    """Make these servers refuse all requests."""
    for server in servers:
        config = RequestLimitsConfig("enforcing", read_rate=0, write_rate=0)
        server.limit = RequestLimits(config, Metrics(), lambda: 0.0).apply_rate_limit


async def test_a_client_agent_tries_the_other_servers_until_the_hold_time_ends(
    cluster: LocalCluster,
) -> None:
    await cluster.leader()
    servers = {server.address: server for server in cluster.members}
    async with client_of(list(servers)) as client:
        first, second, last = (servers[each] for each in client.servers.servers)
        close(first, second)
        await client.ask(DatacentersCall())
        assert client.servers.current == last.address
        close(last)
        client._hold_timeout_s = 0.1  # all connections are open now
        with pytest.raises(RateLimited, match=ELSEWHERE):
            await client.read(READ, STALE)


async def test_the_leader_counts_what_a_follower_forwards() -> None:
    async with cluster_of(2) as cluster:
        leader = await cluster.leader()
        (follower,) = (server for server in cluster.members if server is not leader)
        close(leader)
        with pytest.raises(LeaderRateLimited):
            await follower.server.write(WRITE)
        assert await leader.server.proposer.propose(WRITE)  # as its own tasks do


async def test_a_client_agent_repeats_a_refused_write() -> None:
    async with cluster_of(1) as cluster:
        leader = await cluster.leader()
        refusals = [LeaderRateLimited()]

        def refuse_once(request: object, consistency: str, is_leader: bool) -> None:
            if refusals:
                raise refusals.pop()

        leader.limit = refuse_once
        async with client_of([leader.address]) as client:
            assert (await client.write(WRITE), refusals) == (True, [])
