"""How a rollout begins and ends, and what that does to the instances of its application."""

from typing import Final

import msgspec
from msgspec.structs import replace

from registry.api_objects.level_3 import FIELDS_LEVEL
from registry.api_objects.reasons import Reason
from registry.api_objects.rollouts import State
from registry.features.appconfig.rollout.evidence import new_canary
from registry.features.appconfig.rollout.fleet import count_departures, read_fleet
from registry.features.appconfig.rollout.records import (
    BAKING,
    RETURNING,
    STARTING,
    Canary,
    Instance,
    Phase,
    Rollout,
)
from registry.features.appconfig.rollout.storage import (
    ACTIVITIES,
    RESULTS,
    SHOWN_MAX,
    TOPIC,
    Evidence,
    activity_of,
    attended_rollout,
    canaries_of,
    get_rollout,
    in_phase,
    note_state,
    put_canaries,
    put_rollout,
    rollouts_of,
    unfinished_rollout,
)
from registry.features.appconfig.tables.objects import discard, get_revision, retain
from registry.features.appconfig.tables.releases import (
    part_of,
    put_release,
    release_of_rollout,
    touch_release,
)
from registry.features.appconfig.tables.served_releases import (
    HOLD_LEVEL,
    ServedRelease,
    delete_served_release,
    put_hold,
    put_served_release,
    served_release_of,
)
from registry.state.base import Transaction
from registry.state.level import state_level
from registry.values.catalog import CRITICAL

#: From this feature level, a hold lasts while resumed files are queued.
_QUEUED_HOLD_LEVEL: Final = 5


def begin_rollout(tx: Transaction, rollout: Rollout) -> None:
    """Begin a new or just approved rollout: run it, await approval, or serve the release at once.

    An unfinished earlier rollout is replaced. The caller must have stored the application's
    `ServedRelease` row, and called `retain` for the revision.
    """
    earlier = unfinished_rollout(tx, rollout.app)
    is_taking_over = False
    if earlier is not None and earlier.number != rollout.number:
        reason = replaced_by(rollout.number)
        if rollout.state is earlier.state is State.RUNNING:
            # Instances that got the replaced release must also get the new release. So a set of
            # profiles is unchanged only if neither release changes it.
            unchanged = tuple(each for each in rollout.unchanged if each in earlier.unchanged)
            rollout = replace(rollout, unchanged=unchanged)
            if rollout.keeps_pause:
                rollout = replace(rollout, is_paused=earlier.is_paused)
            is_taking_over = rollout.keeps_step and _has_instances(tx, earlier)
            _put_ending(tx, earlier, State.REPLACED, reason)
        else:
            end_rollout(tx, earlier, State.REPLACED, reason)
        _pass_on(tx, earlier, rollout)
    if earlier is not None and is_taking_over:
        rollout = _take_over(tx, earlier, rollout)
    elif rollout.state is State.RUNNING:
        rollout = _run(tx, rollout)
    elif rollout.state is State.WAITING:
        put_served_release(tx, replace(served_release_of(tx, rollout.app), rollout=rollout.number))
    else:
        rollout = _publish(tx, rollout)
    announce(tx, rollout)


def replaced_by(number: int) -> Reason:
    return Reason(detail=f"release {number} has replaced it")


def announce(tx: Transaction, rollout: Rollout) -> None:
    """Store a rollout that has entered a state, and note that for waiting readers and plugins."""
    put_rollout(tx, replace(rollout, state_ms=tx.now_ms))
    touch_release(tx, rollout.number)
    note_state(tx, rollout)


def end_rollout(
    tx: Transaction, rollout: Rollout, state: State, reason: Reason, *, withdraws: bool = False
) -> None:
    """Give a rollout its final state, and either serve its release to all or roll it back.

    This also applies to a release that was served without canaries and is still being monitored.
    With `withdraws`, the same files are not tried again until somebody resumes them.
    """
    ended = _put_ending(tx, replace(rollout, is_withdrawn=withdraws), state, reason)
    if state.is_published:
        ended = _publish(tx, ended)
    elif rollout.state is State.UNTRIED:
        ended = _fall_back(tx, ended)
    else:
        current = served_release_of(tx, rollout.app)
        if rollout.state is State.RUNNING:
            ended = _begin_return(tx, ended, canaries_of(tx, rollout.app), current.number)
        put_served_release(tx, _without_rollout(current))
    put_rollout(tx, ended)


