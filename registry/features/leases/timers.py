"""The leader's timers, one per lease. A timer runs until the lease lapses or is to be removed."""

import asyncio
from collections import OrderedDict
from dataclasses import dataclass
from functools import partial
from typing import Final

from registry.agent.clock import Clock, ScheduledCall
from registry.features.leases.state import Key
from registry.values.leases import Lease

#: A timer that fires this late shows that the process was paused.
STALL_S: Final = 4.0


@dataclass(slots=True)
class _Timer:
    has_lapsed: bool
    handle: ScheduledCall | None = None


class LeaseTimers:
    """The timers of all leases. An expired timer queues its key for `take_due`."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._timers: dict[Key, _Timer] = {}
        self._due = OrderedDict[str, OrderedDict[Key, None]]()
        self.wake = asyncio.Event()
        #: Whether this process was paused, and so may have missed renewals.
        self.has_stalled = False

    def clear(self) -> None:
        for timer in self._timers.values():
            if timer.handle:
                timer.handle.cancel()
        self._timers.clear()
        self._due.clear()
        self.has_stalled = False

    def start(self, key: Key, lease: Lease) -> None:
        """Restart a lease's timer: with its TTL, or with `remove_after_ms` if it has lapsed."""
        self.forget(key)
        self._timers[key] = _Timer(lease.has_lapsed)
        self._wait(key, (lease.remove_after_ms if lease.has_lapsed else lease.ttl_ms) / 1000)

    def forget(self, key: Key) -> None:
        if (timer := self._timers.pop(key, None)) and timer.handle:
            timer.handle.cancel()

    def retry(self, key: Key, seconds: float) -> None:
        """Retry a key later, unless its timer was restarted or removed since `take_due`."""
        if self._has_run_out(key):
            self._wait(key, seconds)

    def take_due(self, count_max: int) -> list[Key]:
        """Take the keys of expired timers. Services take turns, so that none delays the others."""
        keys: list[Key] = []
        while self._due and len(keys) < count_max:
            name, queue = self._due.popitem(last=False)
            keys.append(queue.popitem(last=False)[0])
            if queue:
                self._due[name] = queue
        if not self._due:
            self.wake.clear()
        return list(filter(self._has_run_out, keys))

    def has_lapsed(self, key: Key) -> bool:
        return self._timers[key].has_lapsed

    def _wait(self, key: Key, seconds: float) -> None:
        run_out = partial(self._run_out, key, self._clock.monotonic() + seconds)
        self._timers[key].handle = self._clock.call_later(seconds, run_out)

    def _run_out(self, key: Key, due_s: float) -> None:
        self.has_stalled |= self._clock.monotonic() > due_s + STALL_S
        self._timers[key].handle = None
        self._due.setdefault(key[0], OrderedDict())[key] = None
        self.wake.set()

    def _has_run_out(self, key: Key) -> bool:
        return key in self._timers and self._timers[key].handle is None
