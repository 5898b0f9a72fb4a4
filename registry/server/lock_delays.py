"""Lock delays: the leader times them on its monotonic clock, and ends them through the log.

A timer starts when the leader applies the end of the session. A new leader cannot know how much of
a delay is left, so it starts each unfinished delay again. So does a restore.
"""

import asyncio
import time

from registry.server.expiry import SessionTimers
from registry.state.base import WriteCommand
from registry.state.lock_commands import KvEndDelay
from registry.state.locks import running_delays, started_delays
from registry.state.machine import StateMachine
from registry.state.topics import ALL, Topic


class LockDelays:
    """Keeps a timer for each running lock delay. The leader calls `run`."""

    def __init__(self, machine: StateMachine, propose: WriteCommand) -> None:
        self._machine = machine
        self._is_running = False
        self._timers = SessionTimers(
            destroy=lambda session: propose(KvEndDelay(session=session)),
            clock=time.monotonic,
            count_locks=lambda _: 0,  # the end of a delay changes no key
            until_reachable=lambda: asyncio.sleep(0),  # no client has to prolong a delay
            action="end lock delays",
        )
        machine.topics.listen(self._note_changes)

    async def run(self) -> None:
        """End each lock delay when its time is over, until cancelled."""
        self._start_all()
        self._is_running = True
        try:
            await self._timers.run()
        finally:
            self._is_running = False

    def _start_all(self) -> None:
        delays = running_delays(self._machine.reader)
        self._timers.reset({session: ms / 1000 for session, ms in delays.items()})

    def _note_changes(self, topics: frozenset[Topic]) -> None:
        if not self._is_running:
            return
        if ALL in topics:
            self._start_all()
        for session, ms in started_delays(self._machine.reader, topics).items():
            self._timers.end_after(session, ms / 1000)
