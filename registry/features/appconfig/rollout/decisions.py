"""Decides a rollout's next action from the health and reports of its instances. It does no I/O.

The rules are those of "Rollouts" in `registry/docs/config-reference.md`.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

from registry.api_objects.reasons import NEXT_START, Reason
from registry.api_objects.rollouts import State
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.features.appconfig.rollout.canary_selection import Group, grouped, groups_of, paced
from registry.features.appconfig.rollout.fleet import Candidate, count_departures
from registry.features.appconfig.rollout.records import (
    BAKING,
    CONFIRMING,
    RETURNING,
    STARTING,
    Canary,
    Instance,
    Phase,
    Place,
    Rollout,
)
from registry.features.appconfig.rollout.rollback_wait import Excuse
from registry.values.catalog import PASSING
from registry.values.text.durations import MILLISECOND, format_duration

#: One in this many instances of a group may fail without failing the release.
TOLERANCE: Final = 10
#: How long a restart may take to show in the checks. During this time a passing check may still
#: come from the old process, if the instance has only fetched the release or has no agent.
STABLE_MS: Final = 10_000
#: How long a rollback waits for an instance that is down to show that its program still reads.
SILENCE_MS: Final = 5000

#: The most instances that one `AdvanceRollout` command changes.
TAKEN_MAX: Final = 200


class Stopwatch:
    """Measures the time since events in the Raft log, on the leader's monotonic clock.

    An event is identified by its Raft index, and its timer starts when `begin` first sees it.
    """

    def __init__(self) -> None:
        self._seen: dict[int, int] = {}
        self.begin(0, ())

    def begin(self, now_ms: int, indexes: Sequence[int]) -> None:
        """Set the current time. Start a timer for each new Raft index; drop unlisted timers."""
        self._now_ms = now_ms
        self._seen = {index: self._seen.get(index, now_ms) for index in indexes}
        #: The next time at which `has_passed` will give a different answer.
        self.due_ms: int | None = None

    def has_passed(self, duration_ms: int, since_index: int) -> bool:
        end_ms = self._seen[since_index] + duration_ms
        if end_ms > self._now_ms:
            self.due_ms = min(end_ms, self.due_ms or end_ms)
        return end_ms <= self._now_ms


class Judgement(NamedTuple):
    """The verdict of the plugins' rollout judges on the current step."""

    verdict: Literal["pass", "fail", "wait", "error"] = "pass"
    reason: str = ""  # empty if the judges pass, and "wait" only means that the bake is not over


class Advance(NamedTuple):
    """The next state of a rollout. An empty phase means that the rollout needs no more work."""

    step: int
    phase: Phase
    # The instances that get the new release or, in a rollback, return to the current release.
    taken: Sequence[Instance] = ()
    baked: Sequence[Place] = ()  # instances that have served the bake time and need a new check
    freed: Sequence[Place] = ()  # instances that stop being served a replaced release
    wait_reason: str = ""


class Ending(NamedTuple):
    state: State
    reason: str  # names no instance, because all readers of the release see it


def decide(
    rollout: Rollout,
    canaries: Sequence[Canary],
    fleet: Sequence[Candidate],
    judgement: Judgement,
    watch: Stopwatch,
    now_ms: int,
    excuses: Mapping[Place, Excuse | None] | None = None,
) -> Advance | Ending | None:
    """Return a rollout's next action or its ending. `now_ms` is a monotonic time.

    If it returns None, `watch.due_ms` says when to decide again. `excuses` are for a rollback.
    """
    marks = [index for each in canaries for index in (each.changed_index, each.taken_index)]
    watch.begin(now_ms, [rollout.phase_index, *marks])
    if rollout.phase == RETURNING:
        return _return_more(rollout, canaries, fleet, watch, excuses or {})
    groups = groups_of(rollout, canaries, fleet)
    objection = judgement.reason if judgement.verdict == "fail" else ""
    if harm := _harm_in(groups, rollout.strategy, watch) or objection:
        is_untried = rollout.state is State.UNTRIED
        where = "after all instances had got it" if is_untried else _in_step(rollout)
        return Ending(State.FAILED, f"{where}, {harm}")
    if rollout.state is State.UNTRIED:
        return _watch_untried(rollout, canaries, fleet, groups, watch)
    is_stopped = rollout.is_paused or judgement.verdict == "error"
    if not is_stopped and (taken := _next_instances(rollout, canaries, fleet, groups, watch)):
        return Advance(
            rollout.step, rollout.phase, taken[:TAKEN_MAX], wait_reason=rollout.wait_reason
        )
    if freed := _to_free(rollout, canaries, () if is_stopped else groups):
        return Advance(
            rollout.step, rollout.phase, freed=freed[:TAKEN_MAX], wait_reason=rollout.wait_reason
        )
    if is_stopped:
        return None if rollout.is_paused else _wait(rollout, judgement.reason)
    if any(_is_abandoned(each, rollout.strategy, watch) for each in groups):
        return _unconfirmed(rollout, _delay(groups))
    if rollout.phase == STARTING:
        return _start(rollout, groups, watch)
    if rollout.phase == BAKING:
        is_baked = watch.has_passed(rollout.strategy.bake_ms, rollout.phase_index)
        if judgement.verdict != "pass":
            return _await_judges(rollout, judgement, watch)
        return Advance(rollout.step, CONFIRMING) if is_baked else _wait(rollout, "")
    left = count_departures(rollout, canaries, fleet)
    return _confirm(rollout, fleet, groups, left, judgement, watch)