def end_activity(tx: Transaction, app: str) -> None:
    """Serve the current release to all instances now, and begin a rollout that was queued."""
    if not (activity := activity_of(tx, app)).number:
        return
    _hand_over(tx, app, 0, [], 0)
    ACTIVITIES.delete(tx, app)
    tx.touch(TOPIC)
    current = served_release_of(tx, app)
    waiting = unfinished_rollout(tx, app)
    # Blocking reads have seen the deleted activity's index. Rewrite the row, so that their index
    # does not go backwards.
    if activity.modify_index:
        put_served_release(tx, current)
    if waiting is not None and waiting.state is State.RUNNING:
        put_rollout(tx, _run(tx, waiting))


def take(
    tx: Transaction, rollout: Rollout, instances: list[Instance], canaries: list[Canary]
) -> None:
    """Give these instances the rollout's release, or during a rollback the release to return to.

    `canaries` are the existing canaries to keep. An instance that already has a canary gets a new
    one, with the same `is_starting` and `has_served`.
    """
    number = rollout.returns_to if rollout.phase == RETURNING else rollout.number
    if activity_of(tx, rollout.app).is_switching:
        places = {each.place for each in instances}
        taken = [
            _switched(tx, it, rollout.target_of(it))
            for it in canaries
            if it.instance.place in places
        ]
    else:
        taken = _taken_over(tx, canaries, instances, number, rollout.step)
    served = served_release_of(tx, rollout.app).number
    put_canaries(tx, activity_of(tx, rollout.app), canaries + taken, served)


def opened(tx: Transaction, rollout: Rollout) -> Rollout:
    """Return the rollout as it is once all readers get its release."""
    fleet = read_fleet(tx, rollout) if state_level(tx) >= FIELDS_LEVEL else []
    down = [each.instance.place for each in fleet if each.health == CRITICAL]
    return replace(rollout, open_index=tx.index, down=tuple(down[:SHOWN_MAX]))


def _taken_over(
    tx: Transaction, canaries: list[Canary], instances: list[Instance], number: int, step: int = 0
) -> list[Canary]:
    earlier = {each.instance.place: each for each in canaries}
    taken = []
    for instance in instances:
        new = new_canary(tx, instance, number, step)
        if (old := earlier.get(instance.place)) is not None:
            new = replace(new, is_starting=old.is_starting, has_served=old.has_served)
            if old.instance.was_passing:
                new = replace(new, instance=replace(new.instance, was_passing=True))
        taken.append(new)
    return taken


def _put_ending(tx: Transaction, rollout: Rollout, state: State, reason: Reason) -> Rollout:
    """Store a rollout's final state, and a summary of how its instances fared.

    The summary counts towards the stored size of the release.
    """
    if rollout.phase:
        _put_evidence(tx, rollout)
    ended = replace(rollout.in_state(state, reason), state_ms=tx.now_ms, phase="")
    put_rollout(tx, ended)
    touch_release(tx, rollout.number)
    note_state(tx, ended)
    return ended


def _put_evidence(tx: Transaction, rollout: Rollout) -> None:
    evidence = Evidence.of(canaries_of(tx, rollout.app), rollout.number)
    release = release_of_rollout(tx, rollout.number)
    RESULTS.put(tx, evidence, rollout.app, part_of(rollout.number))
    size_bytes = release.size_bytes + len(msgspec.msgpack.encode(evidence))
    put_release(tx, replace(release, size_bytes=size_bytes))


def _hand_over(
    tx: Transaction,
    app: str,
    number: int,
    canaries: list[Canary],
    served: int,
    fallback: ServedRelease | None = None,
) -> None:
    """Make rollout `number` the one that the leader drives for this application.

    `canaries` replace the application's canaries. Instances without a canary get the release
    `served`.
    """
    activity = activity_of(tx, app)
    earlier = attended_rollout(tx, app)
    if earlier is not None and earlier.number != number and earlier.phase:
        if earlier.phase != RETURNING:
            _put_evidence(tx, earlier)
        put_rollout(tx, replace(_with_departures(tx, earlier), phase=""))
    if fallback is not None:
        retain(tx, fallback.revision, {})
    if activity.fallback is not None:
        discard(tx, activity.fallback.revision)
    activity = replace(activity, number=number, fallback=fallback, is_switching=False)
    put_canaries(tx, activity, canaries, served)


