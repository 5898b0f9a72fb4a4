"""The rollouts in the state.

    config-rollouts          application, number         -> Rollout, while its release is stored
    config-rollout-results   application, number         -> Evidence, after it has run
    config-rollout-activity  application                 -> Activity, while a rollout has a phase
    config-trials            node, instance, application -> Canary, likewise

An application has at most one unfinished rollout, `ServedRelease.rollout`, apart from its queue.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Annotated, Final, cast

import msgspec
from msgspec.structs import replace

from registry.api_objects import level_3
from registry.api_objects.rollouts import State
from registry.enums import EventAction
from registry.features.appconfig.rollout.canary_selection import grouped
from registry.features.appconfig.rollout.records import (
    BAKING,
    STARTING,
    Canary,
    Phase,
    Place,
    Rollout,
)
from registry.features.appconfig.rollout.transitions import log_if_illegal
from registry.features.appconfig.tables.objects import discard, retain
from registry.features.appconfig.tables.permissions import folder_of
from registry.features.appconfig.tables.releases import part_of
from registry.features.appconfig.tables.served_releases import (
    SERVED_RELEASES,
    ServedRelease,
    served_release_of,
)
from registry.state.base import Event, Transaction
from registry.state.level import state_level
from registry.state.tables import Table
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import fold
from registry.values.fields.levels import Since

#: The most instances of a rollout that the API lists, and that are stored after it ends.
SHOWN_MAX: Final = 200

#: Touched when an application's `Activity` row is created or deleted.
TOPIC: Final = table_topic("config-rollouts")


class Pin(msgspec.Struct, frozen=True):
    """A group of instances that are served a release other than the current release."""

    number: int
    revision: str  # the id of that release's revision, which is kept while the pin exists
    #: Sorted hashes that identify the instances. Each has two, so that it can be looked up with or
    #: without its node: `place_hash(node, id)` and `place_hash("", id)`.
    hashes: tuple[int, ...]


class Activity(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Which instances of an application are in a rollout, and which release each is served.

    The row exists only while the leader drives or monitors a rollout of the application.
    """

    app: str
    # The number of the rollout that the leader drives. If it is being rolled back, a later rollout
    # waits until that is done.
    number: int = 0
    began_index: int = 0
    places: tuple[Place, ...] = ()  # (node, id) of each instance that has a `Canary`
    pins: tuple[Pin, ...] = ()
    modify_index: int = 0  # the index at which the pins last changed
    #: While a release without canaries is monitored: the previous `ServedRelease` row, to restore
    #: if instances fail. Its revision is kept until then.
    fallback: ServedRelease | None = None
    #: Whether the rollout has `switches`. Pins then count even if it is open.
    is_switching: Annotated[bool, Since(2)] = False


class Evidence(msgspec.Struct, frozen=True):
    taken: int = 0
    ready: int = 0
    #: Up to `SHOWN_MAX` instances, those with problems first.
    canaries: tuple[Canary, ...] = msgspec.field(default=(), name="trials")

    @classmethod
    def of(cls, canaries: Iterable[Canary], number: int) -> Evidence:
        own = (each for each in canaries if each.number == number)
        ranked = sorted(own, key=lambda it: (not (it.error or it.is_critical), it.runs_release))
        taken = sum(not it.has_left for it in ranked)
        ready = sum(it.is_ready for it in ranked)
        return cls(taken, ready, tuple(ranked[:SHOWN_MAX]))


ROLLOUTS: Final = Table("config-rollouts", Rollout)
RESULTS: Final = Table("config-rollout-results", Evidence)
ACTIVITIES: Final = Table("config-rollout-activity", Activity)
CANARIES: Final = Table("config-trials", Canary)

_CANARIES_STOP: Final = prefix_stop(CANARIES.prefix)


def rollout_topic(app: str) -> Topic:
    """Touched by each change of a rollout of the application, or of a canary."""
    return ("config-rollout", app)


