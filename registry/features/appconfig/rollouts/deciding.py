"""What the evidence about a rollout means, and what the leader does next. It does no I/O.

A wrong abort costs another try, and a wrong promotion an outage. So nothing advances without
evidence, and the failures of others never excuse those of an instance that has the release.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.rollouts.choosing import (
    Group,
    grouped,
    groups_of,
    is_weakened,
    paced,
)
from registry.features.appconfig.rollouts.fleet import Candidate
from registry.features.appconfig.rollouts.records import (
    BAKING,
    CONFIRMING,
    GONE,
    STARTING,
    Instance,
    Rollout,
    State,
    Trial,
    is_failure,
)
from registry.values.catalog import PASSING, fold
from registry.values.durations import MILLISECOND, format_duration

#: One of this many instances of a group may fail for reasons of its own.
TOLERANCE: Final = 10
#: Without an agent that confirms checks, this is the time in which a restart has to show.
SETTLE_MS: Final = 10_000
#: The instances in one command.
TAKEN_MAX: Final = 200


class Stopwatch:
    """Measures how long ago a leader first saw an index, and notes when it has to look again."""

    def __init__(self) -> None:
        self._seen: dict[int, int] = {}
        self.begin(0, ())

    def begin(self, now_ms: int, indexes: Sequence[int]) -> None:
        """Begin a decision that may ask about these indexes."""
        self._now_ms = now_ms
        self._seen = {index: self._seen.get(index, now_ms) for index in indexes}
        #: The time at which an answer of `has_passed` will be another.
        self.due_ms: int | None = None

    def has_passed(self, duration_ms: int, since_index: int) -> bool:
        end_ms = self._seen[since_index] + duration_ms
        if end_ms > self._now_ms:
            self.due_ms = min(end_ms, self.due_ms or end_ms)
        return end_ms <= self._now_ms


class Judgement(NamedTuple):
    """What the judges of plugins say about the present step."""

    verdict: str = "pass"  # or "fail", "wait" (not yet), "error"
    reason: str = ""  # a wait has none if all judges have passed, but before the end of the bake


class Advance(NamedTuple):
    """The next state of a rollout."""

    step: int
    phase: str
    taken: Sequence[Instance] = ()
    held: str = ""


class Verdict(NamedTuple):
    state: State
    reason: str  # it names no instance, because all readers of the release see it


class _Finding(NamedTuple):
    """About one group."""

    failure: str = ""
    is_waiting: bool = False


def decide(
    rollout: Rollout,
    trials: Sequence[Trial],
    fleet: Sequence[Candidate],
    judgement: Judgement,
    watch: Stopwatch,
    now_ms: int,
) -> Advance | Verdict | None:
    """What is due at this time of a monotonic clock. After None, `watch.due_ms` is the next."""
    marks = [index for each in trials for index in (each.changed_index, each.unready_index)]
    watch.begin(now_ms, [rollout.phase_index, *marks])
    groups, waiting = groups_of(trials, fleet, rollout.salt), set[str]()
    for group in groups:
        found = _assess(group, rollout.terms, watch, rollout.is_open)
        if found.failure:
            return Verdict(State.FAILED, f"{found.failure}, in step {rollout.step + 1}")
        if found.is_waiting:
            waiting.add(fold(group.sample.service))
    if judgement.verdict == "fail":
        return Verdict(State.FAILED, f"in step {rollout.step + 1}, {judgement.reason}")
    if trials and (verdict := _harm_to_others(rollout, groups)):
        return verdict
    if rollout.is_paused:
        return None
    if judgement.verdict == "error":
        return _hold(rollout, judgement.reason)
    if not trials and _awaits_recovery(rollout, groups, watch):
        return None
    if advance := _take_more(rollout, groups, waiting) or _take_joiners(rollout, groups, watch):
        return advance
    if waiting:
        return None
    return _next_phase(rollout, trials, judgement, watch)


# Evidence


def _assess(group: Group, terms: Terms, watch: Stopwatch, is_open: bool) -> _Finding:
    if rejecting := sum(bool(each.error) for each in group.trials):
        return _Finding(f"{_some(rejecting, group.trials)} rejected it")
    # One that is only watched does not have the release yet, and may need it to recover.
    trials = [it for it in group.trials if is_open or it.instance.follows or not it.is_recovering]
    # A flapping instance proves little either way, unless its group has no other.
    has_steady = any(not (each.instance.is_flapping or each.has_left) for each in trials)
    restarts = any(each.has_restarted for each in trials)
    failures, pending, noisy, noisy_pending = [], 0, 0, 0
    for each in trials:
        is_noisy = has_steady and each.instance.is_flapping
        if failure := _failure(each, terms, watch, is_noisy):
            failures.append(failure)
            noisy += is_noisy
        elif _is_pending(each, terms, watch, restarts):
            pending += 1
            noisy_pending += is_noisy
    tolerance = len(trials) // TOLERANCE
    if len(failures) - min(noisy, 1) > tolerance:
        return _Finding(f"{_some(len(failures), trials)} {failures[0]}")
    ignored = min(noisy_pending, max(0, tolerance - len(failures)))
    return (
        _departures(group, terms, watch, is_open)
        or _lasting_failures(trials, terms, watch)
        or _Finding(is_waiting=pending > ignored)
    )


def _departures(group: Group, terms: Terms, watch: Stopwatch, is_open: bool) -> _Finding | None:
    """A program that exits looks like one that was scaled in, but only the former does so again.

    The last instance that serves replaces only one that had passed its checks with the release.
    """
    trials = [each for each in group.trials if not each.has_joined]
    absent = [each for each in trials if each.has_left]
    gone = sum(each.health == GONE for each in absent)
    spared = any(each.health == GONE and not each.was_ready for each in absent)
    is_lost = absent and not group.tried and (is_open or len(group.eligible) <= spared)
    if not (is_lost or gone > max(1, len(trials) // 2)):
        return None
    if not watch.has_passed(terms.grace_ms, max(each.changed_index for each in absent)):
        return _Finding(is_waiting=True)  # they may be restarting
    return _Finding(
        f"{_some(len(absent), trials)} deregistered or went into maintenance after getting it"
    )


def _lasting_failures(trials: Sequence[Trial], terms: Terms, watch: Stopwatch) -> _Finding | None:
    """An instance that reports nothing may be the only one of its profile, so it has to recover."""
    steady = (it for it in trials if it.instance.profiles is None and not it.instance.is_flapping)
    down = [each for each in steady if not (each.is_ready or each.has_left)]
    if late := [text for each in down if (text := _lateness(each, terms, watch))]:
        return _Finding(f"{_some(len(late), trials)} {late[0]}")
    return _Finding(is_waiting=True) if down else None


def _failure(trial: Trial, terms: Terms, watch: Stopwatch, is_noisy: bool) -> str:
    if trial.failures and not is_noisy:
        return "failed a check"
    if trial.is_ready or trial.has_left:
        return ""
    has_fallen = is_failure(trial.health) and not trial.is_recovering
    if has_fallen and watch.has_passed(terms.grace_ms, trial.changed_index):
        return f"failed a check for longer than the grace period ({duration_text(terms.grace_ms)})"
    return _lateness(trial, terms, watch)


def _lateness(trial: Trial, terms: Terms, watch: Stopwatch) -> str:
    limit_ms = terms.timeout_ms + terms.grace_ms * trial.has_restarted
    if not watch.has_passed(limit_ms, trial.unready_index):
        return ""
    within = f"within the timeout ({duration_text(terms.timeout_ms)})"
    if not trial.is_recovering:
        return f"did not {'apply it' if trial.awaits_report else 'pass all health checks'} {within}"
    if trial.has_joined:
        return f"started with it, and did not become healthy {within}"
    return f"did not recover from an earlier failure {within}; -now skips the checks"


def _is_pending(trial: Trial, terms: Terms, watch: Stopwatch, restarts: bool) -> bool:
    """If its group `restarts`, a check that passes before that may be the old process's."""
    if trial.has_left:  # a program may deregister in order to restart
        may_return = restarts or not trial.was_ready
        return may_return and not watch.has_passed(terms.grace_ms, trial.changed_index)
    if not (trial.is_ready and trial.instance.follows):
        return not trial.is_ready
    wait_ms = 0 if trial.instance.is_attested else min(SETTLE_MS, terms.bake_ms)
    if restarts and not (trial.has_restarted or trial.has_joined):
        wait_ms = max(wait_ms, min(terms.grace_ms, terms.bake_ms))
    return not watch.has_passed(wait_ms, trial.changed_index)