def _run(tx: Transaction, rollout: Rollout) -> Rollout:
    """Start a rollout. Its first step waits until any earlier rollout has finished rolling back."""
    app = rollout.app
    earlier = attended_rollout(tx, rollout.app)
    current = served_release_of(tx, app)
    if earlier is None or earlier.phase != RETURNING:
        kept = [
            it for it in canaries_of(tx, app) if it.instance.follows and it.number != current.number
        ]
        _hand_over(tx, app, rollout.number, kept, current.number)
    put_served_release(
        tx,
        replace(current, rollout=rollout.number, rollout_revision=rollout.revision, is_open=False),
    )
    return in_phase(tx, replace(rollout, began_index=tx.index, began_ms=tx.now_ms), STARTING)


def _publish(tx: Transaction, rollout: Rollout) -> Rollout:
    """Make the rollout's release the current release of its application."""
    app = rollout.app
    if rollout.is_removal or rollout.is_immediate or rollout.state is State.PROMOTED:
        end_activity(tx, app)
    elif rollout.state is State.UNTRIED:
        rollout = _begin_watch(tx, rollout)
    else:
        rollout = _begin_return(tx, rollout, _holders(tx, rollout), rollout.number)
    if rollout.is_removal:
        delete_served_release(tx, app)
        return rollout
    if rollout.rollback_of:
        _withdraw_since(tx, app, rollout.rollback_of)
    _serve(tx, _without_rollout(served_release_of(tx, app)), rollout)
    return rollout


def _serve(tx: Transaction, old: ServedRelease, new: Rollout | ServedRelease) -> None:
    if old.revision != new.revision:
        retain(tx, new.revision, {})
    if new.files_number > old.files_number and not _awaits_queued_files(tx, old):
        old = replace(old, guarded_by="")
    put_served_release(
        tx, replace(old, number=new.number, revision=new.revision, files_number=new.files_number)
    )


def _awaits_queued_files(tx: Transaction, current: ServedRelease) -> bool:
    queued = filter(None, (get_rollout(tx, current.app, number) for number in current.queue))
    return state_level(tx) >= _QUEUED_HOLD_LEVEL and any(it.edits[0].has_files for it in queued)


def _without_rollout(current: ServedRelease) -> ServedRelease:
    return replace(current, rollout=0, rollout_revision="", is_open=False)


def _withdraw_since(tx: Transaction, app: str, number: int) -> None:
    """After a rollback to release `number`, mark the releases served since then as withdrawn.

    A later release that was itself a rollback to `number`, or further back, is not marked.
    """
    for each in rollouts_of(tx, app):
        is_later = (each.rollback_of or each.number) > number
        if is_later and each.state.is_published and not each.is_withdrawn:
            put_rollout(tx, replace(each, is_withdrawn=True))
            touch_release(tx, each.number)


# A release that carries on an earlier rollout


class Continuation(msgspec.Struct, frozen=True):
    """What remains of a running rollout after `-now` or a rollback, on top of that change."""

    rollout: Rollout
    #: Release -> its revision with that change, for instances that still run a replaced release.
    pins: dict[int, str]
    is_rollback: bool
    is_paced: bool  # whether the instances switch a quarter at a time