def pins_topic(app: str) -> Topic:
    return ("config-rollout-pins", app)


def asked_topic(node: str) -> Topic:
    """Return the topic that is touched when a node's requests to confirm checks change."""
    return ("config-trials", fold(node))


def place_hash(node: str, instance: str) -> int:
    """Hash an instance's node and id, for answers to tokens that may not read these names."""
    return int.from_bytes(hashlib.sha256(fold(f"{node}\0{instance}").encode()).digest()[:8]) >> 1


def get_rollout(reader: Reader, app: str, number: int) -> Rollout | None:
    return ROLLOUTS.get(reader, app, part_of(number)) if app.isascii() else None


def rollouts_of(reader: Reader, app: str) -> list[Rollout]:
    """The stored rollouts of an application, the oldest first."""
    return list(ROLLOUTS.scan(reader, app)) if app.isascii() else []


def newest_rollouts(reader: Reader, app: str) -> Iterator[Rollout]:
    """Yield the stored rollouts of an application, the newest first."""
    if app.isascii():
        start = ROLLOUTS.key(app)
        for _, raw in reader.scan(start, prefix_stop(start), reverse=True):
            yield ROLLOUTS.decode(raw)


def last_rollout(reader: Reader, app: str) -> Rollout | None:
    """The newest rollout, except for those that only record the newest files."""
    rows = newest_rollouts(reader, app)
    return next((each for each in rows if each.why.cause != "already-served"), None)


def unfinished_rollout(reader: Reader, app: str) -> Rollout | None:
    """The rollout that waits for approval or runs."""
    current = SERVED_RELEASES.get(reader, app) if app.isascii() else None
    return get_rollout(reader, app, current.rollout) if current and current.rollout else None


def carrier_of(reader: Reader, rollout: Rollout) -> Rollout:
    """Return the rollout that decides the fate of this rollout's change: itself, or a later one."""
    while rollout.carried_by and (later := get_rollout(reader, rollout.app, rollout.carried_by)):
        rollout = later
    return rollout


def running_rollouts(reader: Reader) -> Iterator[Rollout]:
    found = (unfinished_rollout(reader, each.app) for each in ACTIVITIES.scan(reader))
    return (each for each in found if each and each.state is State.RUNNING)


def activity_of(reader: Reader, app: str) -> Activity:
    return (ACTIVITIES.get(reader, app) if app.isascii() else None) or Activity(app=app)


def attended_rollout(reader: Reader, app: str) -> Rollout | None:
    """Return the rollout that is running, being watched, or being rolled back."""
    number = activity_of(reader, app).number
    return get_rollout(reader, app, number) if number else None


def has_any_canary(reader: Reader) -> bool:
    return next(reader.scan(CANARIES.prefix, _CANARIES_STOP, limit=1), None) is not None


def canaries_of(reader: Reader, app: str) -> list[Canary]:
    found = (CANARIES.get(reader, *place, app) for place in activity_of(reader, app).places)
    return list(filter(None, found))


def _storable(reader: Reader, rollout: Rollout) -> Rollout:
    """Return the rollout in the form that the state's feature level allows."""
    if not rollout.cause or state_level(reader) >= level_3.FIELDS_LEVEL:
        return rollout
    return replace(rollout, cause="", reason=level_3.text_of(rollout.why, rollout.app))


def put_rollout(tx: Transaction, rollout: Rollout) -> None:
    rollout = _storable(tx, rollout)
    log_if_illegal(get_rollout(tx, rollout.app, rollout.number), rollout)
    ROLLOUTS.put(tx, replace(rollout, modify_index=tx.index), rollout.app, part_of(rollout.number))
    tx.touch(rollout_topic(rollout.app))


def in_phase(tx: Transaction, rollout: Rollout, phase: Phase) -> Rollout:
    if (rollout.phase, phase) == (STARTING, BAKING):
        rollout = replace(rollout, ready_ms=tx.now_ms)
    return replace(rollout, phase=phase, phase_index=tx.index, phase_ms=tx.now_ms)


