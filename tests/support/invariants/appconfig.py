"""What must hold for the tables of the config server."""

import math
from collections import Counter

from registry.api_objects.rollouts import State
from registry.features.appconfig.rollout import storage
from registry.features.appconfig.rollout.records import (
    BAKING,
    CONFIRMING,
    RETURNING,
    STARTING,
    Rollout,
)
from registry.features.appconfig.rollout.storage import ACTIVITIES, CANARIES, RESULTS, ROLLOUTS
from registry.features.appconfig.tables import commits, exemption, reports, repositories
from registry.features.appconfig.tables.objects import OBJECTS, USES, Uses, parts_of
from registry.features.appconfig.tables.releases import RELEASES, part_of
from registry.features.appconfig.tables.repositories import REPOSITORIES
from registry.features.appconfig.tables.served_releases import SERVED_RELEASES
from registry.state.catalog.records import SERVICES, fold
from registry.state.level import state_level
from registry.state.tables import rows_under
from registry.storage.keys import encode_part
from registry.storage.store import Reader
from support.invariants.tables import assert_index, assert_keyed, assert_keys, assert_owned


def of_releases(reader: Reader) -> None:
    releases = assert_keyed(reader, RELEASES, lambda it: (part_of(it.number),))
    rollouts = assert_keyed(reader, ROLLOUTS, lambda it: (it.app, part_of(it.number)))
    listed = {(app, part) for (part,), each in releases.items() for app in each.applications}
    unmatched = rollouts.keys() ^ listed
    assert not unmatched, f"a release has one rollout for each application: {unmatched}"
    assert_owned(reader, RESULTS, rollouts)


def of_rollouts(reader: Reader) -> None:
    for rollout in ROLLOUTS.scan(reader):
        broken = [text for text, holds in _rollout_invariants(rollout).items() if not holds]
        assert not broken, f"a rollout {broken[0]}: {rollout}"


def _rollout_invariants(rollout: Rollout) -> dict[str, object]:
    """The invariants in the docstring of `Rollout`, in its order."""
    state, began_index = rollout.state, rollout.began_index
    has_ended = not state.is_unfinished
    is_running = state is State.RUNNING and not rollout.is_queued
    if is_running:
        phases = {RETURNING} if rollout.switches else {STARTING, BAKING, CONFIRMING, RETURNING}
    elif has_ended:
        phases = {"", BAKING if state is State.UNTRIED else RETURNING}
    else:
        phases = {""}
    indexes = began_index, rollout.phase_index, rollout.open_index
    numbers = rollout.first_number, rollout.number, rollout.carried_by or math.inf
    return {
        "has a phase that fits its state": rollout.phase in phases,
        "is queued only while unfinished, and with one edit": (
            not rollout.is_queued or (not has_ended and len(rollout.edits) == 1)
        ),
        "has begun if it runs, and not before": has_ended or bool(began_index) == is_running,
        "begins before its phase": not rollout.phase or rollout.phase_index >= max(began_index, 1),
        "opens after it begins, and then lists who is down": (
            0 < began_index <= rollout.open_index if rollout.is_open else not rollout.down
        ),
        "has no index above its last change": max(indexes) <= rollout.modify_index,
        "is withdrawn, returns or is carried on only after its end": (
            has_ended or not (rollout.is_withdrawn or rollout.returns_to or rollout.carried_by)
        ),
        "lies between the releases that it links": numbers[0] < numbers[1] < numbers[2],
        "is aborted by a rejection": (
            not rollout.rejected_by or (state is State.ABORTED and rollout.is_withdrawn)
        ),
    }


def of_applications(reader: Reader) -> None:
    """A read of a configuration needs some facts of the rollouts, so `ServedRelease` has a copy."""
    for (app,), current in assert_keyed(reader, SERVED_RELEASES, lambda it: (it.app,)).items():
        own = storage.rollouts_of(reader, app)
        assert sorted(current.queue) == [it.number for it in own if it.is_queued], f"queue of {app}"
        pending = [it for it in own if it.state.is_unfinished and not it.is_queued]
        found = [(it.number, it.revision if it.state is State.RUNNING else "") for it in pending]
        copied = current.rollout, current.rollout_revision
        assert [copied] == (found or [(0, "")]), f"{app} names its one unfinished rollout"
        assert current.is_open == any(it.is_open for it in pending), f"{app} opens with its rollout"


def of_activities(reader: Reader) -> None:
    activities = assert_keyed(reader, ACTIVITIES, lambda it: (it.app,))
    canaries = assert_keyed(reader, CANARIES, lambda it: (*it.instance.place, it.instance.app))
    listed = {(*place, each.app) for each in activities.values() for place in each.places}
    assert canaries.keys() == listed, f"an activity lists its canaries: {canaries.keys() ^ listed}"
    for (app,), activity in activities.items():
        rollout = storage.attended_rollout(reader, app)
        assert rollout, f"an activity has its rollout: {app}"
        assert rollout.phase, f"an activity ends with the last phase of its rollout: {app}"
        is_switching = bool(rollout.switches) and rollout.state.is_unfinished
        assert activity.is_switching == is_switching, f"{app} switches with its rollout"


def of_objects(reader: Reader) -> None:
    """Exactly the objects in use are stored, each with the number of its uses."""
    uses = Counter(each.tree for each in RELEASES.scan(reader) if not each.is_purged)
    uses.update(each.tree for each in REPOSITORIES.scan(reader))
    uses.update(each.revision for each in ROLLOUTS.scan(reader))
    uses.update(each.revision for each in SERVED_RELEASES.scan(reader))
    for activity in ACTIVITIES.scan(reader):
        uses.update(each.revision for each in (*activity.pins, activity.fallback) if each)
    del uses[""]
    stored = [each for each in uses if OBJECTS.get(reader, each)]
    uses.update(part for each in stored for part in parts_of(reader, each))
    assert_keys(reader, OBJECTS.prefix, map(encode_part, uses))
    assert_index(reader, USES, (((each,), Uses(count)) for each, count in uses.items()))


def of_commits(reader: Reader) -> None:
    assert_keyed(reader, commits.COMMITS, lambda each: (each.repository, part_of(each.sequence)))


def of_exemption(reader: Reader) -> None:
    reached = {
        exemption.EXEMPTION.key(key)
        for level, key in exemption._KEYS.items()
        if level <= state_level(reader)
    }
    rows = {
        exemption.EXEMPTION.key() + key for key, _ in rows_under(reader, exemption.EXEMPTION.key())
    }
    assert rows <= reached, "only a level that the state has reached ends an exemption"


def of_reports(reader: Reader) -> None:
    instances = {(fold(each.node), fold(each.id)): each for each in SERVICES.scan(reader)}
    assert_owned(reader, reports.REPORTERS, instances)
    listed = []
    for place, instance in instances.items():
        for app in (reports.REPORTERS.get(reader, *place) or reports.Reporter()).applications:
            report = reports.REPORTS.get(reader, app, *place)
            assert report, f"a reporter lists only its reports: {app} {place}"
            assert report.service == instance.name, f"a report has its service: {report}"
            listed.append((app, *place))
    assert_owned(reader, reports.REPORTS, listed)


def of_repositories(reader: Reader) -> None:
    assert_keyed(reader, repositories.REPOSITORIES, lambda each: (each.name,))
    for each in assert_keyed(reader, repositories.CLAIMS, lambda each: (each.claim,)).values():
        claims = repositories.get_repository(reader, each.repository).claims
        assert each.claim in claims, f"a repository holds only names that it claims: {each}"