def continue_rollout(tx: Transaction, rest: Continuation, urgent: Rollout | None) -> None:
    """Serve the `urgent` release, and let the running rollout go on as `rest`, at the same step.

    `urgent` is None if the current release stays, because only a part of the rollout is undone.
    """
    earlier = unfinished_rollout(tx, rest.rollout.app)
    assert earlier is not None, "a release is refused if a rollout has ended since it was prepared"
    rollout = replace(rest.rollout, is_paused=earlier.is_paused, switches={})
    has_instances = _has_instances(tx, earlier)
    _put_ending(tx, earlier, State.REPLACED, replaced_by(rollout.number))
    _pass_on(tx, earlier, rollout, withdraws=rest.is_rollback)
    if not has_instances:
        put_served_release(tx, _without_rollout(served_release_of(tx, rollout.app)))
        if urgent is not None:
            begin_rollout(tx, urgent)
        begin_rollout(tx, rollout)
        return
    served = (urgent or served_release_of(tx, rollout.app)).number
    holders = _canaries_to_switch(tx, earlier, urgent if rest.is_paced else None)
    successors = {each: each for each in rest.pins} | {earlier.number: rollout.number}
    switches = {it.number: successors.get(earlier.target_of(it), served) for it in holders}
    canaries = []
    for each in holders:
        if rest.is_paced and each.instance.follows:
            canaries.append(each)
        elif switches[each.number] != served:
            canaries.append(_switched(tx, each, switches[each.number]))
    if rest.is_paced:
        rollout = replace(rollout, switches=switches)
    _move_canaries(tx, rollout, canaries, served, {earlier.number: earlier.revision} | rest.pins)
    if urgent is not None:
        if urgent.rollback_of:
            _withdraw_since(tx, urgent.app, urgent.rollback_of)
        _serve(tx, served_release_of(tx, urgent.app), urgent)
        announce(tx, urgent)
    phase: Phase = RETURNING if rest.is_paced else STARTING
    announce(tx, in_phase(tx, _at_step_of(earlier, rollout), phase))


def _canaries_to_switch(
    tx: Transaction, earlier: Rollout, rollback: Rollout | None
) -> list[Canary]:
    """Return the canaries of a rollout, and new ones for the others that a rollback changes."""
    current = served_release_of(tx, earlier.app)
    canaries = canaries_of(tx, earlier.app)
    if rollback is not None:
        number = earlier.number if earlier.is_open else current.number
        places = {each.instance.place for each in canaries}
        others = (it.instance for it in read_fleet(tx, rollback) if it.is_serving)
        canaries += (
            new_canary(tx, each, number, earlier.step)
            for each in others
            if each.follows and each.place not in places
        )
    return canaries


def _switched(tx: Transaction, canary: Canary, number: int) -> Canary:
    return _taken_over(tx, [canary], [canary.instance], number, canary.step)[0]


def end_switching(tx: Transaction, app: str) -> None:
    """After a rollback beneath a running rollout, keep only the canaries of that rollout."""
    served = served_release_of(tx, app).number
    kept = [each for each in canaries_of(tx, app) if each.number != served]
    put_canaries(tx, replace(activity_of(tx, app), is_switching=False), kept, served)


def _has_instances(tx: Transaction, rollout: Rollout) -> bool:
    """False while a running rollout waits for the instances of a withdrawn release to return."""
    return activity_of(tx, rollout.app).number == rollout.number


def _take_over(tx: Transaction, earlier: Rollout, rollout: Rollout) -> Rollout:
    """Go on where `earlier` is, with all its evidence, since its instances see no difference."""
    canaries = [
        replace(each, number=rollout.number) if each.number == earlier.number else each
        for each in canaries_of(tx, rollout.app)
    ]
    _move_canaries(tx, rollout, canaries, served_release_of(tx, rollout.app).number, {})
    first_number = earlier.first_number or earlier.number
    rollout = replace(_at_step_of(earlier, rollout), first_number=first_number)
    # An instance that reports no profiles may see a difference, so it is watched for a whole bake.
    if any(each.instance.profiles is None for each in canaries):
        return in_phase(tx, rollout, STARTING)
    return rollout


def _move_canaries(
    tx: Transaction,
    rollout: Rollout,
    canaries: list[Canary],
    served: int,
    revisions: dict[int, str],
) -> None:
    current = served_release_of(tx, rollout.app)
    put_served_release(
        tx, replace(current, rollout=rollout.number, rollout_revision=rollout.revision)
    )
    activity = replace(
        activity_of(tx, rollout.app), number=rollout.number, is_switching=bool(rollout.switches)
    )
    put_canaries(tx, activity, canaries, served, revisions)


def _at_step_of(earlier: Rollout, rollout: Rollout) -> Rollout:
    """Return a rollout with the plan and progress of `earlier`, and the release of `rollout`."""
    return replace(
        earlier,
        number=rollout.number,
        revision=rollout.revision,
        files_number=rollout.files_number,
        former=rollout.former,
        changes=rollout.changes,
        unchanged=rollout.unchanged,
        edits=rollout.edits,
        first_number=0,
        switches=rollout.switches,
        approved_by=rollout.approved_by,
    )


