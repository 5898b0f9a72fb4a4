"""A new leader on a log engine lets sessions wait for agents that have not found it yet."""

import pytest

from registry.server.cluster.reconcile import FIND_SERVERS_S
from registry.state.catalog.commands import Register
from registry.state.sessions import SessionCreate
from registry.values.catalog import SERF_CHECK_ID, Check
from support.agents.servers import cluster_of
from support.timing.waiting import until

TTL_S = 600


@pytest.mark.parametrize(("engine", "awaited"), [("one", ["agent"]), ("", [])])
async def test_only_sessions_of_missing_agents_get_more_time(
    engine: str, awaited: list[str]
) -> None:
    async with cluster_of(2, engine=engine) as cluster:
        old = await cluster.leader()
        new = await cluster.follower()
        alive = Check(check_id=SERF_CHECK_ID, status="passing")
        await old.server.write(Register(node="agent", address="10.0.0.7", checks=(alive,)))
        await old.server.write(Register(node="external", address="10.0.0.8"))
        nodes = {}
        for node in ("agent", "external"):
            session = await old.server.write(SessionCreate(node=node, ttl_ns=TTL_S * 10**9))
            nodes[session.id] = node
        await old.driver.transfer()
        timers = new.server.sessions.timers
        await until(lambda: len(timers) == 2)
        limit_s = min(timers._deadlines.values()) + FIND_SERVERS_S / 2
        assert [
            nodes[key] for key, due_s in timers._deadlines.items() if due_s > limit_s
        ] == awaited
