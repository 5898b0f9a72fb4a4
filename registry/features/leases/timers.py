"""The leader's timers of leases, and its guard against a mass expiry.

A lease is *late* after half of its TTL, and lapses after the other half. But if many are late
together, the renewals may only fail to arrive. The leader then *doubts* the lapse, for `DOUBT_S` at
most. "Many" are `MANY_MIN` leases that are

    at least half of one service, or
    of services in which all are late.

Neither is a share of the datacenter, which any token could raise or dilute. So another team cannot
turn the guard off, and can only keep the dead instances of a service that has no live one.
"""

from __future__ import annotations

import asyncio
import enum
import math
from collections import Counter, OrderedDict
from dataclasses import dataclass
from functools import partial
from typing import Final

from registry.agent.clock import Clock, ScheduledCall
from registry.features.leases.calls import Doubt
from registry.features.leases.state import Key
from registry.server.cluster.liveness import STALL_S
from registry.values.leases import Lease

MANY_MIN: Final = 3
DOUBT_S: Final = 120.0

#: The time in which the agents of a lost server change to another. Their renewals fail until then.
MOVE_S: Final = 20.0


class Phase(enum.Enum):
    RENEWED = enum.auto()
    LATE = enum.auto()
    DOUBTED = enum.auto()
    LAPSED = enum.auto()


@dataclass(slots=True)
class _Timer:
    name: str
    half_s: float
    phase: Phase
    extra_s: float
    handle: ScheduledCall | None = None
    #: When the doubt ends at the latest, and whether it had its reason at the last look.
    limit_s: float = math.inf
    had_reason: bool = False


class LeaseTimers:
    """A timer that runs out only queues its key. The owner calls `take_due`, and then `advance`."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._timers: dict[Key, _Timer] = {}
        self._due = OrderedDict[str, OrderedDict[Key, None]]()
        #: By service: the leases that have not lapsed, and those of them that are late or doubted.
        self._held, self._late = Counter[str](), Counter[str]()
        #: The number of leases of the services in which all are late.
        self._silent = 0
        #: By service: the number of doubted leases, and their latest limit.
        self._doubts: dict[str, tuple[int, float]] = {}
        self.wake = asyncio.Event()
        #: Whether this process has stood still, so that it could not hear renewals.
        self.has_stalled = False

    def clear(self) -> None:
        for timer in self._timers.values():
            if timer.handle:
                timer.handle.cancel()
        for each in (self._timers, self._due, self._held, self._late, self._doubts):
            each.clear()
        self._silent, self.has_stalled = 0, False

    def start(self, key: Key, lease: Lease, extra_s: float = 0) -> None:
        """Give a lease its whole TTL, or a lapsed one the time until its removal.

        `extra_s` does not delay its being late, which is the evidence that keeps other leases.
        """
        self.forget(key)
        phase = Phase.LAPSED if lease.has_lapsed else Phase.RENEWED
        timer = self._timers[key] = _Timer(lease.service.name, lease.ttl_ms / 2000, phase, extra_s)
        self._count(key, 1)
        seconds = lease.remove_after_ms / 1000 + extra_s if lease.has_lapsed else timer.half_s
        self._wait(key, seconds)

    def forget(self, key: Key) -> None:
        if timer := self._timers.get(key):
            self._count(key, -1)
            del self._timers[key]
            if timer.handle:
                timer.handle.cancel()

    def retry(self, key: Key, seconds: float) -> None:
        """Make a key due again, unless its timer was started or forgotten since `take_due`."""
        if self._has_run_out(key):
            self._wait(key, seconds)

    def take_due(self, count_max: int) -> list[Key]:
        """Services take turns, so that thousands of leases of one do not delay another."""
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
        return self._timers[key].phase is Phase.LAPSED

    def advance(self, key: Key, *, has_lost_server: bool) -> bool:
        """Move a due lease to its next phase. Returns False if it must lapse."""
        timer, now = self._timers[key], self._clock.monotonic()
        if timer.phase is Phase.RENEWED:
            self._enter(key, Phase.LATE, timer.half_s + timer.extra_s)
            return True
        if math.isinf(timer.limit_s):
            timer.limit_s = now + DOUBT_S
            if has_lost_server and not self._are_many_late(key):
                self._wait(key, MOVE_S)
                return True
        # When a partition heals, renewals return one by one. So a doubt outlasts its reason.
        had_reason, timer.had_reason = timer.had_reason, self._are_many_late(key)
        if now >= timer.limit_s or not (had_reason or timer.had_reason):
            return False
        self._enter(key, Phase.DOUBTED, min(timer.half_s, timer.limit_s - now))
        return True

    def doubts(self) -> list[Doubt]:
        now = self._clock.monotonic()
        return [
            Doubt(name, count, max(0, math.ceil(limit_s - now)))
            for name, (count, limit_s) in sorted(self._doubts.items())
        ]

    def _are_many_late(self, key: Key) -> bool:
        name, timer = key[0], self._timers[key]
        # Healthy peers that renew seldom are often late. So only overdue ones prolong a doubt.
        count = self._doubts[timer.name][0] if timer.phase is Phase.DOUBTED else self._late[name]
        if count >= max(MANY_MIN, self._held[name] / 2):
            return True
        return self._silent_of(name) > 0 and self._silent >= MANY_MIN

    def _silent_of(self, name: str) -> int:
        return self._late[name] if self._late[name] == self._held[name] else 0

    def _enter(self, key: Key, phase: Phase, seconds: float) -> None:
        self._count(key, -1)
        self._timers[key].phase = phase
        self._count(key, 1)
        self._wait(key, seconds)

    def _count(self, key: Key, change: int) -> None:
        name, timer = key[0], self._timers[key]
        if timer.phase is Phase.LAPSED:
            return
        self._silent -= self._silent_of(name)
        self._held[name] += change
        self._late[name] += 0 if timer.phase is Phase.RENEWED else change
        self._silent += self._silent_of(name)
        if not self._held[name]:
            del self._held[name], self._late[name]
        if timer.phase is Phase.DOUBTED:
            count, limit_s = self._doubts.pop(timer.name, (0, -math.inf))
            if count + change:
                self._doubts[timer.name] = count + change, max(limit_s, timer.limit_s)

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
