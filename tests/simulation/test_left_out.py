"""Servers that a recovery with peers.json has left out return with their data (R-60)."""

import asyncio
import base64
import itertools
import json
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from typing import Any

import pytest

from simulation.checks.recovery import Recovery
from simulation.cluster.agent import DATA_DIR, Agent
from simulation.cluster.cluster import Cluster
from simulation.faults.disks import wipe
from simulation.faults.links import CUT
from support.fixtures.simulated import Simulator

#: The `RestartSec` of our systemd unit.
RESTART_S = 5.0


def names(servers: Sequence[Agent]) -> str:
    return ", ".join(sorted(f"{each.name} at {each.ip}:8300" for each in servers))


def leader_of(side: Sequence[Agent]) -> Agent | None:
    alive = (each for each in side if each.process.is_alive and each.is_running)
    return next((each for each in alive if each.driver.is_leader), None)


def allow_two_histories(cluster: Cluster) -> None:
    """The simulator's usual checks follow one log, which a recovery ends."""
    for server in cluster.servers:
        server.checks, server.refusals = [], []


def order_recovery(survivors: Sequence[Agent], listed: Sequence[Agent] = ()) -> None:
    """Stop the survivors, and give them the file. It lists them, and the `listed` servers."""
    peers = [
        {"id": each.driver.server_id, "address": f"{each.ip}:8300"}
        for each in (*survivors, *listed)
    ]
    for server in survivors:
        server.crash(loses_power=False)
        with server.files.open_file(f"{DATA_DIR}/raft/peers.json", "w") as file:
            file.write(json.dumps(peers))


async def write(cluster: Cluster, side: Sequence[Agent], value: str) -> None:
    async def error() -> str:
        if (leader := leader_of(side)) is None:
            return f"{names(side)} have no leader"
        reply = await cluster.http(leader, "PUT", "/v1/kv/side", value)
        return "" if reply.status == 200 else str(reply)

    await cluster.within(60, "recovery", error)


async def expect_value(agent: Agent, value: str) -> None:
    async def error() -> str:
        reply = await agent.cluster.http(agent, "GET", "/v1/kv/side?raw")
        assert reply.status != 200 or reply.body == value.encode(), (agent.name, reply)
        return "" if reply.status == 200 else f"{agent.name} answers {reply}"

    await agent.cluster.within(60, "recovery", error)


@asynccontextmanager
async def under_systemd(cluster: Cluster, servers: Sequence[Agent]) -> AsyncIterator[None]:
    """Start each server within a minute, and again whenever it has failed."""

    async def keep_starting(server: Agent) -> None:
        await asyncio.sleep(cluster.rng.uniform(0, cluster.rng.choice((0.1, 15, 60))))
        while True:
            if not server.process.is_alive:
                server.start()
            await asyncio.sleep(RESTART_S)

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(keep_starting(each)) for each in servers]
        yield
        for task in tasks:
            task.cancel()


async def expect_two_leaders(cluster: Cluster, *sides: Sequence[Agent]) -> None:
    """`status` names both sides and both ways, at each server, and blames nothing else."""
    ways = [
        f"data of {names(kept)}, stop the other side ({names(lost)})"
        for kept, lost in (sides, sides[::-1])
    ]

    async def error() -> str:
        for server in cluster.servers:
            reply = await cluster.http(server, "GET", "/v1/operator/findings")
            found = reply.json() if reply.status == 200 else []
            told = [each for each in found if "There are two leaders" in each["Text"]]
            if not told or not all(way in each["Remedy"] for way in ways for each in told):
                return f"{server.name} finds {found}"
            assert {each["Severity"] for each in told} == {"critical"}
            assert "TLS" not in str(found), found
            assert "external-checks" not in str(found), found
        return ""

    await cluster.within(90, "two leaders", error)


def cut_between(cluster: Cluster, side: Sequence[Agent]) -> AbstractContextManager[object]:
    pairs = itertools.permutations(cluster.agents, 2)
    return cluster.network.disturbed([(a, b) for a, b in pairs if (a in side) != (b in side)], CUT)


