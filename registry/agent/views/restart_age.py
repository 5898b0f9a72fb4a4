"""The age of a server's state after a restart, until the server hears a leader again.

Consensus does not know that age, and so refuses stale reads. The views use the time of the last
applied command instead, which is in the log.

A power failure can undo the last applied commands: only the log is synced. If one of them revoked a
token, the state must not answer. The log does not tell which of its later entries were applied, so
each of them is examined for a change of permissions.
"""

import time
from contextlib import closing
from functools import partial
from typing import Final

from registry.agent.views.view import AGE_S_MIN
from registry.agent.views.views_file import AGE_S_MAX, CLOCK_STEP_S
from registry.errors import CannotApply, Corrupt
from registry.raft.shell.reports import NEVER_MS
from registry.runtime.background import in_background
from registry.server.consensus import ClusterConsensus
from registry.state.acl.grants import PERMISSIONS_TOPIC
from registry.state.machine import COMMAND, StateMachine, decode_command
from registry.state.topics import ALL

#: How many log entries to search backwards for a command. Election entries, for example, contain no
#: command.
_LOOK_BACK: Final = 1024

#: A restarted server answers from its old state only if at most this much of its log is unapplied.
_UNAPPLIED_BYTES_MAX: Final = 4 << 20


class RestartAge:
    def __init__(self, machine: StateMachine, consensus: ClusterConsensus) -> None:
        self._machine = machine
        self._consensus = consensus
        self._at_s: float | None = None

    def age_s(self) -> float | None:
        """Return the state's age, or None if a leader was heard or the state must not answer."""
        if self._at_s is None:
            return None
        if self._consensus.is_refusing or self._consensus.last_contact_ms() < NEVER_MS:
            self._at_s = None
            return None
        return max(AGE_S_MIN, time.monotonic() - self._at_s)

    async def load(self) -> None:
        try:
            age_s = time.time() - self._last_command_ms() / 1000
            if -CLOCK_STEP_S <= age_s <= AGE_S_MAX and not await self._may_lack_revocation():
                self._at_s = time.monotonic() - age_s
        except CannotApply, Corrupt:
            pass  # an unreadable entry: Raft reports it when it needs the entry

    def _last_command_ms(self) -> int:
        """The leader's time in the last applied command, or 0 if the log no longer has it."""
        applied = self._machine.applied_index
        for index in range(applied, applied - _LOOK_BACK, -1):
            for entry in self._consensus.stored_entries(index, max_bytes=0):
                if entry.kind == COMMAND:
                    return decode_command(entry.data).now_ms
        return 0

    async def _may_lack_revocation(self) -> bool:
        machine = self._machine
        entries = self._consensus.stored_entries(machine.applied_index + 1, _UNAPPLIED_BYTES_MAX)
        if machine.applied_index + len(entries) < self._consensus.last_index:
            return True
        with closing(machine.snapshot()) as snapshot:
            dry_run = partial(machine.topics_of, entries, snapshot)
            topics = await in_background(dry_run, is_urgent=True)
        return PERMISSIONS_TOPIC in topics or ALL in topics
