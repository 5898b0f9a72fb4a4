"""The leader's task that records its election, and each restore."""

from __future__ import annotations

from contextlib import suppress

from registry.errors import ServerTooOld
from registry.features.timeline.recording import RecordEvent
from registry.server.host import ReplicatedState
from registry.state.topics import ALL


async def record_events(state: ReplicatedState, node_name: str) -> None:
    """Run until cancelled. Nothing is recorded while a server has an older version."""
    machine = state.machine
    event = RecordEvent(kind="leader", action="elected", node=node_name)
    while True:
        # Only a restore replaces the state of a leader.
        with machine.topics.waiting((ALL,)) as restored:
            with suppress(ServerTooOld):
                await state.propose(event)
            await restored.event.wait()
        event = RecordEvent(kind="restore", action="restored")