def put_canary(tx: Transaction, old: Canary | None, new: Canary) -> None:
    CANARIES.put(tx, new, *new.instance.place, new.instance.app)
    tx.touch(rollout_topic(new.instance.app))
    if new.asked_index != (old.asked_index if old else 0):
        tx.touch(asked_topic(new.instance.node))


def put_canaries(
    tx: Transaction,
    activity: Activity,
    canaries: Sequence[Canary],
    served: int,
    revisions: Mapping[int, str] | None = None,
) -> None:
    """Store an activity and replace its canaries. Of two canaries for one instance, the later wins.

    `served` is the release for instances without a canary. Call this before `put_current` discards
    a revision, because instances may have to be pinned to that revision. `revisions` has the ids of
    further or changed revisions for pins, by release.
    """
    app = activity.app
    by_place = {each.instance.place: each for each in canaries}
    before = {each.instance.place: each for each in canaries_of(tx, app)}
    for place, each in by_place.items():
        if each != (old := before.pop(place, None)):
            put_canary(tx, old, each)
    for place, each in before.items():
        CANARIES.delete(tx, *place, app)
        if each.asked_index:
            tx.touch(asked_topic(each.instance.node))
    pinned = (it for it in by_place.values() if it.instance.follows and it.number != served)
    activity = _with_pins(tx, activity, grouped(pinned, lambda each: each.number), revisions or {})
    if ACTIVITIES.get(tx, app) is None:
        activity = replace(activity, began_index=tx.index)
        tx.touch(TOPIC)
    ACTIVITIES.put(tx, replace(activity, places=tuple(by_place)), app)


def _with_pins(
    tx: Transaction, activity: Activity, pinned: dict[int, list[Canary]], given: Mapping[int, str]
) -> Activity:
    current = served_release_of(tx, activity.app)
    revisions = {current.number: current.revision, current.rollout: current.rollout_revision}
    revisions |= {each.number: each.revision for each in activity.pins}
    revisions.update(given)
    pins = tuple(Pin(it, revisions[it], _hashes(own)) for it, own in sorted(pinned.items()))
    if pins == activity.pins:
        return activity
    for each in pins:
        retain(tx, each.revision, {})
    for each in activity.pins:
        discard(tx, each.revision)
    tx.touch(pins_topic(activity.app))
    return replace(activity, pins=pins, modify_index=tx.index)


def _hashes(canaries: Iterable[Canary]) -> tuple[int, ...]:
    instances = (each.instance for each in canaries)
    return tuple(sorted({place_hash(node, it.id) for it in instances for node in (it.node, "")}))


def note_rollout(tx: Transaction, rollout: Rollout, action: EventAction, reason: str) -> None:
    name = f"release {rollout.number}"
    prefix = folder_of(rollout.app)
    tx.events.append(Event("release", action, name, reason=reason, prefix=prefix))


def note_state(tx: Transaction, rollout: Rollout) -> None:
    """Tell the timeline of a rollout's new state. The entry's action is "STATE:CAUSE"."""
    if state_level(tx) < level_3.FIELDS_LEVEL:
        note_rollout(tx, rollout, rollout.state.value, _storable(tx, rollout).reason)
        return
    why = rollout.why
    note_rollout(tx, rollout, cast("EventAction", f"{rollout.state}:{why.cause}"), why.detail)


def forget_rollout(tx: Transaction, rollout: Rollout) -> int:
    """Remove a finished rollout, whose release is no longer stored. Return the bytes freed."""
    freed_bytes = discard(tx, rollout.revision)
    freed_bytes += len(tx.get(RESULTS.key(rollout.app, part_of(rollout.number))) or b"")
    ROLLOUTS.delete(tx, rollout.app, part_of(rollout.number))
    RESULTS.delete(tx, rollout.app, part_of(rollout.number))
    tx.touch(rollout_topic(rollout.app))
    return freed_bytes
