"""The log engines, and the calls to them."""

import asyncio
from collections.abc import Iterable

from simulation.cluster.cluster import Cluster
from simulation.cluster.engine import Mishap
from simulation.faults.links import CUT, links_of


async def _disturb(cluster: Cluster, mishaps: Iterable[Mishap], method: str, share: float) -> None:
    """Disturb the calls of one server, or of all."""
    choice = cluster.rng.choice
    callers = choice(
        [cluster.servers, [cluster.leader() or choice(cluster.servers)], [choice(cluster.servers)]]
    )
    with cluster.engines.disturbed(callers, choice(list(mishaps)), method, share):
        await cluster.linger()


async def engine_outage(cluster: Cluster) -> None:
    await _disturb(cluster, (Mishap.REFUSED, Mishap.LOST), "", 1)


async def bad_appends(cluster: Cluster) -> None:
    await _disturb(cluster, (Mishap.REPLY_LOST, Mishap.DUPLICATED, Mishap.LATE), "append", 0.7)


async def bad_watches(cluster: Cluster) -> None:
    await _disturb(cluster, (Mishap.LOST, Mishap.REPLY_SLOW), "wait", 1)


async def bad_calls(cluster: Cluster) -> None:
    await _disturb(cluster, Mishap, "", 0.3)


async def expired_lease(cluster: Cluster) -> None:
    """The leader cannot renew its lease, and does not hear of its successor."""
    if (leader := cluster.leader()) is not None:
        cluster.note("leader cut off", leader.name)
        is_racing = cluster.rng.random() < 0.5
        with (
            cluster.network.disturbed(links_of(cluster, leader), CUT),
            cluster.engines.disturbed([leader], Mishap.LOST, "claim"),
            # Repeated appends of the old leader race with the first one of its successor.
            cluster.engines.disturbed(cluster.servers, Mishap.REFUSED, "append", 0.95 * is_racing),
        ):
            await asyncio.sleep(cluster.rng.uniform(2, 6))


async def revoked_lease(cluster: Cluster) -> None:
    """The engine's clock jumps, so a lease ends early. Only default reads may suffer."""
    leader = cluster.leader()
    if leader is None:
        return
    with cluster.network.disturbed(links_of(cluster, leader), CUT):
        await asyncio.sleep(1.5)  # the others ask for the lease by now
        now_s = cluster.engines.process.time()
        for log in cluster.engines.primary.logs.values():
            if log.expires_s > now_s:
                cluster.note("lease revoked")
                ends_s = cluster.scheduler.now_s + log.expires_s - now_s
                cluster.leases_void_until_s = max(cluster.leases_void_until_s, ends_s)
                log.expires_s = now_s
        await cluster.linger()


async def failover(cluster: Cluster) -> None:
    """A standby of PostgreSQL takes over. It lacks entries only if each server has them."""
    engines = cluster.engines
    primary = engines.primary
    lagging = engines.standby()
    await cluster.linger()
    standby = engines.standby()
    if engines.primary is primary and (key := _log_that_all_have(cluster)) in lagging.logs:
        cluster.note("lagging standby promoted")
        standby.logs[key] = lagging.logs[key]
        engines.has_misled = True
        # It has also missed the renewals of the lease.
        cluster.leases_void_until_s = max(cluster.leases_void_until_s, cluster.scheduler.now_s + 5)
    engines.promote(standby)


def _log_that_all_have(cluster: Cluster) -> tuple[str, str]:
    """The key of the cluster's log in PostgreSQL if each server has all of it, else empty texts."""
    if cluster.lacks_disk or cluster.removals or not (leader := cluster.leader()):
        return "", ""
    key = "postgres", leader.driver.configuration.log_generation.name
    if (log := cluster.engines.primary.logs.get(key)) is None or log.end < 2:
        return "", ""
    index = leader.driver.configuration.log_generation.seal.index + log.end - 1
    ends = {each.is_running and each.driver.durable_position.index for each in cluster.servers}
    return key if ends == {index} else ("", "")
