"""A prefix that leaves `kv_versions.prefixes` stops recording, and keeps its versions."""

import random

import pytest

from registry.features.kv.versions import storage
from registry.features.kv.versions.commands import (
    PurgeVersions,
    SetVersioning,
    TidyVersions,
    next_work_ms,
)
from registry.features.kv.versions.queries import CompareVersions, FindVersion, ListVersions
from registry.features.kv.versions.storage import DAY_MS, Limits, Point
from registry.state import kv
from registry.state.base import Refused
from registry.state.kv import KvDelete, KvDeleteTree, KvSet
from registry.state.level import RaiseLevel
from registry.state.tables import rows_under
from support.agents.state import Replica, newest_replica
from support.invariants import assert_state

KEY = b"config/a"


def tidy(replica):
    while (due_ms := next_work_ms(replica.machine.reader)) is not None and due_ms <= replica.now_ms:
        assert replica.apply(TidyVersions()) is None
    assert_state(replica.machine.reader)


def record_only(replica, *prefixes):
    replica.apply(SetVersioning(prefixes=prefixes))
    tidy(replica)


def values(replica):
    return [each.value for each in replica.ask(ListVersions(key=KEY)).revisions]


def stopped(replica):
    replica.apply_all([KvSet(key=KEY, value=b"1"), KvSet(key=KEY, value=b"2")])
    record_only(replica, b"features/")
    return replica


def assert_nothing_is_left(replica):
    for table in "HEADS", "VERSIONS", "VALUES", "LIVE", "QUEUE":
        assert not list(rows_under(replica.machine.reader, getattr(storage, table))), table


def test_the_versions_stay_until_they_expire():
    replica = stopped(newest_replica())
    first = replica.ask(ListVersions(key=KEY)).revisions[-1].version.index
    replica.apply(KvSet(key=KEY, value=b"3"))
    replica.now_ms += 89 * DAY_MS
    tidy(replica)
    assert values(replica) == [b"2", b"1"]
    assert replica.ask(FindVersion(key=KEY, at=Point(first))).value == b"1"
    assert "no versions are kept" in str(replica.ask(FindVersion(key=KEY, at=Point())))
    replica.now_ms += 2 * DAY_MS
    tidy(replica)
    assert_nothing_is_left(replica)


def test_a_purge_erases_the_last_recorded_value_too():
    replica = stopped(newest_replica())
    assert replica.apply(PurgeVersions(key=b"config/", is_prefix=True)).count == 2
    assert not list(rows_under(replica.machine.reader, storage.VALUES))
    record_only(replica, b"config/")
    assert values(replica) == [b"2", b""]


def test_an_unchanged_key_goes_on_as_if_it_had_been_recorded():
    replica = stopped(newest_replica())
    meanwhile = Point(replica.index)
    record_only(replica, b"config/")
    replica.now_ms += 100 * DAY_MS
    assert replica.ask(FindVersion(key=KEY, at=meanwhile)).value == b"2"
    tidy(replica)
    assert values(replica) == [b"2"]


@pytest.mark.parametrize("change", [KvSet(key=KEY, value=b"3"), KvDelete(key=KEY)])
def test_a_key_can_be_rolled_back_across_the_gap(change):
    replica = stopped(newest_replica())
    before = Point(replica.ask(ListVersions(key=KEY)).revisions[0].version.index)
    replica.apply(KvSet(key=KEY, value=b"unrecorded"))
    meanwhile = Point(replica.index)
    replica.apply(change)
    record_only(replica, b"config/")
    assert isinstance(replica.ask(FindVersion(key=KEY, at=meanwhile)), Refused)
    (difference,) = replica.ask(CompareVersions(key=KEY, before=before)).differences
    assert (difference.before.value, difference.is_unknown) == (b"2", False)
    entry = kv.get_entry(replica.machine.reader, KEY)
    assert difference.current_index == (entry.modify_index if entry else 0)


def test_the_versions_are_dropped_below_level_8():
    replica = Replica()
    replica.apply(RaiseLevel(to=7))
    assert_nothing_is_left(stopped(replica))


@pytest.mark.parametrize("seed", range(8))
def test_a_read_is_true_or_refused_while_prefixes_come_and_go(seed, monkeypatch):
    monkeypatch.setattr("registry.features.kv.versions.commands.PIECE", 1)
    rng = random.Random(seed)
    replica = newest_replica()
    keys = [b"config/a/1", b"config/a/2", b"config/b", b"x"]
    limits = Limits(*rng.choice([(100, DAY_MS), (3, 30_000), (1, 30_000)]))
    past = []
    answered = 0
    for turn in range(200):
        replica.now_ms += 1000
        prefixes = tuple(rng.sample([b"", b"x", b"config/", b"config/a/", b"y", b"z"], 2))
        commands = [KvSet(key=rng.choice(keys), value=b"%d" % turn), TidyVersions()] * 3
        commands += KvDelete(key=rng.choice(keys)), KvDeleteTree(prefix=rng.choice(keys)[:7])
        commands += [SetVersioning(prefixes=prefixes, limits=limits)] * 2
        assert replica.apply(rng.choice(commands)) in (None, True)
        past.append((replica.index, dict(kv.list_entries(replica.machine.reader, b""))))
        for key in keys:
            index, entries = rng.choice(past[-20:])
            answer = replica.ask(FindVersion(key=key, at=Point(index)))
            if not isinstance(answer, Refused):
                assert (answer and answer.value) == (entries[key].value if key in entries else None)
                answered += 1
    assert answered > 20
    tidy(replica)
    record_only(replica)
    replica.now_ms += 91 * DAY_MS
    tidy(replica)
    assert_nothing_is_left(replica)
