"""The table of change times: precise for recent changes, and always small."""

import random
from bisect import bisect_right
from itertools import pairwise

import msgspec
import pytest

from registry.features.console.state.times import GAP_MS, THINNED_EVERY, ChangeTimes
from registry.raft.messages import Entry, EntryKind
from registry.state.base import Refused
from registry.state.kv import KvSet
from registry.state.machine import SCHEMA
from support.agents.state import START_MS, Replica

MINUTE = 60_000
DAY = 24 * 60 * MINUTE


def test_the_error_of_a_time_is_limited_and_the_table_is_small() -> None:
    replica = Replica()
    made = dict[int, int]()
    rng = random.Random(7)
    for step in (2 * DAY, MINUTE, 1000):  # rarely at first, then often
        for _ in range(3000):
            replica.now_ms += rng.randrange(2 * step)
            replica.apply(KvSet(key=b"a", value=b"%d" % replica.index))
            made[replica.index] = replica.now_ms
    rows = replica.ask(ChangeTimes())
    assert all(one[0] < other[0] for one, other in pairwise(rows))
    assert len(rows) < 1500
    for index, ms in made.items():
        recorded = rows[bisect_right(rows, (index, 1 << 60)) - 1][1]
        age = replica.now_ms - ms
        assert 0 <= ms - recorded <= GAP_MS + age / 50, (index, age)


def test_times_are_recorded_after_a_clock_was_set_back() -> None:
    replica = Replica()
    replica.apply(KvSet(key=b"first"))
    replica.now_ms += 100 * DAY
    replica.apply(KvSet(key=b"a"))
    replica.now_ms -= 100 * DAY
    replica.apply(KvSet(key=b"b"))
    assert [ms - START_MS for _, ms in replica.ask(ChangeTimes())] == [0, 100 * DAY, 0]


def test_a_backup_contains_the_times() -> None:
    replica = Replica()
    other = Replica()
    replica.now_ms += DAY
    replica.apply(KvSet(key=b"a"))
    before = replica.ask(ChangeTimes())
    other.now_ms += 2 * DAY
    other.restore(replica.dump())
    other.apply(KvSet(key=b"b"))
    after = other.ask(ChangeTimes())
    assert after[:-1] == before
    assert after[-1][1] == other.now_ms


def test_the_times_do_not_depend_on_the_batches() -> None:
    commands = [KvSet(key=b"%d" % number) for number in range(3 * THINNED_EVERY)]
    one = Replica()
    all_at_once = Replica()
    for command in commands:
        one.now_ms += MINUTE
        one.apply(command)
    all_at_once.machine.apply(one.log)
    assert one.checksum() == all_at_once.checksum()


def test_the_last_time_is_read_again_after_a_snapshot() -> None:
    leader = Replica()
    follower = Replica()
    leader.apply(KvSet(key=b"a"))
    follower.machine.apply(leader.log)
    leader.now_ms += MINUTE
    leader.apply(KvSet(key=b"b"))
    follower.machine.restore([leader.dump()])
    leader.apply(KvSet(key=b"c"))
    follower.machine.apply(leader.log)
    assert follower.checksum() == leader.checksum()


def test_the_time_of_a_command_that_was_undone_is_forgotten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = Replica()
    with monkeypatch.context() as patch:
        patch.setattr(SCHEMA, "general_listeners", (*SCHEMA.general_listeners, lambda tx: 1 / 0))
        assert isinstance(replica.apply(KvSet(key=b"a")), Refused)
    replica.apply(KvSet(key=b"a"))
    assert replica.ask(ChangeTimes()) == [(replica.index, START_MS)]


def test_an_entry_with_a_time_before_1970_does_not_stop_the_server() -> None:
    replica = Replica()
    data = msgspec.msgpack.encode(KvSet(key=b"a", now_ms=-1))
    assert replica.machine.apply([Entry(1, 1, EntryKind.COMMAND, data)]) == [True]


def test_a_restore_replaces_the_last_recorded_time() -> None:
    old = Replica()
    replica = Replica()
    replica.now_ms += DAY
    replica.apply(KvSet(key=b"a"))
    replica.restore(old.dump())
    replica.apply(KvSet(key=b"b"))
    assert replica.ask(ChangeTimes())[-1][1] == replica.now_ms
