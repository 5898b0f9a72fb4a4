"""The rollouts in the state, and how one begins and ends.

    config-rollouts         application, number         -> Rollout, while its release is stored
    config-rollout-results  application, number         -> Evidence, after it has run
    config-rollout-running  "all"                       -> Running, while any runs
    config-rollout-taken    application                 -> Taken, while its rollout runs
    config-trials           node, instance, application -> Trial, likewise

An application has at most one unfinished rollout. `Current.rollout` has its number.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.features.appconfig.rollouts.records import (
    BAKING,
    STARTING,
    Place,
    Rollout,
    State,
    Trial,
)
from registry.features.appconfig.store.current import (
    CURRENT,
    current_of,
    delete_current,
    put_current,
)
from registry.features.appconfig.store.objects import discard, retain
from registry.features.appconfig.store.releases import (
    get_release,
    part_of,
    put_release,
    touch_release,
)
from registry.features.appconfig.store.rights import folder_of
from registry.state.base import Event, Transaction
from registry.state.tables import Table
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import PASSING, fold

#: The trials that are shown, and kept after the end.
SHOWN_MAX: Final = 200

#: Touched when a rollout begins or ends.
TOPIC: Final = table_topic("config-rollouts")


class Running(msgspec.Struct, frozen=True):
    """One row, so that a write without any rollout pays for one lookup."""

    apps: tuple[str, ...] = ()


class Taken(msgspec.Struct, frozen=True):
    """The instances of one application that have a trial."""

    places: tuple[Place, ...] = ()
    #: Sorted. For each of them that follows, its `place_hash` with its node and with "".
    hashes: tuple[int, ...] = ()
    modify_index: int = 0


class Evidence(msgspec.Struct, frozen=True):
    taken: int = 0
    ready: int = 0
    trials: tuple[Trial, ...] = ()  # some of them, those with problems first

    @classmethod
    def of(cls, trials: Iterable[Trial]) -> Evidence:
        ranked = sorted(trials, key=lambda it: (not (it.error or it.failures), it.is_ready))
        taken, ready = sum(not it.has_left for it in ranked), sum(it.is_ready for it in ranked)
        return cls(taken, ready, tuple(ranked[:SHOWN_MAX]))


ROLLOUTS: Final = Table("config-rollouts", Rollout)
RESULTS: Final = Table("config-rollout-results", Evidence)
RUNNING: Final = Table("config-rollout-running", Running)
TAKEN: Final = Table("config-rollout-taken", Taken)
TRIALS: Final = Table("config-trials", Trial)

_ALL: Final = "all"
_RUNNING_KEY: Final = RUNNING.key(_ALL)


def rollout_topic(app: str) -> Topic:
    """Touched by each change of a rollout of the application, or of a trial."""
    return ("config-rollout", app)


def taken_topic(app: str) -> Topic:
    return ("config-rollout-taken", app)


def asked_topic(node: str) -> Topic:
    """Touched when the `asked_index` of a trial on this node changes."""
    return ("config-trials", fold(node))


def place_hash(node: str, instance: str) -> int:
    """It does not show the ids to a token that may not read them."""
    return int.from_bytes(hashlib.sha256(fold(f"{node}\0{instance}").encode()).digest()[:8]) >> 1


def get_rollout(reader: Reader, app: str, number: int) -> Rollout | None:
    return ROLLOUTS.get(reader, app, part_of(number)) if app.isascii() else None


def rollouts_of(reader: Reader, app: str) -> list[Rollout]:
    """The stored rollouts of an application, the oldest first."""
    return list(ROLLOUTS.scan(reader, app)) if app.isascii() else []


def last_rollout(reader: Reader, app: str) -> Rollout | None:
    if not app.isascii():
        return None
    start = ROLLOUTS.key(app)
    rows = reader.scan(start, prefix_stop(start), reverse=True, limit=1)
    return next((ROLLOUTS.decode(raw) for _, raw in rows), None)


def unfinished_rollout(reader: Reader, app: str) -> Rollout | None:
    """The rollout that waits for approval or runs."""
    current = CURRENT.get(reader, app) if app.isascii() else None
    return get_rollout(reader, app, current.rollout) if current and current.rollout else None


def running_rollout(reader: Reader, app: str, number: int) -> Rollout | None:
    rollout = get_rollout(reader, app, number)
    return rollout if rollout and rollout.state is State.RUNNING else None


def is_any_running(reader: Reader) -> bool:
    return reader.get(_RUNNING_KEY) is not None


def running_rollouts(reader: Reader) -> Iterator[Rollout]:
    return filter(None, (unfinished_rollout(reader, app) for app in _running_apps(reader)))


def _running_apps(reader: Reader) -> tuple[str, ...]:
    return (RUNNING.get(reader, _ALL) or Running()).apps


def taken_of(reader: Reader, app: str) -> Taken:
    return TAKEN.get(reader, app) or Taken()


def trials_of(reader: Reader, app: str) -> list[Trial]:
    """Those of the running rollout of an application."""
    found = (TRIALS.get(reader, *place, app) for place in taken_of(reader, app).places)
    return list(filter(None, found))


def put_rollout(tx: Transaction, rollout: Rollout) -> None:
    ROLLOUTS.put(tx, replace(rollout, modify_index=tx.index), rollout.app, part_of(rollout.number))
    tx.touch(rollout_topic(rollout.app))


def in_phase(tx: Transaction, rollout: Rollout, phase: str) -> Rollout:
    if (rollout.phase, phase) == (STARTING, BAKING):
        rollout = replace(rollout, ready_ms=tx.now_ms)
    return replace(rollout, phase=phase, phase_index=tx.index, phase_ms=tx.now_ms)


def put_trial(tx: Transaction, old: Trial | None, new: Trial) -> None:
    """Store a trial, with the indexes from which the leader measures its times."""
    if old is None or (old.health, old.has_release) != (new.health, new.has_release):
        new = replace(new, changed_index=tx.index)
    if old is None or old.is_ready or old.has_left:
        new = replace(new, unready_index=tx.index)
    if new.health == PASSING:
        new = replace(new, is_recovering=False)
    new = replace(new, was_ready=new.was_ready or new.is_ready)
    TRIALS.put(tx, new, *new.instance.place, new.instance.app)
    tx.touch(rollout_topic(new.instance.app))
    if new.asked_index != (old.asked_index if old else 0):
        tx.touch(asked_topic(new.instance.node))


def note_rollout(tx: Transaction, rollout: Rollout, action: str, reason: str) -> None:
    """Tell the timeline of an action."""
    name, prefix = f"release {rollout.number}", folder_of(rollout.app)
    tx.events.append(Event("release", action, name, reason=reason, prefix=prefix))


def begin_rollout(tx: Transaction, rollout: Rollout) -> None:
    """Store a rollout in its first state, or in its first state after approval.

    The application has a row, and the revision is retained. An earlier rollout is replaced.
    """
    earlier = unfinished_rollout(tx, rollout.app)
    if earlier is not None and earlier.number != rollout.number:
        end_rollout(tx, earlier, State.REPLACED, f"release {rollout.number} has replaced it")
    current = replace(current_of(tx, rollout.app), rollout=rollout.number)
    if rollout.state is State.RUNNING:  # the leader then takes its first instances
        rollout = replace(rollout, began_index=tx.index, began_ms=tx.now_ms)
        rollout = in_phase(tx, rollout, STARTING)
        put_current(tx, replace(current, rollout_revision=rollout.revision))
        _put_running(tx, (*_running_apps(tx), rollout.app))
    elif rollout.state is State.WAITING:
        put_current(tx, current)
    else:
        _publish(tx, rollout)
    _put_state(tx, rollout)


def end_rollout(
    tx: Transaction, rollout: Rollout, state: State, reason: str, *, withdraws: bool = False
) -> None:
    """End an unfinished rollout. If it `withdraws` the changes, they need `-retry` from now on."""
    if rollout.state is State.RUNNING:
        _end_trials(tx, rollout)
        _put_running(tx, tuple(each for each in _running_apps(tx) if each != rollout.app))
    if state.is_published:
        _publish(tx, rollout)
    else:
        current = current_of(tx, rollout.app)
        put_current(tx, replace(current, rollout=0, rollout_revision="", is_open=False))
    _put_state(tx, replace(rollout, state=state, reason=reason, is_withdrawn=withdraws))


def _put_state(tx: Transaction, rollout: Rollout) -> None:
    put_rollout(tx, replace(rollout, state_ms=tx.now_ms))
    touch_release(tx, rollout.number)
    note_rollout(tx, rollout, rollout.state.value, rollout.reason)


def _publish(tx: Transaction, rollout: Rollout) -> None:
    """Make it the current release of its application."""
    if rollout.is_removal:
        delete_current(tx, rollout.app)
        return
    if rollout.rollback_of:
        _withdraw_since(tx, rollout.app, rollout.rollback_of)
    old = current_of(tx, rollout.app)
    if old.revision != rollout.revision:
        retain(tx, rollout.revision, {})
    new = replace(
        old, number=rollout.number, revision=rollout.revision, files_number=rollout.files_number
    )
    put_current(tx, replace(new, rollout=0, rollout_revision="", is_open=False))


def _withdraw_since(tx: Transaction, app: str, number: int) -> None:
    """A rollback withdraws the releases after its target, unless they have returned to it."""
    for each in rollouts_of(tx, app):
        is_later = (each.rollback_of or each.number) > number
        if is_later and each.state.is_published and not each.is_withdrawn:
            put_rollout(tx, replace(each, is_withdrawn=True))
            touch_release(tx, each.number)


def _end_trials(tx: Transaction, rollout: Rollout) -> None:
    """Delete the trials, and keep a summary, which counts towards the size of the release."""
    app, trials = rollout.app, trials_of(tx, rollout.app)
    RESULTS.put(tx, evidence := Evidence.of(trials), app, part_of(rollout.number))
    for each in trials:
        TRIALS.delete(tx, *each.instance.place, app)
        if each.asked_index:
            tx.touch(asked_topic(each.instance.node))
    TAKEN.delete(tx, app)
    release = get_release(tx, rollout.number)
    assert release is not None, "the release of an unfinished rollout is never removed"
    size_bytes = release.size_bytes + len(msgspec.msgpack.encode(evidence))
    put_release(tx, replace(release, size_bytes=size_bytes))


def _put_running(tx: Transaction, apps: tuple[str, ...]) -> None:
    if apps:
        RUNNING.put(tx, Running(apps), _ALL)
    else:
        RUNNING.delete(tx, _ALL)
    tx.touch(TOPIC)


def forget_rollout(tx: Transaction, rollout: Rollout) -> None:
    """Remove a finished rollout, whose release is no longer stored."""
    discard(tx, rollout.revision)
    ROLLOUTS.delete(tx, rollout.app, part_of(rollout.number))
    RESULTS.delete(tx, rollout.app, part_of(rollout.number))
    tx.touch(rollout_topic(rollout.app))
