"""The leader's task that measures the time of running canaries, and proposes their verdicts.

It uses its own monotonic clock, and stores the result now and then. So the clocks of two leaders
are never compared, and time in which no leader could record a failure does not count.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from registry.errors import NotLeader, RegistryError, StorageError
from registry.features.appconfig.canaries.commands import AbortCanary, AdvanceCanary, PromoteCanary
from registry.features.appconfig.canaries.judging import Canary, Verdict, verdict_of
from registry.features.appconfig.canaries.storage import TOPIC, running_canary, running_scopes
from registry.features.appconfig.releases.storage import get_release
from registry.runtime.tasks import is_set_within
from registry.server.host import ReplicatedState
from registry.server.writing.steps import Write, WriteStep
from registry.state.base import Refused
from registry.state.indexes import last_indexes
from registry.values.recorder import Recorder

logger = logging.getLogger("registry.appconfig")

#: A new leader repeats at most this much of a bake.
STORE_EVERY_MS: Final = 5000
#: A leader that has not looked at a canary for longer was stalled, and may have missed failures.
_GAP_MS_MAX: Final = 2 * STORE_EVERY_MS
#: After a shorter stall, the failures that agents have sent meanwhile may not be applied yet.
_LATE_MS_MAX: Final = 1000

_RESTORED: Final = Verdict(0, False, "a snapshot was restored, so its evidence is out of date")
_BROKEN: Final = "after other writes it would break a configuration: see `registry release plan`"


class Stopwatch:
    """Continues the stored times of one canary with the clock of one leader. It does no I/O."""

    def __init__(self, canary: Canary, now_ms: int) -> None:
        self._start(canary, now_ms)

    def _start(self, canary: Canary, now_ms: int) -> None:
        self._create_index, self._phase_index = canary.create_index, canary.phase_index
        self._first_ms = self._last_ms = self._next_ms = now_ms
        self._began_ms, self._phase_began_ms = now_ms - canary.age_ms, now_ms - canary.phase_ms

    def next_step(self, canary: Canary, now_ms: int) -> Verdict | AdvanceCanary | int:
        """What is due now, or else the milliseconds until something is."""
        # After a restore, another canary may have this number.
        if canary.create_index != self._create_index or now_ms - self._last_ms > _GAP_MS_MAX:
            self._start(canary, now_ms)
        elif now_ms - self._next_ms > _LATE_MS_MAX:
            self._first_ms = now_ms
        step = self._step(canary, now_ms)
        self._last_ms = now_ms
        self._next_ms = now_ms + (step if isinstance(step, int) else STORE_EVERY_MS)
        return step

    def _step(self, canary: Canary, now_ms: int) -> Verdict | AdvanceCanary | int:
        if canary.phase_index != self._phase_index:
            self._phase_index, self._phase_began_ms = canary.phase_index, now_ms - canary.phase_ms
        terms = canary.terms
        age_ms, phase_ms = now_ms - self._began_ms, now_ms - self._phase_began_ms
        verdict = verdict_of(canary, age_ms, phase_ms)
        due_ms = verdict.due_ms
        if verdict.promotes:
            # Agents need time to tell a new leader of the failures that they could not report.
            due_ms = max(due_ms, self._first_ms + min(terms.grace_ms, terms.bake_ms) - now_ms)
        if due_ms <= 0:
            return verdict
        store_at_ms = canary.age_ms + STORE_EVERY_MS
        if canary.age_ms < terms.grace_ms:
            store_at_ms = min(store_at_ms, terms.grace_ms)  # `apply` must know that it is over
        if age_ms < store_at_ms:
            return min(due_ms, store_at_ms - age_ms)
        return AdvanceCanary(
            number=canary.number, age_ms=age_ms, phase_index=canary.phase_index, phase_ms=phase_ms
        )


class CanaryJudge:
    """A server has one. `run` is its leader task."""

    def __init__(self, state: ReplicatedState, guard: WriteStep, recorder: Recorder) -> None:
        self._state, self._guard, self._recorder = state, guard, recorder

    async def run(self) -> None:
        """Run until cancelled. Sleeps until a canary changes or something is due."""
        machine, watches = self._state.machine, dict[int, Stopwatch]()
        while True:
            with machine.topics.waiting((TOPIC,)) as changed:
                numbers = [each.number for each in running_scopes(machine.reader)]
                for ended in sorted(watches.keys() - numbers):
                    del watches[ended]
                    self._count_end(ended)
                due = []
                for number in numbers:
                    if (canary := running_canary(machine.reader, number)) is not None:
                        watch = watches.setdefault(number, Stopwatch(canary, _now_ms()))
                        due.append(await self._attend(canary, watch) + _now_ms())
                    await asyncio.sleep(0)
                await is_set_within(changed.event, (min(due) - _now_ms()) / 1000 if due else None)

    async def _attend(self, canary: Canary, watch: Stopwatch) -> int:
        """Do what is due. Returns the milliseconds until the canary needs attention again."""
        is_restored = canary.create_index < last_indexes(self._state.machine.reader).floor
        step = _RESTORED if is_restored else watch.next_step(canary, _now_ms())
        if isinstance(step, int):
            return step
        try:
            if isinstance(step, Verdict):
                await self._carry_out(canary, step)
            else:
                await self._state.propose(step)
        except (NotLeader, StorageError):
            raise
        except RegistryError as error:
            logger.warning("could not judge a canary: release=%d error=%s", canary.number, error)
        return STORE_EVERY_MS  # unless the command has failed, it ends this wait

    async def _carry_out(self, canary: Canary, verdict: Verdict) -> None:
        number, phase_index, reason = canary.number, canary.phase_index, verdict.reason
        if verdict.promotes:
            # The versions of the keys name the author of the release.
            promote = PromoteCanary(
                number=number, reason=reason, phase_index=phase_index, origin=canary.origin
            )
            result = await self._guard.run(Write(promote), lambda _: self._state.propose(promote))
            if not isinstance(result, Refused):
                return
            reason = _BROKEN  # if the canary has changed instead, the abort is refused too
        abort = AbortCanary(number=number, reason=reason, phase_index=phase_index)
        await self._state.propose(abort)

    def _count_end(self, number: int) -> None:
        if (release := get_release(self._state.machine.reader, number)) is not None:
            self._recorder.count("release.canary", result=release.state)
            logger.info("canary %s: release=%d reason=%r", release.state, number, release.reason)


def _now_ms() -> int:
    return round(asyncio.get_running_loop().time() * 1000)
