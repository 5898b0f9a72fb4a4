"""After a loss of data, waits until the agents have registered their services again.

Until then the catalog is incomplete (`registry.state.data_loss`), and reads of it wait, because an
empty answer would take all instances out of service. The wait ends when every live agent has
reported a sync, even a denied sync, or at a time limit. A new leader starts over, because reports
are only in memory.
"""

import asyncio
import logging
import time

from registry.calls.syncs import spread_s
from registry.membership.agent_tags import is_client, is_consul
from registry.runtime.tasks import is_set_within
from registry.server.cluster.agent_syncs import AgentSyncs
from registry.server.cluster.liveness import RECONNECT_S
from registry.server.host import Gossip, ReplicatedState
from registry.state.cluster import RaiseIndexes
from registry.state.data_loss import DataLoss, MarkComplete, last_loss
from registry.state.topics import ALL
from registry.values.members import Member, MemberStatus

logger = logging.getLogger("registry.server")

#: Longest wait for the agents. A large fleet gets extra time, because it spreads its syncs.
WAIT_S = 15.0

#: The shortest wait if the leader cannot know when all have synced: gossip may not have found the
#: agents since the servers' start, and agents of Consul report nothing.
ARRIVAL_S = 4.0

#: Pause between checks of the reports, because each check walks through all members.
_GATHER_S = 0.05


async def await_resync(state: ReplicatedState, gossip: Gossip, syncs: AgentSyncs) -> None:
    """After each loss of data, wait for the agents to sync, then mark the catalog as complete."""
    while True:
        with state.machine.topics.waiting((ALL,)) as changed:
            loss = last_loss(state.machine.reader)
            if not loss.is_incomplete:
                await changed.event.wait()
                continue
        await _wait_for_agents(state, gossip, syncs, loss)
        if loss.cause == "rebuild":
            await state.propose(RaiseIndexes())
        await state.propose(MarkComplete(loss_index=loss.index))


async def _wait_for_agents(
    state: ReplicatedState, gossip: Gossip, syncs: AgentSyncs, loss: DataLoss
) -> None:
    began_s = time.monotonic()
    lull_s = 0.0
    if loss.cause != "restore" or any(map(_is_agent_of_consul, gossip.members())):
        gossip.announce_leader()  # agents of Consul sync at this event
        await asyncio.sleep(ARRIVAL_S)
        # Also wait a moment after the last report: more agents may come that gossip does not list
        # yet.
        lull_s = RECONNECT_S
    ends_s = began_s + WAIT_S + spread_s(len(gossip.members()))
    while last_loss(state.machine.reader) == loss:
        names = syncs.unsynced_agents()
        until_s = ends_s if names else min(ends_s, syncs.last_arrival_s + lull_s)
        if time.monotonic() >= until_s:
            if names:
                text = "discovery answers although some agents have not synced: agents=%d first=%s"
                logger.warning(text, len(names), min(names))
            return
        syncs.changed.clear()
        await is_set_within(syncs.changed, until_s - time.monotonic())
        await asyncio.sleep(_GATHER_S)


def _is_agent_of_consul(member: Member) -> bool:
    is_alive = member.status is MemberStatus.ALIVE
    return is_alive and is_client(member.tags) and is_consul(member.tags)
