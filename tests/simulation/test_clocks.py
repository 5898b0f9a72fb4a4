"""One wrong wall clock does no lasting harm, and clocks never leave a cluster without a leader."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from registry.state.machine import decode_command
from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.faults.links import CUT, links_of
from simulation.workloads.sessions import NODE
from support.fixtures.simulated import Simulator

pytestmark = pytest.mark.slow

HOUR_S = 3600
YEAR_S = 365 * 24 * HOUR_S

Script = Callable[[Cluster], Awaitable[None]]


async def call(agent: Agent, line: str, body: object = None) -> Any:
    method, path = line.split()
    text = "" if body is None else json.dumps(body)
    reply = await agent.cluster.http(agent, method, f"/v1/{path}", text, limit_s=60)
    assert reply.status == 200, reply
    return reply.json() if reply.body else None


def now_s(cluster: Cluster) -> float:
    return cluster.scheduler.now_s


async def leader_among(servers: list[Agent], limit_s: float = 30) -> Agent:
    cluster = servers[0].cluster

    async def error() -> str:
        return "" if cluster.leader() in servers else f"none of {[s.name for s in servers]} leads"

    await cluster.within(limit_s, "leader", error)
    leader = cluster.leader()
    assert leader is not None
    return leader


async def roles(cluster: Cluster) -> list[Agent]:
    """Return the servers, the leader first."""
    leader = await leader_among(cluster.servers)
    return [leader, *(each for each in cluster.servers if each is not leader)]


async def elect(server: Agent) -> None:
    """Transfer the leadership. The server may pass it on at once."""
    leader = await leader_among(server.cluster.servers)
    await call(leader, f"POST operator/raft/transfer-leader?id={server.driver.server_id}")


async def assert_steady(cluster: Cluster, seconds: float = 20) -> None:
    """The leader stays, and each write is quick."""
    leader = await leader_among(cluster.servers)
    term = leader.driver.term
    for _ in range(int(seconds)):
        began_s = now_s(cluster)
        await call(leader, "PUT kv/steady")
        assert now_s(cluster) - began_s < 0.5
        await asyncio.sleep(1)
    assert (cluster.leader(), leader.driver.term) == (leader, term)


async def named_by_status(agent: Agent) -> list[str]:
    found = await call(agent, "GET operator/findings")
    return sorted(each["Node"] for each in found if each["Check"] == "clock")


# Lock delays


async def session(cluster: Cluster, **fields: str) -> str:
    await cluster.put("/v1/catalog/register", NODE)
    body = {"Node": "holder", "Checks": [], **fields}
    return str((await call(cluster.clients[0], "PUT session/create", body))["ID"])


async def acquire(cluster: Cluster, holder: str, key: str = "lock") -> bool:
    reply = await cluster.http(cluster.clients[0], "PUT", f"/v1/kv/{key}?acquire={holder}")
    return reply.body.strip() == b"true"


async def start_delay(cluster: Cluster, delay_s: int, key: str = "lock") -> None:
    holder = await session(cluster, LockDelay=f"{delay_s}s")
    assert await acquire(cluster, holder, key)
    await call(cluster.clients[0], f"PUT session/destroy/{holder}")


async def assert_delay(cluster: Cluster, least_s: float, most_s: float, key: str = "lock") -> None:
    """The key can first be locked in this span from now. Monotonic clocks are up to 5 % off."""
    began_s = now_s(cluster)
    waiter = await session(cluster)
    while not await acquire(cluster, waiter, key):
        assert now_s(cluster) - began_s < most_s * 1.06 + 0.5, "the lock is still delayed"
        await asyncio.sleep(0.1)
    assert now_s(cluster) - began_s > least_s * 0.95 - 0.1, "the delay has ended early"


async def delay_from_a_leader_that_is_behind(cluster: Cluster) -> None:
    leader, successor, _ = await roles(cluster)
    leader.wall_offset_s -= 30
    await start_delay(cluster, 15)
    await elect(successor)
    await assert_delay(cluster, 15, 15.5)


async def delay_from_a_leader_that_is_ahead(cluster: Cluster) -> None:
    """Of two servers, the wrong one cannot be outvoted."""
    leader, successor = await roles(cluster)
    leader.wall_offset_s += HOUR_S
    await start_delay(cluster, 1)
    await elect(successor)
    await assert_delay(cluster, 0.9, 1.5)


async def delays_and_elections(cluster: Cluster) -> None:
    leader, successor, _ = await roles(cluster)
    await start_delay(cluster, 10, "finished")
    await start_delay(cluster, 15)
    leader.wall_offset_s += 30
    await assert_delay(cluster, 15, 15)
    await start_delay(cluster, 15, "unfinished")
    await asyncio.sleep(5)
    await elect(successor)
    await leader_among([successor])
    await assert_delay(cluster, 0, 0, "finished")
    await assert_delay(cluster, 14, 15, "unfinished")


async def delay_in_a_snapshot(cluster: Cluster) -> None:
    await start_delay(cluster, 10)
    saved = await cluster.read("/v1/snapshot")
    await assert_delay(cluster, 9, 10)
    await cluster.put("/v1/snapshot", saved.body)
    await assert_delay(cluster, 9, 10)


# Handovers


class RightDates(Check):
    """No command gets a wrong date, which would stay in tokens, versions of keys and more."""

    def submitted(self, leader: Agent, data: bytes) -> None:
        if abs(decode_command(data).now_ms / 1000 - self.cluster.tester.host.wall()) > 60:
            self.cluster.fail("date", f"{leader.name} has stamped {decode_command(data)}")


async def guard(cluster: Cluster) -> Callable[[], Awaitable[None]]:
    """Create what a clock that is a year ahead would delete. Returns the check that it is there."""
    cluster.checks.append(RightDates(cluster))
    client = cluster.clients[0]
    tokens = [await call(client, "PUT acl/token", {"ExpirationTTL": "720h"}) for _ in range(3)]
    await call(client, "PUT agent/service/register", {"Name": "web"})
    await asyncio.sleep(2)
    await call(client, "PUT drains?force", {"Service": "web", "Node": "c1", "TTL": "24h"})

    async def assert_unharmed() -> None:
        own = await call(client, "PUT acl/token", {"ExpirationTTL": "1m"})
        await asyncio.sleep(6)
        for each in cluster.servers:
            each.wall_offset_s = client.wall_offset_s
        for token in tokens:
            await call(client, f"GET acl/token/{token['AccessorID']}")
        assert len(await call(client, "GET drains")) == 1
        await asyncio.sleep(70)
        assert (
            await cluster.http(client, "GET", f"/v1/acl/token/{own['AccessorID']}")
        ).status != 200

    return assert_unharmed


async def wrong_at_the_election(cluster: Cluster) -> None:
    assert_unharmed = await guard(cluster)
    _, wrong, *_ = await roles(cluster)
    wrong.wall_offset_s += YEAR_S
    for _ in range(3):
        await elect(wrong)
        await asyncio.sleep(4)
        assert cluster.leader() not in (wrong, None)
    assert await named_by_status(cluster.clients[0]) == [wrong.name]
    await assert_unharmed()
    assert await named_by_status(cluster.clients[0]) == []


async def jump_while_leading(cluster: Cluster) -> None:
    assert_unharmed = await guard(cluster)
    leader, *others = await roles(cluster)
    leader.wall_offset_s += YEAR_S
    await assert_unharmed()
    assert cluster.leader() in others


async def jump_while_a_server_is_down(cluster: Cluster) -> None:
    assert_unharmed = await guard(cluster)
    leader, down, right = await roles(cluster)
    await asyncio.sleep(5)
    down.crash(loses_power=True)
    await asyncio.sleep(30)
    leader.wall_offset_s -= YEAR_S
    await assert_unharmed()
    assert cluster.leader() is right


async def elected_again_while_a_server_is_down(cluster: Cluster) -> None:
    assert_unharmed = await guard(cluster)
    wrong, down, right = await roles(cluster)
    await asyncio.sleep(5)
    down.crash(loses_power=True)
    wrong.wall_offset_s += YEAR_S
    await leader_among([right])
    await asyncio.sleep(15)
    await elect(wrong)
    await assert_unharmed()
    assert cluster.leader() is right


async def jump_without_writes(cluster: Cluster) -> None:
    leader, *others = await roles(cluster)
    await asyncio.sleep(20)
    leader.wall_offset_s -= 90
    await leader_among(others, 7)
    await assert_steady(cluster)


async def jump_in_a_pause(cluster: Cluster) -> None:
    """The process is paused while it waits for the answers."""
    assert_unharmed = await guard(cluster)
    leader, *_ = await roles(cluster)
    leader.wall_offset_s += YEAR_S
    with cluster.network.disturbed(links_of(cluster, leader), CUT):
        cluster.tester.spawn(cluster.http(leader, "PUT", "/v1/kv/a"))
        await asyncio.sleep(0.1)
        leader.process.pause()
        await asyncio.sleep(1.2)
        leader.process.resume()
    await leader_among([each for each in cluster.servers if each is not leader])
    await assert_unharmed()


async def wrong_after_the_leader_has_died(cluster: Cluster) -> None:
    assert_unharmed = await guard(cluster)
    leader, wrong, right = await roles(cluster)
    await asyncio.sleep(5)  # the followers of a new cluster have yet to ask for the leader's clock
    wrong.wall_offset_s += YEAR_S
    leader.crash(loses_power=True)
    await leader_among([wrong, right])
    await asyncio.sleep(5)
    if wrong.driver.term == leader.driver.term + 1:  # it has not had its turn
        await elect(wrong)
        await asyncio.sleep(5)
    assert cluster.leader() is right
    await assert_unharmed()


async def two_of_five_are_wrong(cluster: Cluster) -> None:
    assert_unharmed = await guard(cluster)
    first, second, *right = await roles(cluster)
    term = first.driver.term
    first.wall_offset_s += YEAR_S
    second.wall_offset_s += YEAR_S
    leader = await leader_among(right)
    assert leader.driver.term == term + 1
    assert await named_by_status(leader) == sorted([first.name, second.name])
    await assert_unharmed()


async def most_servers_are_ahead_for_a_moment(cluster: Cluster) -> None:
    """Both followers jump ahead, or the only server starts so."""
    leader, *followers = await roles(cluster)
    token = await call(leader, "PUT acl/token", {"ExpirationTTL": "720h"})
    own = f"acl/token/self?token={token['SecretID']}"
    wrong = followers or [leader]
    for each in wrong:
        each.wall_offset_s += YEAR_S
    if not followers:
        await leader.stop()
        leader.start()
    await asyncio.sleep(12)
    leader = await leader_among(wrong)
    assert (await cluster.http(leader, "GET", f"/v1/{own}")).status == 403
    for each in wrong:
        each.wall_offset_s -= YEAR_S
    await call(leader, f"GET {own}")


# No handover


async def no_majority_agrees(cluster: Cluster) -> None:
    leader, *others = await roles(cluster)
    token = await call(leader, "PUT acl/token", {"ExpirationTTL": "1m"})
    ending = await session(cluster, TTL="10s")
    leader.wall_offset_s += HOUR_S
    others[0].wall_offset_s -= HOUR_S
    await assert_steady(cluster, 45)
    assert cluster.leader() is leader
    assert await call(leader, f"GET session/info/{ending}") == []
    assert (await cluster.http(leader, "GET", f"/v1/kv/a?token={token['SecretID']}")).status == 403
    assert await named_by_status(leader) == [each.name for each in cluster.servers]


async def different_memories_of_a_stopped_server(cluster: Cluster) -> None:
    """Each of two servers believes that the stopped server agrees with the other one."""
    leader, follower, down = await roles(cluster)
    assert await named_by_status(leader) == []  # each server asks all others
    down.wall_offset_s += HOUR_S
    await asyncio.sleep(6)
    down.crash(loses_power=True)
    term = leader.driver.term
    follower.wall_offset_s += HOUR_S
    await asyncio.sleep(15)
    await assert_steady(cluster, 70)
    assert leader.driver.term == term + 2


async def right_enough(cluster: Cluster) -> None:
    """A small step, a step of all clocks and a pause cause no handover."""
    leader, follower, _ = await roles(cluster)
    term = leader.driver.term
    leader.wall_offset_s += 50
    await assert_steady(cluster, 6)
    assert await named_by_status(leader) == []
    for each in cluster.servers:
        each.wall_offset_s += HOUR_S
    await assert_steady(cluster, 6)
    follower.process.pause()
    leader.wall_offset_s -= 50
    await assert_steady(cluster, 6)
    assert await named_by_status(leader) == []
    assert leader.driver.term == term


async def election_with_a_silent_server(cluster: Cluster) -> None:
    _, successor, silent = await roles(cluster)
    silent.process.pause()
    began_s = now_s(cluster)
    await elect(successor)
    await call(successor, "PUT kv/a")
    assert now_s(cluster) - began_s < 0.5
    await assert_steady(cluster, 6)


async def successors_that_cannot_take_over(cluster: Cluster) -> None:
    leader, *others = await roles(cluster)
    for each in others:
        core = each.driver._state.core
        core._campaign = lambda *_, **__: None  # type: ignore[method-assign]
    leader.wall_offset_s += HOUR_S
    await cluster.put("/v1/kv/a")
    await assert_steady(cluster, 30)
    for each in others:
        del each.driver._state.core._campaign
    await leader_among(others, 40)


_GUARDED: dict[str, object] = {"faults": "guarded_start"}
_CASES: list[tuple[Script, dict[str, object]]] = [
    (delay_from_a_leader_that_is_behind, {}),
    (delay_from_a_leader_that_is_ahead, {"servers": 2}),
    (delays_and_elections, {}),
    (delay_in_a_snapshot, {}),
    (wrong_at_the_election, _GUARDED),
    (wrong_at_the_election, {**_GUARDED, "engine": "etcd"}),
    (jump_while_leading, _GUARDED),
    (jump_while_a_server_is_down, _GUARDED),
    (elected_again_while_a_server_is_down, _GUARDED),
    (jump_without_writes, {"engine": "postgres"}),
    (jump_in_a_pause, _GUARDED),
    (wrong_after_the_leader_has_died, _GUARDED),
    (two_of_five_are_wrong, {**_GUARDED, "servers": 5}),
    (most_servers_are_ahead_for_a_moment, _GUARDED),
    (most_servers_are_ahead_for_a_moment, {**_GUARDED, "servers": 1}),
    (no_majority_agrees, _GUARDED),
    (no_majority_agrees, {**_GUARDED, "servers": 2}),
    (different_memories_of_a_stopped_server, {}),
    (right_enough, {}),
    (election_with_a_silent_server, {}),
    (successors_that_cannot_take_over, {}),
    (successors_that_cannot_take_over, {"engine": "etcd"}),
]


@pytest.mark.simulated_cluster(engine="raft")
@pytest.mark.parametrize(("script", "options"), _CASES)
def test_clocks(simulated_cluster: Simulator, script: Script, options: dict[str, object]) -> None:
    simulated_cluster.play(script, **options)