# Instances that fail or leave


def _harm_in(groups: Sequence[Group], strategy: RolloutStrategy, watch: Stopwatch) -> str:
    """Describe how the release has made instances fail; "" if at most a tenth of each group have.

    An instance that rejected the release counts even after it has left, since it may have crashed.
    """
    counts = Counter[str]()
    total = 0
    is_tolerable = True
    for group in groups:
        canaries = [*group.present, *(each for each in group.departed if each.error)]
        harms = [text for each in canaries if (text := _harm(each, strategy, watch))]
        is_tolerable &= len(harms) <= len(canaries) // TOLERANCE
        counts.update(harms)
        total += len(canaries)
    if is_tolerable:
        return ""
    return "; ".join(f"{_some(count, total)} {text}" for text, count in counts.items())


def _harm(canary: Canary, strategy: RolloutStrategy, watch: Stopwatch) -> str:
    if canary.error:
        return "rejected it"
    limit_ms = (
        max(strategy.timeout_ms, strategy.grace_ms) if canary.is_starting else strategy.grace_ms
    )
    if not (canary.is_critical and watch.has_passed(limit_ms, canary.changed_index)):
        return ""
    if canary.is_starting:
        return f"started with it and did not pass within the timeout ({duration_text(limit_ms)})"
    return f"failed a check for longer than the grace period ({duration_text(limit_ms)})"


def _tolerance(group: Group) -> int:
    return len(group.present) // TOLERANCE


def _lacks_witnesses(group: Group) -> bool:
    return group.is_deserted or bool(group.departed and not group.present)


def _is_abandoned(group: Group, strategy: RolloutStrategy, watch: Stopwatch) -> bool:
    """Whether too many instances of a group have left without being replaced in time.

    Further departures do not prolong the wait, since programs may exit again and again.
    """
    if not _lacks_witnesses(group) or any(each.instance.is_new for each in group.present):
        return False
    indexes = sorted(each.changed_index for each in group.departed)
    since_index = indexes[: group.departures_max + 1][-1]
    return watch.has_passed(max(strategy.timeout_ms, strategy.grace_ms), since_index)


# Giving the release to instances


def _next_instances(
    rollout: Rollout,
    canaries: Sequence[Canary],
    fleet: Sequence[Candidate],
    groups: Sequence[Group],
    watch: Stopwatch,
) -> list[Instance]:
    if rollout.is_open:
        return _unwatched(rollout, canaries, fleet)
    step = rollout.strategy.steps[rollout.step]
    taken = []
    is_complete = True
    for own in grouped(groups, lambda each: each.service).values():
        if _is_restarting(own, rollout.strategy, watch):
            is_complete = False
        else:
            taken += paced([(it.size, [each.instance for each in it.lacking(step)]) for it in own])
    if taken or not (is_complete and rollout.is_last_step) or any(map(_lacks_witnesses, groups)):
        return taken
    return _unwatched(rollout, canaries, fleet) if any(each.present for each in groups) else []


