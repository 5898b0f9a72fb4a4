"""The rollouts in the state, and how one begins and ends.

    config-rollouts         number                      -> Rollout, while its release is stored
    config-rollout-results  number                      -> Evidence, after its end
    config-rollout-running  "all"                       -> Running, while any runs
    config-rollout-taken    application                 -> Taken, while one runs
    config-trials           node, instance, application -> Trial, likewise

An application is in at most one rollout, also by way of `_shared`. So a failure has one suspect.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.features.appconfig.rollouts.records import (
    APPROVAL,
    BAKING,
    STARTING,
    Place,
    Rollout,
    Trial,
)
from registry.features.appconfig.store.releases import (
    ABORTED,
    Release,
    get_release,
    mark_rollout,
    note_release,
    part_of,
    publish,
    put_release,
)
from registry.state.base import Refused, Transaction
from registry.state.tables import Table
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader
from registry.values.catalog import PASSING, fold

#: The rollouts that one token may run at a time, and that all may.
RUNNING_MAX, ALL_RUNNING_MAX = 64, 512
#: The trials that are shown, and kept after the end.
SHOWN_MAX: Final = 200

#: Touched when a rollout begins or ends.
TOPIC: Final = table_topic("config-rollouts")


class Running(msgspec.Struct, frozen=True):
    """One row, so that a write without any rollout pays for one lookup."""

    numbers: tuple[int, ...] = ()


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


def rollout_topic(number: int) -> Topic:
    """Touched by each change of the rollout or of a trial."""
    return ("config-rollout", str(number))


def taken_topic(app: str) -> Topic:
    return ("config-rollout-taken", app)


def asked_topic(node: str) -> Topic:
    """Touched when the `asked_index` of a trial on this node changes."""
    return ("config-trials", fold(node))


def place_hash(node: str, instance: str) -> int:
    """It does not show the ids to a token that may not read them."""
    return int.from_bytes(hashlib.sha256(fold(f"{node}\0{instance}").encode()).digest()[:8]) >> 1


def get_rollout(reader: Reader, number: int) -> Rollout | None:
    return ROLLOUTS.get(reader, part_of(number))


def running_numbers(reader: Reader) -> tuple[int, ...]:
    raw = reader.get(_RUNNING_KEY)
    return () if raw is None else RUNNING.decode(raw).numbers


def running_rollout(reader: Reader, number: int) -> Rollout | None:
    return get_rollout(reader, number) if number in running_numbers(reader) else None


def running_rollouts(reader: Reader) -> Iterator[Rollout]:
    return filter(None, (get_rollout(reader, number) for number in running_numbers(reader)))


def taken_of(reader: Reader, app: str) -> Taken:
    return TAKEN.get(reader, app) or Taken()


def trials_of(reader: Reader, rollout: Rollout) -> list[Trial]:
    """Those of a running rollout."""
    keys = ((*at, it.app) for it in rollout.targets for at in taken_of(reader, it.app).places)
    return list(filter(None, (TRIALS.get(reader, *key) for key in keys)))


def put_rollout(tx: Transaction, rollout: Rollout) -> None:
    ROLLOUTS.put(tx, replace(rollout, modify_index=tx.index), part_of(rollout.number))
    tx.touch(rollout_topic(rollout.number))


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
    tx.touch(rollout_topic(new.number))
    if new.asked_index != (old.asked_index if old else 0):
        tx.touch(asked_topic(new.instance.node))


def note_rollout(tx: Transaction, number: int, action: str, reason: str) -> None:
    if (release := get_release(tx, number)) is not None:
        note_release(tx, release, reason, action)


def begin_rollout(tx: Transaction, release: Release, rollout: Rollout) -> Refused | None:
    """Start the rollout of a stored release. The leader then takes its first instances."""
    accessor, numbers = tx.origin.accessor if tx.origin else "", running_numbers(tx)
    own = sum(each.accessor == accessor for each in running_rollouts(tx))
    if own >= RUNNING_MAX or len(numbers) >= ALL_RUNNING_MAX:
        return Refused("too many rollouts are running: wait until one has finished", "conflict")
    rollout = replace(
        rollout, number=release.number, create_index=tx.index, accessor=accessor, began_ms=tx.now_ms
    )
    put_rollout(tx, in_phase(tx, rollout, APPROVAL if rollout.unapproved else STARTING))
    _put_running(tx, (*numbers, release.number))
    for owner in release.changed:
        mark_rollout(tx, owner, release.number, release.revisions[owner])
    return None


def end_rollout(
    tx: Transaction, rollout: Rollout, state: str, reason: str, culprit: str = ""
) -> None:
    """Serve the release to all, or after an abort to none.

    An abort withdraws the changes of the `culprit`, or of all applications if that is not known.
    """
    number, trials = rollout.number, trials_of(tx, rollout)
    release = get_release(tx, number)
    assert release is not None, "the release of a running rollout is never removed"
    RESULTS.put(tx, evidence := Evidence.of(trials), part_of(number))
    for each in trials:
        TRIALS.delete(tx, *each.instance.place, each.instance.app)
        if each.asked_index:
            tx.touch(asked_topic(each.instance.node))
    for target in rollout.targets:
        TAKEN.delete(tx, target.app)
    for owner in release.changed:
        mark_rollout(tx, owner)
    _put_running(tx, tuple(each for each in running_numbers(tx) if each != number))
    tx.touch(rollout_topic(number))
    size_bytes = release.size_bytes + len(msgspec.msgpack.encode((rollout, evidence)))
    release = replace(
        release, state=state, reason=reason, modify_index=tx.index, size_bytes=size_bytes
    )
    if state == ABORTED:
        release = replace(release, failed_ms=tx.now_ms if tx.origin is None else 0)
        release = replace(release, withdrawn=(culprit,) if culprit else tuple(release.changes))
    else:
        publish(tx, release)
    put_release(tx, release)
    note_release(tx, release, reason)


def _put_running(tx: Transaction, numbers: tuple[int, ...]) -> None:
    if numbers:
        RUNNING.put(tx, Running(numbers), _ALL)
    else:
        RUNNING.delete(tx, _ALL)
    tx.touch(TOPIC)


def forget_rollout(tx: Transaction, number: int) -> None:
    """Remove the rollout of a release that is no longer stored, if it had one."""
    if get_rollout(tx, number) is not None:
        ROLLOUTS.delete(tx, part_of(number))
        RESULTS.delete(tx, part_of(number))
        tx.touch(rollout_topic(number))