def _harm_to_others(rollout: Rollout, groups: Sequence[Group]) -> Verdict | None:
    """An instance may pass its own checks while it overloads what the others need."""
    for own in grouped(groups, lambda each: fold(each.sample.service)).values():
        others = [it for group in own for it in group.others if not it.instance.is_flapping]
        fallen = sum(each.failed_ms > rollout.began_ms for each in others)
        standing = sum(group.tried for group in own) + sum(it.health == PASSING for it in others)
        if fallen and fallen >= standing:
            text = f"{fallen} of {fallen + standing} instances failed before it reached them"
            return Verdict(State.FAILED, f"{text}, in step {rollout.step + 1}")
    return None


# Progress


def _take_more(rollout: Rollout, groups: Sequence[Group], waiting: set[str]) -> Advance | None:
    """Give the release to the next instances of each service whose last ones are ready."""
    if rollout.is_open:
        return None
    step, is_confirming = rollout.terms.steps[rollout.step], rollout.phase == CONFIRMING
    lacking = [(it, [] if is_confirming and it.tried else it.lacking(step)) for it in groups]
    following = (each for each in lacking if each[0].sample.follows)
    by_service = grouped(following, lambda each: fold(each[0].sample.service))
    taken = [it for name, own in by_service.items() if name not in waiting for it in paced(own)]
    if not (taken or waiting):  # the others are watched from now on, and get it all at once
        taken = [each for _, own in lacking for each in own]
    # The first instance of a group needs a whole bake. Others only join it.
    untried = {group.sample.group for group in groups if not group.tried}
    phase = STARTING if any(each.group in untried for each in taken) else rollout.phase
    return Advance(rollout.step, phase, taken[:TAKEN_MAX]) if taken else None