def _to_free(rollout: Rollout, canaries: Sequence[Canary], groups: Sequence[Group]) -> list[Place]:
    """Return the instances that are critical on a replaced release, and should be taken off it.

    Instances that are about to get the new release in this step are left out.
    """
    step = rollout.strategy.steps[rollout.step]
    wanted = {each.instance.place for group in groups for each in group.lacking(step)}
    down = (it.instance.place for it in canaries if it.number != rollout.number and it.is_critical)
    return [each for each in down if each not in wanted]


def _unwatched(
    rollout: Rollout, canaries: Sequence[Canary], fleet: Sequence[Candidate]
) -> list[Instance]:
    """Return the instances that the rollout must begin to watch once all readers get the release.

    These are the healthy instances, and any that registered after the release was served to all.
    """
    watched = {each.instance.place for each in canaries if each.number == rollout.number}
    found = (it for it in fleet if it.is_serving or 0 < rollout.open_index < it.create_index)
    return [each.instance for each in found if each.instance.place not in watched]


def _is_restarting(groups: Sequence[Group], strategy: RolloutStrategy, watch: Stopwatch) -> bool:
    """Whether any instance of a service is still restarting after it got the release."""
    last_index = max(
        (it.taken_index for g in groups for it in (*g.present, *g.departed)), default=0
    )
    for group in groups:
        unstable = sum(not _is_stable(each, strategy, watch) for each in group.present)
        away = (each for each in group.departed if each.taken_index == last_index)
        unstable += sum(
            not watch.has_passed(strategy.grace_ms, each.changed_index) for each in away
        )
        if unstable > _tolerance(group):
            return True
    return False


def _is_stable(canary: Canary, strategy: RolloutStrategy, watch: Stopwatch) -> bool:
    """Whether an instance has restarted. A script check often warns while its program starts."""
    instance = canary.instance
    if not canary.is_ready or canary.has_new_warning:
        return False
    if not instance.follows or (canary.has_applied and instance.is_attested):
        return True
    return watch.has_passed(min(STABLE_MS, strategy.bake_ms), canary.changed_index)


# The phases of a step


def _start(rollout: Rollout, groups: Sequence[Group], watch: Stopwatch) -> Advance | Ending | None:
    """Decide whether a step whose instances all have been given the release can begin to bake.

    It waits while they restart, and ends the rollout as unconfirmed if that takes too long.
    """
    strategy = rollout.strategy
    canaries = [it for group in groups for it in group.present]
    services = grouped(groups, lambda each: each.service).values()
    is_restarting = any(_is_restarting(each, strategy, watch) for each in services)
    if is_restarting or any(map(_lacks_witnesses, groups)):
        taken = (it.taken_index for group in groups for it in (*group.present, *group.departed))
        if not watch.has_passed(_limit_ms(strategy), max(rollout.phase_index, *taken)):
            return None
        return _unconfirmed(rollout, _delay(groups))
    if not canaries:
        return _untried(rollout)
    is_empty = not rollout.is_last_step and all(each.step < rollout.step for each in canaries)
    return Advance(rollout.step + 1, STARTING) if is_empty else Advance(rollout.step, BAKING)


def _confirm(
    rollout: Rollout,
    fleet: Sequence[Candidate],
    groups: Sequence[Group],
    left: int,
    judgement: Judgement,
    watch: Stopwatch,
) -> Advance | Ending | None:
    """Decide whether a baked step has passed. `left` counts the departures of all steps."""
    strategy = rollout.strategy
    canaries = [it for group in groups for it in group.present]
    if not all(_is_confirmed(rollout, each) for each in groups):
        running = (
            it for it in canaries if it.runs_release and it.baked_index != rollout.phase_index
        )
        baked = [it for it in running if watch.has_passed(strategy.bake_ms, it.changed_index)]
        if places := [each.instance.place for each in baked[:TAKEN_MAX]]:
            return Advance(rollout.step, CONFIRMING, baked=places)
        is_late = watch.has_passed(strategy.bake_ms + _limit_ms(strategy), rollout.phase_index)
        return _unconfirmed(rollout, _delay(groups)) if is_late else None
    if judgement.verdict != "pass":
        return _await_judges(rollout, judgement, watch)
    has_more = _unwatched(rollout, canaries, fleet) or any(each.eligible for each in groups)
    if has_more and not rollout.is_last_step:
        return Advance(rollout.step + 1, STARTING)
    if not canaries:
        return _untried(rollout)
    departures = _left_text(left) if left else ""
    reasons = filter(None, (_observations(canaries, fleet, strategy), departures, judgement.reason))
    return Ending(State.PROMOTED, "; ".join(reasons))


