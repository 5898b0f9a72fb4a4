"""Faults that need the cluster for themselves. One may follow after a run has been judged."""

import asyncio

from simulation.checks.iterations import ITERATION_ROWS_MAX, short_iterations
from simulation.checks.recovery import Recovery
from simulation.cluster.archives import archive_of, key_row, rows_of
from simulation.cluster.cluster import Cluster
from simulation.cluster.engine import ENGINES, Mishap
from simulation.faults import (
    databases,
    differences,
    disks,
    firewalls,
    floods,
    foreign,
    forgeries,
    installations,
    lagging,
    links,
    long_cuts,
    operators,
    processes,
    renewals,
    upgrades,
)


async def missed_seal(cluster: Cluster) -> None:
    """Only a majority returns, and one of its servers has missed the migration to Raft."""
    if len(cluster.servers) != 3:
        return
    await cluster.put(f"/v1/operator/migrate?to={cluster.rng.choice(list(ENGINES))}")
    await Recovery(cluster).verify()
    late, *others = sorted(cluster.servers, key=lambda each: each.driver.is_leader)
    async with asyncio.TaskGroup() as group:
        migrating = group.create_task(cluster.put("/v1/operator/migrate?to=raft"))
        for _ in range(2000):  # the leader appends the seal only if all servers respond
            if migrating.done() or not others[-1].driver.configuration.log_generation.engine:
                break
            await asyncio.sleep(0.0001)
        late.crash(loses_power=True)
    await cluster.put("/v1/kv/drill")
    max(others, key=lambda each: each.driver.is_leader).crash(loses_power=True)
    if late.driver.configuration.log_generation.engine:
        cluster.note("seal missed", late.name)
    with cluster.engines.disturbed([late], Mishap.REFUSED, ""):  # the engine has the seal, too
        late.start()
        await cluster.put("/v1/kv/drill")


async def restore(cluster: Cluster) -> None:
    """Restore a snapshot during another fault. The saved value returns, and indexes rise."""
    rng = cluster.rng
    path = "/v1/kv/drill"
    saved = rng.randbytes(rng.choice((1, 512 << 10)))
    await cluster.put(path, saved)
    archive = await cluster.read("/v1/snapshot")
    await cluster.put(path, "later")
    before = await cluster.read(f"{path}?raw&consistent")
    faults = (processes.crash, processes.crash_all, links.partition, operators.transfer)
    async with asyncio.TaskGroup() as group:
        group.create_task(rng.choice(faults)(cluster))
        reply = await cluster.http(cluster.any_agent(), "PUT", "/v1/snapshot", archive.body)
    await Recovery(cluster).verify()
    if reply.status != 200:
        cluster.note("restore repeated")
        await cluster.put("/v1/snapshot", archive.body)
    after = await cluster.read(f"{path}?raw&consistent")
    old, new = (int(each.headers[b"x-consul-index"]) for each in (before, after))
    if after.body != saved or new <= old:
        cluster.fail("restore", f"value {after.body[:20]!r}, index from {old} to {new}")
    cluster.note("restore checked")


async def big_tree(cluster: Cluster) -> None:
    """Restore, list, save and delete many keys, in short iterations of the event loops."""
    keys = [f"tree/{number:04}" for number in range(ITERATION_ROWS_MAX * 3 // 2)]
    # Together, these two neighbours are too large for one log entry.
    added = key_row("big/1", bytes(100 << 10)) | key_row("big/2", bytes(1 << 20))
    for key in keys:
        added |= key_row(key)
    archive = archive_of(rows_of((await cluster.read("/v1/snapshot")).body) | added)
    with short_iterations(cluster):
        await cluster.put("/v1/snapshot", archive)
        names = (await cluster.read("/v1/kv/tree/?keys&consistent")).json()
        entries = (await cluster.read("/v1/kv/tree/?recurse&consistent")).json()
        if not keys == names == [each["Key"] for each in entries]:
            cluster.fail("restore", f"{len(names)} names, {len(entries)} entries of {len(keys)}")
        if not added.items() <= rows_of((await cluster.read("/v1/snapshot")).body).items():
            cluster.fail("restore", "a snapshot lacks restored rows")
        await cluster.put("/v1/txn", '[{"KV": {"Verb": "delete-tree", "Key": "tree/"}}]')
        await Recovery(cluster).verify()
    cluster.note("big tree checked")


#: These move a cluster to an engine first.
ENGINE_DRILLS = (
    databases.diverged_server,
    databases.former_primary,
    databases.lost_tail,
    firewalls.firewalled_leader,
    firewalls.follower_without_engine,
    installations.blank_servers,
    installations.copied_cluster,
    installations.early_replacements,
)

DRILLS = (
    *ENGINE_DRILLS,
    big_tree,
    differences.planted_difference,
    disks.cloned_server,
    disks.damaged_table,
    foreign.foreign_cluster,
    forgeries.forged_gossip,
    lagging.lagging_server,
    long_cuts.cut_off_server,
    long_cuts.unseen_move,
    missed_seal,
    renewals.deposed_renewal,
    renewals.last_moment_renewal,
    restore,
    upgrades.second_failure,
    upgrades.slow_upgrade,
)

#: Those that `--faults` can name. A flood costs too much to be drawn by chance.
NAMED_DRILLS = (*DRILLS, floods.flood)
