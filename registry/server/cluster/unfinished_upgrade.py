"""Stops a server whose cluster has not finished the upgrade to the previous version.

A low feature level on the disk does not prove that, because the server may have been down during
the finish. So the leader's level decides. Until the answer comes, the server follows the leader,
but stops at any command from before the finish (`StateMachine.apply`). If it is elected itself, it
proposes no command (`registry.server.writing.proposals`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from registry.calls.upgrades import ClusterLevelCall
from registry.errors import NoLeader, OtherFormat, RegistryError, ServerTooOld
from registry.raft.shell.disk import DiskLog
from registry.server.consensus import ClusterConsensus
from registry.server.peers.peers import Peers
from registry.state import cluster, level
from registry.state.base import ReadOptions
from registry.state.machine import StateMachine
from registry.state.topics import ALL
from registry.storage.store import Store

logger = logging.getLogger("registry.server")

Read = Callable[[cluster.GetOrigin, ReadOptions], Awaitable[object]]

_ANSWER_S = 5.0
_RETRY_S = 1.0


def validate_single_server(store: Store, machine: StateMachine, own_id: str) -> None:
    """Raise `OtherFormat` before the start, if no other server or log can know of a finish."""
    if machine.lacks_oldest_level:
        log = DiskLog(store)
        is_alone = [each.id for each in log.configuration.servers] == [own_id]
        if is_alone and not log.era.engine and machine.applied_index >= log.last_index():
            raise OtherFormat(level.UNFINISHED_UPGRADE)


async def refuse_unfinished_upgrade(
    machine: StateMachine, consensus: ClusterConsensus, peers: Peers, read: Read
) -> None:
    """Return once the cluster is known to have `OLDEST_LEVEL`, or raise `OtherFormat`."""
    while not cluster.cluster_identity(machine.reader).id:
        with machine.topics.waiting((cluster.TOPIC, ALL)) as changed:
            await changed.event.wait()
    has_warned = False
    while machine.lacks_oldest_level:
        try:
            if await _has_finished(machine, consensus, peers, read):
                return
        except RegistryError as error:
            if not has_warned:
                text = "waiting for a leader to tell whether the upgrade to 0.12 is finished"
                logger.warning("%s: error=%s", text, error)
            has_warned = True
            await asyncio.sleep(_RETRY_S)
        else:
            raise OtherFormat(level.UNFINISHED_UPGRADE)


async def _has_finished(
    machine: StateMachine, consensus: ClusterConsensus, peers: Peers, read: Read
) -> bool:
    leader = await consensus.wait_for_leader()
    if leader == consensus.server_id:
        await consensus.read_barrier(consistent=False)
        return not machine.lacks_oldest_level
    # A new leader may not have applied the finish yet. It answers a query only after it has.
    term = consensus.term
    await read(cluster.GetOrigin(), ReadOptions())
    if (consensus.leader_id, consensus.term) != (leader, term):
        raise NoLeader
    try:
        return await peers.ask(leader, ClusterLevelCall(), limit_s=_ANSWER_S) >= level.OLDEST_LEVEL
    except ServerTooOld:  # the leader itself runs 0.9
        return False
