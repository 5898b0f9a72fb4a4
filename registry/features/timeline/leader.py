"""The leader's task that records its election, and each restore."""

from registry.features.timeline.commands import RecordEvent
from registry.server.host import ReplicatedState
from registry.state.topics import ALL


async def record_events(state: ReplicatedState, node_name: str) -> None:
    """Record this election and each later restore in the timeline, until cancelled."""
    machine = state.machine
    event = RecordEvent(kind="leader", action="elected", node=node_name)
    while True:
        restore_index = machine.restore_index
        await state.propose(event)
        while machine.restore_index == restore_index:
            with machine.topics.waiting((ALL,)) as replaced:
                await replaced.event.wait()
        event = RecordEvent(kind="restore", action="restored", origin=machine.restored_by)
