"""Drills with other servers on the same database: copies of the cluster, and its successors."""

import asyncio
import itertools
import json
from contextlib import ExitStack
from functools import partial

from registry.raft.membership import voter_ids
from simulation.checks.verdicts import settle, staying_alive
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.engine import Mishap
from simulation.faults.addresses import change_addresses, other_address
from simulation.faults.disks import copy_data, wipe
from simulation.faults.links import CUT
from simulation.faults.operators import leader_first, move_to_engine
from simulation.workloads.ledger import Ledger


async def copied_cluster(cluster: Cluster) -> None:
    """Copies of the data directories start in another network. They must never write."""
    await move_to_engine(cluster)
    rng = cluster.rng
    ledger = Ledger(cluster)
    await ledger.fill(cluster.servers, 1)
    originals = rng.sample(cluster.servers, rng.choice((1, len(cluster.servers))))
    joining = {"retry_join": [f"copy-{each.name}" for each in originals]}
    copies = []
    is_cloned = rng.random() < 0.4
    for number, original in enumerate(originals, 1):
        twin = Agent(cluster, f"copy-{original.name}", f"10.0.9.{number}", original.keys | joining)
        twin.checks = []
        copy_data(original, twin, is_cloned=is_cloned)
        copies.append(twin)
    links = [*itertools.product(copies, cluster.agents), *itertools.product(cluster.agents, copies)]
    with cluster.network.disturbed(links, CUT):
        for twin in copies:
            twin.start()
        async with ledger.in_use():
            # Until it has seen its original, a cloned disk equals a server that has moved.
            await (asyncio.sleep(5) if is_cloned else cluster.linger())
            stopped = leader_first(cluster)[: rng.choice((1, len(cluster.servers)))]
            for server in stopped:
                server.crash(loses_power=False)
            await asyncio.sleep(rng.choice((3, 15, 60)))
            await cluster.http(rng.choice(copies), "PUT", "/v1/kv/copy")
            if writers := cluster.engines.primary.writers & {each.name for each in copies}:
                cluster.fail("copy", f"{sorted(writers)} wrote to the log of the original")
            for server in stopped:
                server.start()
        await ledger.verify()
        for twin in copies:
            twin.crash(loses_power=False)
    cluster.note("copies kept out")


async def blank_servers(cluster: Cluster) -> None:
    """All servers die under load, and blank ones replace them. Keys and locks must survive."""
    await move_to_engine(cluster)
    await settle(cluster)
    rng = cluster.rng
    ledger = Ledger(cluster)
    client = cluster.clients[0]
    await cluster.put("/v1/session/create", json.dumps({"Node": client.name, "Name": "survivor"}))
    sessions = (await cluster.read(f"/v1/session/node/{client.name}?consistent")).json()
    session = next(each["ID"] for each in sessions if each["Name"] == "survivor")
    await cluster.put(f"/v1/kv/survivor?acquire={session}")
    await ledger.fill(cluster.servers, rng.choice((1, 20)))
    moves = rng.random() < 0.7
    has_new_names = rng.random() < 0.5
    async with staying_alive(cluster, [client]):
        async with ledger.in_use():
            await asyncio.sleep(rng.random() * rng.choice((0.02, 3)))
            cluster.has_lost_all_servers = True
            ips = [other_address(each) if moves else each.ip for each in cluster.servers]
            change_addresses(cluster, cluster.servers, ips)
            for server in cluster.servers:
                wipe(server)
                server.keys["retry_join"] = [each.name for each in cluster.servers]
                server.keys["node_name"] = f"new-{server.name}" if has_new_names else server.name
            for server in cluster.servers:
                await asyncio.sleep(rng.random() * rng.choice((0.01, 5)))
                server.start()
            await ledger.fill(cluster.servers, 1)
        await ledger.verify()
        await settle(cluster)
    if (await cluster.read("/v1/kv/survivor?consistent")).json()[0].get("Session") != session:
        cluster.fail("lost write", f"{client.name} has lost its lock")
    cluster.note("all servers replaced")


async def early_replacements(cluster: Cluster) -> None:
    """All servers stop, or are cut off from everything, while their replacements are joining."""
    await move_to_engine(cluster)
    await settle(cluster)
    rng = cluster.rng
    ledger = Ledger(cluster)
    former = list(cluster.servers)
    await ledger.fill(former, 1)
    new = _replacements(cluster)
    others = new + cluster.clients
    links = [*itertools.product(former, others), *itertools.product(others, former)]
    fate = rng.choice(("killed", "left", "cut off"))
    async with ledger.in_use():
        cluster.has_lost_all_servers = True
        for server in new:
            server.start()
        for _ in range(100_000):  # until the first one has found the cluster
            if any(each.has_consensus and each.driver.cluster_id for each in new):
                break
            await asyncio.sleep(0.0001)
        await asyncio.sleep(rng.random() * rng.choice((0, 0.01, 3)))
        has_state = any(each.has_consensus and not each.driver.is_blank for each in new)
        cluster.note(f"voters {fate} beside {'learners' if has_state else 'blank servers'}")
        with ExitStack() as cut:
            if fate == "cut off":
                cut.enter_context(cluster.network.disturbed(links, CUT))
                cut.enter_context(cluster.engines.disturbed(former, Mishap.LOST, ""))
            for server in former:
                if fate == "killed":
                    server.crash(loses_power=False)
                elif fate == "left":
                    server.process.call_soon(partial(server.node.stop, "terminated", leave=True))
            cluster.servers += new
            await cluster.within(120, "recovery", lambda: ledger.write(rng.choice(new)))
    async with ledger.in_use():  # the former servers are back if they were cut off
        await cluster.linger()
    await _retire(cluster, former, new)
    await ledger.verify()
    cluster.note("early replacements serve")


def _replacements(cluster: Cluster) -> list[Agent]:
    """A blank server for each present one. They find each other and the present agents."""
    model = cluster.servers[0]
    names = [f"new-{each.name}" for each in cluster.servers]
    keys = model.keys_for_another_host()
    keys["log_engine"] = model.driver.configuration.log_generation.engine
    keys["retry_join"] = [*(each.name for each in cluster.agents), *names]
    return [Agent(cluster, name, f"10.0.8.{at}", keys) for at, name in enumerate(names, 1)]


async def _retire(cluster: Cluster, former: list[Agent], new: list[Agent]) -> None:
    """Kill and remove the former servers. Autopilot would remove only a minority."""
    cluster.servers[:] = new
    for server in former:
        if server.process.is_alive:
            server.crash(loses_power=False)

    async def error() -> str:
        if (leader := cluster.leader()) is None:
            return "there is no leader"
        voters = voter_ids(leader.driver.configuration)
        listed = [each for each in former if each.driver.server_id in voters]
        for server in listed:
            path = f"/v1/operator/raft/peer?id={server.driver.server_id}"
            await cluster.http(leader, "DELETE", path)
        return f"{listed[0].name} is still a voter" if listed else ""

    await cluster.within(120, "recovery", error)
