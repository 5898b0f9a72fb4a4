"""How recent the local state is: the leader's lease, and a follower's last contact."""

import math
from collections.abc import Callable

from registry.raft.shell.inbox import Ticks
from registry.raft.shell.reports import NEVER_MS
from registry.raft.shell.state import ShellState


class Freshness:
    """Says whether a leader may serve reads, and how stale a follower is. The results are cached,
    because every read needs them.

    Code that changes the core must call `invalidate`. `wake` schedules the loop's next step.
    """

    def __init__(self, state: ShellState, ticks: Ticks, wake: Callable[[], None]) -> None:
        self._state = state
        self._ticks = ticks
        self._clock = ticks.clock
        self._wake = wake
        self._has_lease_until_s = -math.inf
        self._contact_at_s: float | None = None

    def invalidate(self) -> None:
        self._has_lease_until_s = -math.inf
        self._contact_at_s = None

    def has_lease(self) -> bool:
        """Whether this server has the lease, and has applied all that is committed (R-36)."""
        if self._clock() < self._has_lease_until_s:
            return True
        if not self._state.is_leader:
            return False
        core = self._state.core
        # The loop may have slept, or the process was paused. Count the missed ticks, or an
        # expired lease would still look valid.
        if self._ticks.advance(core):
            self._wake()
        index = core.lease_read_index()
        if index is None or index > core.applied_index:
            return False
        self._has_lease_until_s = self._ticks.next_at_s  # cache until the next tick or loop step
        return True

    def last_contact_ms(self) -> int:
        if self._contact_at_s is None:
            if self._state.is_leader:
                return 0
            ticks = self._state.core.last_contact_ticks
            if ticks is None or not self._state.is_serving:
                return NEVER_MS
            self._contact_at_s = self._ticks.time_of(ticks)
        return int((self._clock() - self._contact_at_s) * 1000)