def _is_confirmed(rollout: Rollout, group: Group) -> bool:
    """Whether enough instances of a group have passed a check after their bake.

    Instances that got the release after the bake are not waited for, unless there are no others.
    """

    def is_proven(canary: Canary) -> bool:
        is_baked = canary.baked_index == rollout.phase_index
        return is_baked and canary.is_ready and not canary.has_new_warning

    due = [each for each in group.present if each.taken_index < rollout.phase_index]
    needs_proof = group.departed or (group.present and not rollout.is_open)
    if not due and (group.is_transient or not needs_proof):
        return True
    missing = sum(not is_proven(each) for each in due)
    has_proof = any(map(is_proven, group.present))
    return has_proof and missing <= _tolerance(group) and not group.is_deserted


def _limit_ms(strategy: RolloutStrategy) -> int:
    """Return the time that an instance has to restart and to show that the release works."""
    return strategy.grace_ms + strategy.timeout_ms


def _await_judges(rollout: Rollout, judgement: Judgement, watch: Stopwatch) -> Advance | None:
    limit_ms = rollout.strategy.bake_ms + rollout.strategy.timeout_ms
    is_late = rollout.wait_reason or watch.has_passed(limit_ms, rollout.phase_index)
    return _wait(rollout, judgement.reason if is_late else "")


def _wait(rollout: Rollout, reason: str) -> Advance | None:
    """Make the rollout wait, or end the wait if `reason` is "".

    A confirming step goes back to baking, because its check results get outdated during the wait.
    """
    if reason == rollout.wait_reason:
        return None
    phase = BAKING if reason and rollout.phase == CONFIRMING else rollout.phase
    return Advance(rollout.step, phase, wait_reason=reason)


# After the ending


def _watch_untried(
    rollout: Rollout,
    canaries: Sequence[Canary],
    fleet: Sequence[Candidate],
    groups: Sequence[Group],
    watch: Stopwatch,
) -> Advance | None:
    """Monitor the instances for the bake time after a release was served to all without canaries.

    Monitoring is extended while too many instances are critical, to see whether they recover.
    """
    if not watch.has_passed(rollout.strategy.bake_ms, rollout.phase_index):
        new = _unwatched(rollout, canaries, fleet)
        return Advance(rollout.step, BAKING, new[:TAKEN_MAX]) if new else None
    is_open = any(sum(it.is_critical for it in each.present) > _tolerance(each) for each in groups)
    limit_ms = rollout.strategy.bake_ms + _limit_ms(rollout.strategy)
    if is_open and not watch.has_passed(limit_ms, rollout.phase_index):
        return None
    return Advance(rollout.step, "")


def _return_more(
    rollout: Rollout,
    canaries: Sequence[Canary],
    fleet: Sequence[Candidate],
    watch: Stopwatch,
    excuses: Mapping[Place, Excuse | None],
) -> Advance | None:
    """Choose the next instances that return to the current release.

    An unhealthy instance is switched at once. The others follow in batches, beginning with those
    that have a new warning. Each batch waits until the previous one has restarted, for at most the
    grace period. If the rollback has left a secret in its rollout, that rollout goes on afterwards.
    """
    strategy = rollout.strategy

    def is_awaited(canary: Canary) -> bool:
        excuse = excuses.get(canary.instance.place)
        has_ended = canary.has_left and not canary.has_served  # it has left in an earlier step
        if excuse is Excuse.CERTAIN or has_ended or _is_stable(canary, strategy, watch):
            return False
        limit_ms = min(SILENCE_MS, strategy.grace_ms) if excuse else strategy.grace_ms
        return not watch.has_passed(limit_ms, canary.taken_index)

    known = {each.instance.place: each.instance for each in fleet}
    sizes = Counter(each.instance.group for each in fleet if each.is_serving)
    staying = [each for each in canaries if each.number != rollout.target_of(each)]
    staying.sort(key=lambda each: not each.has_new_warning)
    restarting = {
        each.instance.group[0]
        for each in canaries
        if each.number == rollout.target_of(each) and is_awaited(each)
    }
    taken = [each.instance for each in staying if not each.runs_release]
    restarting.update(each.group[0] for each in taken)
    for service, own in grouped((it.instance for it in staying), lambda it: it.group[0]).items():
        if service not in restarting:
            queues = grouped(own, lambda each: each.group)
            taken += paced([(sizes[key], queue) for key, queue in queues.items()])
    if taken:
        return Advance(
            rollout.step, RETURNING, [known.get(it.place, it) for it in taken[:TAKEN_MAX]]
        )
    after: Phase = STARTING if rollout.state is State.RUNNING else ""
    return None if restarting else Advance(rollout.step, after)


