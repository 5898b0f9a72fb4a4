"""For a drill, a copy of a server's disk is recovered with peers.json on another host (R-60)."""

import asyncio
import json
import time
from collections.abc import Sequence
from typing import Any

import pytest

from simulation.checks.recovery import Recovery
from simulation.cluster.agent import DATA_DIR, Agent
from simulation.cluster.cluster import Cluster
from simulation.faults.disks import copy_data, wipe
from simulation.faults.links import CUT
from simulation.test_left_out import (
    allow_two_histories,
    cut_between,
    expect_value,
    leader_of,
    order_recovery,
    use_a_key,
    write,
)
from simulation.world.network import LinkFault
from support.fixtures.simulated import Simulator


async def recover_copies(cluster: Cluster, originals: Sequence[Agent]) -> list[Agent]:
    """Return a cluster of copies, which could not reach production while they were recovered."""
    await write(cluster, cluster.servers, "real")
    await Recovery(cluster).verify()
    copies = []
    for number, original in enumerate(originals, 1):
        copy = Agent(cluster, f"copy{number}", f"10.0.9.{number}", original.keys)
        copy.checks, copy.refusals = [], []
        copy_data(original, copy)
        copies.append(copy)
    peers = [
        {"id": original.driver.server_id, "address": f"{copy.ip}:8300"}
        for original, copy in zip(originals, copies, strict=True)
    ]
    links = [link for a in copies for b in cluster.agents for link in ((a, b), (b, a))]
    with cluster.network.disturbed(links, CUT):
        for copy in copies:
            with copy.files.open_file(f"{DATA_DIR}/raft/peers.json", "w") as file:
                file.write(json.dumps(peers))
            copy.start()
        await write(cluster, copies, "drill")
        if cluster.scheduler.seed % 4 > 1:
            await make_recovery_old(cluster, copies)
    return copies


async def make_recovery_old(cluster: Cluster, servers: Sequence[Agent]) -> None:
    path = f"{DATA_DIR}/raft/former-servers.json"
    for server in servers:
        server.crash(loses_power=False)
        with server.files.open_file(path, "r") as file:
            former = json.loads(file.read())
        with server.files.open_file(path, "w") as file:
            file.write(json.dumps(former | {"recovered_at_s": time.time() - 400 * 86400}))
        server.start()
    await write(cluster, servers, "drill")


async def expect_refusal(cluster: Cluster, copy: Agent, original: Agent) -> None:
    """The copy's refusal and its `status` give the original's address."""
    reply = await cluster.http(copy, "PUT", "/v1/kv/side", "refused")
    assert reply.status >= 500, reply
    assert f"{original.name} still runs at {original.ip}:8300".encode() in reply.body, reply
    found = (await cluster.http(copy, "GET", "/v1/operator/findings")).json()
    (told,) = (each for each in found if each["Check"] == "leaders")
    assert told["Severity"] == "critical"
    for server in copy, original:
        assert f"{original.name} at {server.ip}:8300" in told["Remedy"], told


async def restart_beside_the_copy(cluster: Cluster) -> None:
    """The copy can reach production. The original restarts, after a moment and after a while."""
    await use_a_key(cluster)
    original = cluster.rng.choice(cluster.servers)
    (copy,) = await recover_copies(cluster, [original])
    await asyncio.sleep(60)
    await expect_refusal(cluster, copy, original)
    for down_s in cluster.rng.sample((0, 20, 100), 3):
        if cluster.rng.random() < 0.5:
            await original.stop()
        else:
            original.crash(loses_power=False)
        if cluster.rng.random() < 0.3:  # the copy forgets that it has seen the original
            copy.crash(loses_power=False)
            copy.start()
        await asyncio.sleep(down_s)
        original.start()
        await asyncio.sleep(20)
        assert (await cluster.http(original, "PUT", "/v1/kv/side", "real")).status == 200
        await asyncio.sleep(70)
        for agent in cluster.agents:
            assert (await cluster.http(agent, "PUT", "/v1/kv/side", "real")).status == 200
            await expect_value(agent, "real")
            members = (await cluster.http(agent, "GET", "/v1/agent/members")).json()
            (member,) = (each for each in members if each["Name"] == original.name)
            assert (member["Addr"], member["Status"]) == (original.ip, 1), (agent.name, member)
        await expect_refusal(cluster, copy, original)
    await expect_value(copy, "drill")
    copy.crash(loses_power=False)
    await Recovery(cluster).verify()


async def recover_at_another_site(cluster: Cluster) -> None:
    """The same steps, but the first site is lost. One of its servers returns for a while."""
    await use_a_key(cluster)
    allow_two_histories(cluster)
    originals = cluster.servers[: cluster.rng.choice((1, 3))]
    copies = await recover_copies(cluster, originals)
    for server in cluster.servers:
        server.crash(loses_power=True)
    await asyncio.sleep(60)
    await write(cluster, copies, "second site")
    original = originals[0]
    original.start()
    await asyncio.sleep(15)
    if original.process.is_alive:  # else it has found a recovered server on its list
        reply = await cluster.http(copies[0], "PUT", "/v1/kv/side", "refused")
        assert f"still runs at {original.ip}:8300".encode() in reply.body, reply
        await expect_value(copies[0], "second site")
        original.crash(loses_power=False)
    wipe(original)
    original.start()  # a new server at that address is not the original
    await asyncio.sleep(10)
    assert (await cluster.http(copies[0], "PUT", "/v1/kv/side", "again")).status == 200


async def restart_the_side_that_was_given_up(cluster: Cluster) -> None:
    """It acknowledges no write. Without another leader, it writes after 2 s at the latest."""
    allow_two_histories(cluster)
    recovered, *others = cluster.rng.sample(cluster.servers, len(cluster.servers))
    order_recovery([recovered])

    async def first_write() -> tuple[int, float]:
        recovered.crash(loses_power=False)
        recovered.start()
        while not leader_of([recovered]):  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        began_s = cluster.scheduler.now_s
        reply = await cluster.http(recovered, "PUT", "/v1/kv/side", "lost")
        return reply.status, cluster.scheduler.now_s - began_s

    with cut_between(cluster, [recovered]):
        status, waited_s = await first_write()
        assert (status, waited_s < 2.5) == (200, True), waited_s
        await write(cluster, others, "real")
    far = [link for each in others for link in ((each, recovered), (recovered, each))]
    with cluster.network.disturbed(far, LinkFault(delay_s_max=0.05)):
        status, _ = await first_write()
    assert status >= 500


@pytest.mark.simulated_cluster(engine="raft")
@pytest.mark.parametrize(
    ("script", "seeds"),
    [
        (recover_at_another_site, "1-2"),
        (restart_the_side_that_was_given_up, "0"),
        pytest.param(restart_beside_the_copy, "0-3", marks=pytest.mark.slow),
    ],
)
def test_a_recovered_server_beside_the_old_cluster(
    simulated_cluster: Simulator, script: Any, seeds: str
) -> None:
    simulated_cluster.play(script, seeds=seeds)