async def expect_refusals(cluster: Cluster, *sides: Sequence[Agent]) -> None:
    """Each server refuses a write, and says why."""
    for server in itertools.chain(*sides):
        reply = await cluster.http(server, "PUT", "/v1/kv/side", "refused")
        assert reply.status >= 500, (server.name, reply)
        assert b"stop one side" in reply.body, (server.name, reply)
        reply = await cluster.http(server, "GET", "/v1/internal/ui/external-checks")
        assert b"stop one side" in reply.body, (server.name, reply)


async def keep(cluster: Cluster, kept: Sequence[Agent], lost: Sequence[Agent], value: str) -> None:
    """Follow the advice, and expect one cluster with the data of the kept side."""
    for server in lost:
        server.crash(loses_power=False)
        wipe(server)
    for server in (*lost, *kept):
        if server.refusals and server in kept:
            (mark,) = re.findall(r"delete the file (\S+)", server.refusals[-1])
            server.files.rmtree(mark)
        if not server.process.is_alive:
            server.start()
    await Recovery(cluster).verify()
    for agent in cluster.agents:
        await expect_value(agent, value)
        found = (await cluster.http(agent, "GET", "/v1/operator/findings")).json()
        assert not [each for each in found if each["Check"] == "leaders"]


async def lose_majority(cluster: Cluster) -> tuple[list[Agent], list[Agent]]:
    """Return the survivors, which are stopped and have their peers.json, and the lost servers."""
    allow_two_histories(cluster)
    await write(cluster, cluster.servers, "old")
    await Recovery(cluster).verify()
    servers = cluster.rng.sample(cluster.servers, len(cluster.servers))
    survivors, lost = servers[: len(servers) // 2], servers[len(servers) // 2 :]
    for server in lost:
        server.crash(loses_power=True)
    await cluster.linger()
    order_recovery(survivors)
    return survivors, lost


async def stay_refused(cluster: Cluster) -> None:
    """The power returns after the recovery. Later, the survivors are down for a while."""
    survivors, lost = await lose_majority(cluster)
    (client,) = cluster.clients
    for server in survivors:
        server.start()
    await write(cluster, survivors, "new")

    async def error() -> str:
        return "" if all(each.refusals for each in lost) else "a left-out server is not refused"

    async with under_systemd(cluster, lost):
        await cluster.within(65, "left out", error)
        for agent in (*survivors, client):
            agent.crash(loses_power=True)
        client.start()
        for _ in range(60):
            assert not any(each.process.is_alive and each.is_running for each in lost)
            await asyncio.sleep(0.5)
        for server in survivors:
            server.start()
        await write(cluster, survivors, "new")
        await expect_value(client, "new")
    for server in lost:
        assert server.refusals is not None
        (text,) = set(server.refusals)
        assert f"on {names(survivors)}, without {names(lost)}." in text
    if cluster.scheduler.seed % 2:
        await keep(cluster, survivors, lost, "new")
    else:
        await keep(cluster, lost, survivors, "old")


async def return_at_any_time(cluster: Cluster) -> None:
    """The left-out servers start at random times, while the survivors start and restart.

    They are a bare majority. So one that starts beside a leading survivor must end the old side.
    """
    survivors, lost = await lose_majority(cluster)
    rng = cluster.rng
    has_met = False
    old_id = lost[0].driver.cluster_id

    def recovered() -> list[Agent]:
        return [each for each in survivors if each.driver.cluster_id != old_id]

    async def watch() -> None:
        nonlocal has_met
        processes = {each: each.process for each in lost}
        starts: list[float] = []  # the starts since which a survivor has led without a break
        while True:
            now_s = cluster.scheduler.now_s
            starts += [now_s for each in lost if each.process is not processes[each]]
            processes = {each: each.process for each in lost}
            if not leader_of(recovered()):
                starts.clear()
            has_met |= bool(starts) and now_s > starts[0] + 0.5
            assert not (has_met and leader_of(lost)), "the left-out servers have a leader"
            await asyncio.sleep(0.05)

    async with asyncio.TaskGroup() as group:
        watching = group.create_task(watch())
        async with under_systemd(cluster, lost):
            for _ in range(3):
                await cluster.linger()
                for server in survivors:
                    server.start()
                await asyncio.sleep(rng.uniform(0, 25))
                for server in survivors:
                    server.crash(loses_power=False)
            for server in survivors:
                server.start()
            await asyncio.sleep(100)
        watching.cancel()
    value = "old"
    if not leader_of(lost) and recovered():
        cluster.note("left-out servers refused")
        assert all(each.refusals for each in lost)
        await write(cluster, survivors, value := "new")
    elif recovered() == survivors:
        cluster.note("two leaders")
        await expect_two_leaders(cluster, survivors, lost)
        await expect_refusals(cluster, survivors, lost)
    else:
        cluster.note("recovery called off")
        rejoined = [each for each in cluster.servers if each not in recovered()]
        await keep(cluster, rejoined, recovered(), "old")
        return
    if rng.random() < 0.5:
        await keep(cluster, survivors, lost, value)
    else:
        await keep(cluster, lost, survivors, "old")


async def restart_after_a_mistake(cluster: Cluster) -> None:
    """One server is recovered while it is cut off. The others then restart one by one."""
    allow_two_histories(cluster)
    mistaken, *others = cluster.rng.sample(cluster.servers, len(cluster.servers))
    order_recovery([mistaken])
    with cut_between(cluster, [mistaken]):
        mistaken.start()
        await write(cluster, [mistaken], "mistake")
        await write(cluster, others, "real")
    await asyncio.sleep(90)  # until an agent counts as silent
    await expect_two_leaders(cluster, [mistaken], others)
    for server in others * 2:
        await server.stop()
        server.start()

        async def error(server: Agent = server) -> str:
            return "" if server.is_running else f"{server.name} does not run: {server.refusals}"

        await cluster.within(10, "restart", error)
        if cluster.scheduler.seed % 2:  # else the operator waits only for the process
            await expect_value(server, "real")
    await expect_value(others[0], "real")
    await keep(cluster, others, [mistaken], "real")


async def use_a_key(cluster: Cluster) -> bool:
    """For an odd seed, restart the cluster with a gossip key, and return True."""
    if has_key := cluster.scheduler.seed % 2 == 1:
        for agent in cluster.agents:
            agent.crash(loses_power=False)
            agent.keys["encrypt"] = base64.b64encode(b"k" * 32).decode()
        for agent in cluster.agents:
            agent.start()
        await Recovery(cluster).verify()
    return has_key


async def recover_beside_a_leader(cluster: Cluster) -> None:
    """The other servers were never lost. The server may reach only their followers."""
    await use_a_key(cluster)
    mistaken, *others = cluster.rng.sample(cluster.servers, len(cluster.servers))
    order_recovery([mistaken])
    await write(cluster, others, "real")
    leader = leader_of(others)
    links = [(mistaken, leader), (leader, mistaken)] if cluster.scheduler.seed % 4 > 1 else []
    with cluster.network.disturbed(links, CUT):
        mistaken.start()
        await asyncio.sleep(5)
    assert {each.driver.cluster_id for each in others} == {mistaken.driver.cluster_id}
    with mistaken.files.open_file(f"{DATA_DIR}/raft/peers.json.unused", "r") as file:
        assert mistaken.driver.server_id in file.read()
    await keep(cluster, cluster.servers, [], "real")


async def heal_after_a_recovery(cluster: Cluster) -> None:
    """A minority is cut off and recovered, perhaps twice. The links heal at any time."""
    has_key = await use_a_key(cluster)
    allow_two_histories(cluster)
    rng = cluster.rng
    servers = rng.sample(cluster.servers, len(cluster.servers))
    count = rng.randint(1, len(servers) // 2)
    recovered, old = servers[:count], servers[count:]
    sessions = {}
    with cut_between(cluster, recovered):
        await asyncio.sleep(rng.choice((5, 60)))
        for _ in range(rng.randint(1, 2)):
            order_recovery(recovered)
            for server in recovered:
                server.start()
            await write(cluster, recovered, "recovered")
        await write(cluster, old, "old")
        await asyncio.sleep(rng.uniform(0, rng.choice((1, 200))))
        for server in recovered[0], old[0]:
            reply = await cluster.http(server, "PUT", "/v1/session/create", '{"TTL": "15s"}')
            sessions[server] = reply.json()["ID"]
    await asyncio.sleep(10)
    # The old side may have removed the others from its list. Then only gossip and a key find them.
    listed = {each.id for each in old[0].driver.configuration.servers}
    is_listed = any(each.driver.server_id in listed for each in recovered)
    paused = [recovered, old] if is_listed else [recovered]
    await expect_refusals(cluster, *paused)
    await asyncio.sleep(90)
    await expect_refusals(cluster, *paused, old if has_key else [])
    await expect_two_leaders(cluster, recovered, old)
    for side in paused:
        await expect_value(side[0], "old" if side is old else "recovered")
        for path in "snapshot", "health/service/consul", f"session/info/{sessions[side[0]]}":
            reply = await cluster.http(side[0], "GET", f"/v1/{path}")
            assert (reply.status, len(reply.body) > 5) == (200, True), (path, reply)

    kept, stopped = rng.sample([recovered, old], 2)
    for server in stopped:
        await server.stop()
    await asyncio.sleep(10)
    assert (await cluster.http(kept[0], "PUT", "/v1/kv/side", "kept")).status == 200
    if kept in paused:  # its session has a whole TTL again, and then expires
        path = f"/v1/session/info/{sessions[kept[0]]}"
        assert (await cluster.http(kept[0], "GET", path)).json()
        await asyncio.sleep(60)
        assert not (await cluster.http(kept[0], "GET", path)).json()
    await keep(cluster, kept, stopped, "kept")


async def return_after_a_failed_recovery(cluster: Cluster) -> None:
    """The file lists a server that is lost, so the survivor is not elected."""
    survivors, lost = await lose_majority(cluster)
    order_recovery(survivors, lost[:1])
    survivors[0].start()
    await asyncio.sleep(30)
    for server in lost:
        server.start()
    await write(cluster, lost, "old")
    await keep(cluster, lost, survivors, "old")


async def start_beside_silent_peers(cluster: Cluster) -> None:
    async def seconds_to_start(server: Agent) -> float:
        server.crash(loses_power=False)
        began_s = cluster.scheduler.now_s
        server.start()
        while not server.is_running:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        return cluster.scheduler.now_s - began_s

    first, second, third = sorted(cluster.servers, key=lambda each: each is cluster.leader())
    usual_s = await seconds_to_start(first)
    await Recovery(cluster).verify()
    second.crash(loses_power=True)
    assert await seconds_to_start(first) < usual_s + 0.5
    third.crash(loses_power=True)
    assert await seconds_to_start(first) < usual_s + 2
    second.start()
    third.start()
    await Recovery(cluster).verify()


@pytest.mark.simulated_cluster(seeds="0-1", engine="raft")
@pytest.mark.parametrize(
    "script",
    [
        stay_refused,
        restart_after_a_mistake,
        return_after_a_failed_recovery,
        start_beside_silent_peers,
    ],
)
def test_a_recovery_leaves_one_cluster(simulated_cluster: Simulator, script: Any) -> None:
    simulated_cluster.play(script)


@pytest.mark.slow
@pytest.mark.simulated_cluster(engine="raft")
@pytest.mark.parametrize("servers", [3, 5])
def test_left_out_servers_return_at_any_time(simulated_cluster: Simulator, servers: int) -> None:
    simulated_cluster.play(return_at_any_time, seeds="0-5", servers=servers)


@pytest.mark.slow
@pytest.mark.simulated_cluster(engine="raft")
@pytest.mark.parametrize("servers", [3, 5])
@pytest.mark.parametrize("script", [recover_beside_a_leader, heal_after_a_recovery])
def test_two_leaders_never_both_write(
    simulated_cluster: Simulator, script: Any, servers: int
) -> None:
    simulated_cluster.play(script, seeds="0-3", servers=servers)