# The texts of reasons


def _untried(rollout: Rollout) -> Ending:
    return Ending(State.UNTRIED, Reason("no-follower").text(rollout.app))


def _unconfirmed(rollout: Rollout, reason: str) -> Ending:
    return Ending(State.UNCONFIRMED, f"{_in_step(rollout)}, {reason}")


def _in_step(rollout: Rollout) -> str:
    return f"in step {rollout.step_number}"


def _left_text(count: int) -> str:
    return f"{count} instance{'s' * (count > 1)} left after getting the release"


def _delay(groups: Sequence[Group]) -> str:
    """Why a step has run out of time."""
    if left := sum(len(each.departed) for each in groups if _lacks_witnesses(each)):
        return f"{_left_text(left)}, and no new instance became healthy with it"
    canaries = [it for group in groups for it in group.present]
    counts = {
        "did not report the release in time": sum(
            each.is_serving and not each.runs_release for each in canaries
        ),
        "had a new warning that did not end in time": sum(it.has_new_warning for it in canaries),
        "passed no new check in time": sum(it.runs_release and not it.is_ready for it in canaries),
        "kept failing and recovering": sum(each.failures > 1 for each in canaries),
    }
    found = (f"{_some(count, len(canaries))} {text}" for text, count in counts.items() if count)
    return next(found, "the instances did not stay healthy for the whole `bake` time")


def _observations(
    canaries: Sequence[Canary], fleet: Sequence[Candidate], strategy: RolloutStrategy
) -> str:
    serving = [each for each in canaries if each.runs_release]
    healthy = [each for each in serving if each.health == PASSING]
    listening = {each.instance.place for each in fleet if each.has_only_port_check}
    by_port = [each for each in healthy if each.instance.place in listening]
    others = [it for it in healthy if it.instance.has_checks and it.instance.place not in listening]
    applied = sum(each.has_applied for each in others)
    fetched = sum(each.has_release for each in others) - applied
    untested = {each.instance.place for each in fleet if each.has_only_heartbeat}
    by_heartbeat = [it for it in others if it.has_release and it.instance.place in untested]
    accepted = sum(each.has_applied for each in by_heartbeat)
    applied_by_port = sum(each.has_applied for each in by_port)
    fetched_untested = len(by_heartbeat) - accepted
    counts = {
        "reported it as applied and passed the last check": applied - accepted,
        "accepted the values, but had only a heartbeat": accepted,
        "fetched it and passed the last check": fetched - fetched_untested,
        "fetched it, but had only a heartbeat": fetched_untested,
        "passed the last check, but did not report it": len(others) - applied - fetched,
        "reported it as applied, but only the port was checked": applied_by_port,
        "got it, but only the port was checked": len(by_port) - applied_by_port,
        "had no check that could show a failure": sum(not it.instance.has_checks for it in healthy),
        "got it, but had a warning": len(serving) - len(healthy),
        "did not end up healthy with it": len(canaries) - len(serving),
    }
    found = (f"{_some(count, len(canaries))} {text}" for text, count in counts.items() if count)
    text = f"{'; '.join(found)} (watched for {duration_text(strategy.bake_ms)} per step)"
    if not all(each.has_applied for each in serving):
        where = " on every instance" * any(each.has_applied for each in serving)
        text += f"; it was not seen to take effect{where}, and {NEXT_START}"
    if by_heartbeat:
        text += (
            '; to test more, register with health="/path" or check=function, '
            "or add -health to `exec` or `render`"
        )
    elif by_port:
        text += "; to notice a hanging program, add -health to `exec` or `render`, or an HTTP check"
    return text


def _some(count: int, total: int) -> str:
    return "1 instance" if total == 1 else f"{count} of {total} instances"


def duration_text(duration_ms: int) -> str:
    return format_duration(duration_ms * MILLISECOND)
