"""A further server joins, and leaves for good: as a learner, a voter or the leader.

The guest is not in `cluster.servers`, so no other fault stops it or starts it again.
"""

import asyncio
from collections.abc import Callable

from registry.raft.membership import find_server, voter_ids
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.faults.members import name_the_others

#: Gossip remembers each guest, and the timeouts of a pool grow with its size.
_GUESTS_MAX = 3


async def further_server(cluster: Cluster) -> None:
    if cluster.lacks_disk or cluster.removals or len(cluster.guests) == _GUESTS_MAX:
        return
    cluster.removals += 1
    number = len(cluster.guests) + 1
    keys = cluster.servers[0].keys_for_another_host()
    keys.pop("bootstrap_expect", None)
    cluster.guests.append(guest := Agent(cluster, f"g{number}", f"10.0.7.{number}", keys))
    await _visit(cluster, guest, cluster.rng.choice((1, 20, 20)))
    # If the leave has failed, the others may need the guest's vote to remove it.
    while not await _remove(cluster, guest):
        cluster.note("guest needed again", guest.name)
        await _visit(cluster, guest, 180)
    cluster.removals -= 1


async def _wait(limit_s: int, condition: Callable[[], object]) -> None:
    for _ in range(limit_s):
        await asyncio.sleep(1)
        if condition():
            return


async def _visit(cluster: Cluster, guest: Agent, patience_s: int) -> None:
    def votes_with_others() -> bool:
        voters = voter_ids(guest.driver.configuration)
        return bool(guest.driver.leader_id) and guest.driver.server_id in voters and len(voters) > 1

    async def error() -> str:
        return f"{guest.name} does not stop" if guest.process.is_alive else ""

    name_the_others(cluster, guest)
    guest.start()
    await _wait(patience_s, votes_with_others)
    if votes_with_others() and cluster.rng.random() < 0.4:
        path = f"/v1/operator/raft/transfer-leader?id={guest.driver.server_id}"
        await cluster.http(guest, "POST", path)
    await cluster.linger()
    if peer := find_server(guest.driver.configuration, guest.driver.server_id):
        role = "leader" if guest.driver.is_leader else peer.role.name.lower()
        cluster.note(f"guest leaves as {role}", guest.name)
    guest.process.call_soon(lambda: guest.node.stop("terminated", leave=True))
    await cluster.within(90, "shutdown", error)


async def _remove(cluster: Cluster, guest: Agent) -> bool:
    """Remove a stopped guest that is still listed. Returns False if no leader can do that."""
    guest_id = guest.driver.server_id
    while True:
        if not cluster.leader():
            await _wait(15, cluster.leader)
        if not (leader := cluster.leader()):
            return False
        if find_server(configuration := leader.driver.configuration, guest_id):
            await cluster.http(leader, "DELETE", f"/v1/operator/raft/peer?id={guest_id}")
        elif (
            not leader.sees_alive(guest_id)  # or it would add the guest again
            # A deposed leader may never have heard of the guest.
            and (await cluster.http(leader, "PUT", "/v1/kv/guest")).status == 200
            and leader.driver.is_leader
            and leader.driver.configuration == configuration
        ):
            return True
        await asyncio.sleep(1)