def _pass_on(tx: Transaction, earlier: Rollout, later: Rollout, *, withdraws: bool = False) -> None:
    """Record, for each release in a replaced rollout, whether `later` carries its change on."""
    before = {each.number for each in earlier.edits}
    carried = {each.number for each in later.edits}
    if before & carried and earlier.number not in before:  # it has only carried other releases
        carried.add(earlier.number)
    for number in sorted(before | (carried & {earlier.number})):
        if (rollout := get_rollout(tx, earlier.app, number)) is None:
            continue
        rollout = replace(rollout, carried_by=later.number if number in carried else 0)
        if withdraws and not rollout.carried_by:
            aborted = rollout.in_state(State.ABORTED, Reason("rolled-back"))
            announce(tx, replace(aborted, is_withdrawn=True))
        else:
            put_rollout(tx, rollout)
            touch_release(tx, number)


# A release that is served without canaries


def _begin_watch(tx: Transaction, rollout: Rollout) -> Rollout:
    """Begin to monitor the instances of a release that is served to all without canaries.

    If the previous release is still being monitored, a failure rolls back both releases.
    """
    app = rollout.app
    fallback = activity_of(tx, app).fallback
    earlier = canaries_of(tx, app) if fallback else []
    instances = [each.instance for each in earlier]
    instances += (each.instance for each in read_fleet(tx, rollout) if each.is_serving)
    canaries = _taken_over(tx, earlier, instances, rollout.number)
    _hand_over(
        tx, app, rollout.number, canaries, rollout.number, fallback or served_release_of(tx, app)
    )
    rollout = replace(rollout, began_index=tx.index, began_ms=tx.now_ms, ready_ms=tx.now_ms)
    return in_phase(tx, replace(opened(tx, rollout), planned_steps=()), BAKING)


def _with_departures(tx: Transaction, rollout: Rollout) -> Rollout:
    """At the end of its watch, add to an untried release's result how many instances have left."""
    if rollout.state is not State.UNTRIED or state_level(tx) < FIELDS_LEVEL:
        return rollout
    left = count_departures(rollout, canaries_of(tx, rollout.app), read_fleet(tx, rollout))
    return rollout.in_state(State.UNTRIED, Reason("left-untried", str(left))) if left else rollout


def _fall_back(tx: Transaction, rollout: Rollout) -> Rollout:
    app = rollout.app
    fallback = activity_of(tx, app).fallback
    if fallback is None:  # a restored backup may lack it
        raise LookupError(f"the release to which {app} returns is missing from the state")
    retain(tx, fallback.revision, {})  # keep the revision alive: `_begin_return` drops a reference
    rollout = _begin_return(tx, rollout, canaries_of(tx, app), fallback.number)
    # No canary would protect the instances from the next files, which may have the same fault.
    old, new = (get_revision(tx, it.revision) for it in (fallback, served_release_of(tx, app)))
    if old.content != new.content and state_level(tx) >= HOLD_LEVEL:
        put_hold(tx, app, f"the failure of the untried release {rollout.number}")
    _serve(tx, served_release_of(tx, app), fallback)
    discard(tx, fallback.revision)
    _withdraw_since(tx, app, fallback.number)
    return rollout


# Going back


def _holders(tx: Transaction, rollout: Rollout) -> list[Canary]:
    """Return the instances that should switch gradually although the release has no steps.

    These are the canaries of an earlier rollout or, if the release is a rollback, all instances.
    """
    canaries = canaries_of(tx, rollout.app)
    if not rollout.rollback_of:
        return canaries
    number = served_release_of(tx, rollout.app).number
    return [new_canary(tx, each.instance, number) for each in read_fleet(tx, rollout)] + canaries


def _begin_return(
    tx: Transaction, rollout: Rollout, canaries: list[Canary], number: int
) -> Rollout:
    """Begin to return instances to release `number`.

    Healthy instances that run the release being left switch a few at a time. The others switch at
    once.
    """
    following = [each for each in canaries if each.instance.follows]
    if not following:
        end_activity(tx, rollout.app)
        return rollout
    moved = [it.instance for it in following if not it.runs_release and it.number != number]
    following += _taken_over(tx, following, moved, number)
    _hand_over(tx, rollout.app, rollout.number, following, number)
    return in_phase(tx, replace(rollout, returns_to=number), RETURNING)