def _take_joiners(rollout: Rollout, groups: Sequence[Group], watch: Stopwatch) -> Advance | None:
    """Watch those that start during the last bake. Later ones must not put off the end forever."""
    since = rollout.phase_index
    if (
        not rollout.is_open
        or rollout.phase != BAKING
        or watch.has_passed(rollout.terms.bake_ms, since)
    ):
        return None
    new = [it.instance for group in groups for it in group.others if it.create_index > since]
    return Advance(rollout.step, BAKING, new[:TAKEN_MAX], rollout.held) if new else None


def _awaits_recovery(rollout: Rollout, groups: Sequence[Group], watch: Stopwatch) -> bool:
    """Instances may still be restarting, as after a release that was just rolled back."""
    following = [each for each in groups if each.sample.follows]
    services = grouped(following, lambda each: fold(each.sample.service)).values()
    if rollout.step or not any(map(is_weakened, (*services, *([each] for each in following)))):
        return False
    return not watch.has_passed(rollout.terms.grace_ms, rollout.phase_index)


def _next_phase(
    rollout: Rollout, trials: Sequence[Trial], judgement: Judgement, watch: Stopwatch
) -> Advance | Verdict | None:
    step, since = rollout.step, rollout.phase_index
    if rollout.phase == STARTING:
        if rollout.is_last_step and not trials:
            return Verdict(State.UNCONFIRMED, "no healthy instance was left to try it on")
        is_empty = not rollout.is_last_step and all(each.step < step for each in trials)
        return Advance(step + 1, STARTING) if is_empty else Advance(step, BAKING)
    if judgement.verdict != "pass":
        limit_ms = rollout.terms.bake_ms + rollout.terms.timeout_ms
        is_late = rollout.held or watch.has_passed(limit_ms, since)
        return _hold(rollout, judgement.reason if is_late else "")
    if rollout.phase == BAKING and not watch.has_passed(rollout.terms.bake_ms, since):
        return _hold(rollout, "")
    if rollout.phase == BAKING:
        return Advance(step, CONFIRMING)
    if not rollout.is_open:
        return Advance(step + 1, STARTING)
    reasons = filter(None, (_success(rollout, trials), judgement.reason))
    return Verdict(State.PROMOTED, "; ".join(reasons))


def _hold(rollout: Rollout, reason: str) -> Advance | None:
    """Confirmations get old while it is held, so the step then bakes again."""
    if reason == rollout.held:
        return None
    phase = BAKING if reason and rollout.phase == CONFIRMING else rollout.phase
    return Advance(rollout.step, phase, held=reason)


def _success(rollout: Rollout, trials: Sequence[Trial]) -> str:
    present = [each for each in trials if not each.has_left]
    good = [each.instance for each in present if each.is_ready and not each.failures]
    checked = [each for each in good if each.has_checks]
    counts = {
        "ran the release and passed all checks": sum(
            it.follows and it.is_attested for it in checked
        ),
        "ran the release and stayed healthy in the catalog": sum(
            it.follows and not it.is_attested for it in checked
        ),
        "stayed healthy, but reported no release": sum(not it.follows for it in checked),
        "had no check that could detect a failure": len(good) - len(checked),
        "failed, which is within the tolerance": len(present) - len(good),
    }
    found = "; ".join(f"{_some(count, present)} {text}" for text, count in counts.items() if count)
    return f"{found} (watched for {duration_text(rollout.terms.bake_ms)} per step)"


def _some(count: int, trials: Sequence[Trial]) -> str:
    return "1 instance" if len(trials) == 1 else f"{count} of {len(trials)} instances"


def duration_text(duration_ms: int) -> str:
    return format_duration(duration_ms * MILLISECOND)
