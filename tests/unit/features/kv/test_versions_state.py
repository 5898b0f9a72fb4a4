"""Versions in the replicated state: exact answers or refusals, limits, and work in pieces."""

import random
from typing import Any

import pytest

from registry.features.kv.versions import commands, storage
from registry.features.kv.versions.commands import (
    PIECE,
    PurgeVersions,
    SetVersioning,
    TidyVersions,
    next_work_ms,
)
from registry.features.kv.versions.leader import WorkTimer
from registry.features.kv.versions.queries import (
    PAGE_BYTES_MAX,
    CompareVersions,
    FindVersion,
    ListVersions,
)
from registry.features.kv.versions.storage import DAY_MS, Limits, Point, status_of
from registry.runtime.wall_clock import GRACE_S
from registry.state import kv
from registry.state.base import Command, Refused, Transaction
from registry.state.kv import KvDelete, KvDeleteTree, KvSet
from registry.state.tables import rows_under
from registry.state.txn import KvOperation, Txn
from registry.storage.keys import decode_u64
from support.agents.state import Replica, RowCounter, newest_replica
from support.invariants import assert_state

KEY = b"config/a"


def tidy(replica: Replica) -> None:
    """Do what the leader does."""
    while (due_ms := next_work_ms(replica.machine.reader)) is not None and due_ms <= replica.now_ms:
        assert replica.apply(TidyVersions()) is None


def values(replica: Replica, key: bytes = KEY) -> list[bytes | None]:
    found = replica.ask(ListVersions(key=key, limit=1000)).revisions
    return [None if each.version.is_deletion else each.value for each in found]


def rows(replica: Replica, table: bytes) -> list[tuple[bytes, bytes]]:
    return list(rows_under(replica.machine.reader, table))


def replaced_bytes(replica: Replica) -> int:
    return status_of(replica.machine.reader).replaced_bytes


def present(replica: Replica, prefix: bytes) -> dict[bytes, Any]:
    return {key: entry.value for key, entry in kv.list_entries(replica.machine.reader, prefix)}


def tree_at(replica: Replica, prefix: bytes, point: Point) -> dict[bytes, Any] | Refused:
    """The keys at a point, by their differences from now. A trimmed value is None."""
    tree = present(replica, prefix)
    page = replica.ask(CompareVersions(key=prefix, is_prefix=True, before=point))
    if isinstance(page, Refused):
        return page
    assert not page.has_more
    for each in page.differences:
        tree.pop(each.key, None)
        if each.before or each.is_unknown:
            tree[each.key] = each.before and each.before.value
    return tree


def random_command(rng: random.Random, *, has_limits: bool) -> Command:
    def key() -> bytes:
        folder = rng.choice((b"config/a/", b"config/b/", b"x/"))
        return folder + rng.choice((b"1", b"1\0", b"2", b"3"))

    def operation() -> KvOperation:
        verb = rng.choice(("set", "set", "set", "set", "delete", "delete-tree"))
        name = key()[: rng.choice((0, 7, 9, 99))] if verb == "delete-tree" else key()
        return KvOperation(verb=verb, key=name, value=b"%d" % rng.randrange(3) * 60)

    prefixes = rng.sample((b"", b"x/", b"config/", b"config/a/"), 2)
    if has_limits:
        limits = rng.choice((Limits(), Limits(3, 40_000, 3000)))
    else:
        limits = Limits()
        prefixes = [*prefixes, b"config/"]
    others = [TidyVersions(), SetVersioning(prefixes=tuple(prefixes), limits=limits)]
    writes = Txn(operations=tuple(operation() for _ in range(rng.choice((1, 1, 6)))))
    return writes if rng.random() < 0.7 else rng.choice(others)


@pytest.mark.parametrize("has_limits", [False, True])
@pytest.mark.parametrize("seed", range(6))
def test_an_answer_is_the_true_earlier_state_or_a_refusal(
    seed: int, has_limits: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commands, "PIECE", 1)
    monkeypatch.setattr(kv, "TREE_KEYS_MAX", 2)
    rng = random.Random(seed)
    replica = Replica()
    past = []
    answered = 0
    for _ in range(120):
        replica.now_ms += 1000
        result = replica.apply(random_command(rng, has_limits=has_limits))
        assert not (isinstance(result, Refused) and result.kind == "invalid")
        state = present(replica, b"")
        past.append((replica.index, replica.now_ms, state))
        for prefix in (b"config/", b"x/"):
            index, time_ms, then = rng.choice(past[-30:])
            found = tree_at(replica, prefix, rng.choice((Point(index), Point(time_ms=time_ms))))
            if isinstance(found, Refused):
                assert has_limits or prefix != b"config/"
                continue
            trimmed = {key for key in found if found[key] is None and has_limits}
            expected = {key: then[key] for key in then.keys() - trimmed if key.startswith(prefix)}
            assert {key: found[key] for key in found.keys() - trimmed} == expected
            answered += 1
    assert answered > 10
    assert_state(replica.machine.reader)

    tidy(replica)
    queued = sum(decode_u64(size) for _, size in rows(replica, storage.QUEUE))
    assert replaced_bytes(replica) == queued
    at_once = Replica()
    at_once.machine.apply(replica.log)
    assert at_once.dump() == replica.dump()

    replica.apply(SetVersioning(prefixes=()))
    tidy(replica)
    for table in ("HEADS", "VERSIONS", "VALUES", "LIVE", "QUEUE", "TREES"):
        assert rows(replica, getattr(storage, table)) == []


def test_the_keys_of_a_new_prefix_are_copied_in_pieces() -> None:
    replica = newest_replica()
    replica.apply_all([KvSet(key=b"app/%03d" % at, value=b"old") for at in range(3 * PIECE)])
    replica.apply(SetVersioning(prefixes=(b"app/", b"config/")))
    assert len(rows(replica, storage.HEADS)) == PIECE
    replica.apply(KvSet(key=b"app/150", value=b"new"))
    assert values(replica, b"app/150") == [b"new", b"old"]
    assert "still being copied" in str(tree_at(replica, b"app/", Point(replica.index)))
    tidy(replica)
    (copied,) = replica.ask(ListVersions(key=b"app/191")).revisions
    assert (copied.value, copied.version.time_ms, copied.version.author) == (b"old", 0, None)
    assert "begin at index" in str(tree_at(replica, b"app/", Point(5)))


def test_a_prefix_returns_only_after_its_old_versions_are_gone_below_level_8() -> None:
    replica = Replica()
    back = SetVersioning(prefixes=(b"config/",))
    for value in (b"1", b"2"):
        replica.apply_all([KvSet(key=b"config/%d" % at, value=value) for at in range(2 * PIECE)])
    replica.apply_all([SetVersioning(prefixes=()), KvDelete(key=b"config/99")])
    while not back.is_in_effect(replica.machine.reader):
        replica.apply(back)
    tidy(replica)
    assert (values(replica, b"config/98"), values(replica, b"config/99")) == ([b"2"], [])


def test_a_deleted_tree_costs_the_same_for_any_size_and_is_complete_at_once() -> None:
    def rows_read(count: int) -> int:
        replica = newest_replica()
        tree = {b"config/%d" % at: b"v" for at in range(count)}
        replica.apply_all([KvSet(key=key, value=value) for key, value in tree.items()])
        counter = RowCounter(replica.machine.reader)
        before = Point(replica.index)
        tx = Transaction(counter, replica.index + 1, replica.now_ms)
        KvDeleteTree(prefix=b"config/").apply(tx)
        commands.after_command.run(tx)

        replica.apply(KvDeleteTree(prefix=b"config/"))
        assert rows(replica, storage.TREES)
        for _ in ("while it is pending", "afterwards"):
            assert tree_at(replica, b"config/", before) == tree
            assert values(replica, b"config/99") == [None, b"v"]
            tidy(replica)
        assert rows(replica, storage.TREES) == rows(replica, storage.LIVE) == []
        return counter.rows

    assert rows_read(600) == rows_read(900)


def test_the_number_of_versions_is_limited() -> None:
    replica = newest_replica()
    replica.apply(SetVersioning(limits=Limits(versions_max=3)))
    before = replica.index
    replica.apply_all([KvSet(key=KEY, value=b"%d" % at) for at in range(5)])
    assert values(replica) == [b"4", b"3", b"2"]
    assert replica.ask(FindVersion(key=KEY, at=Point(before))) is None
    assert "trimmed" in replica.ask(FindVersion(key=KEY, at=Point(before + 1))).reason


def test_old_versions_and_deleted_keys_expire_but_current_ones_stay() -> None:
    replica = newest_replica()
    replica.apply_all([KvSet(key=b"config/gone"), KvSet(key=KEY, value=b"1")])
    both = Point(replica.index)
    replica.now_ms += 80 * DAY_MS
    replica.apply_all([KvSet(key=KEY, value=b"2"), KvDelete(key=b"config/gone")])
    assert next_work_ms(replica.machine.reader) == replica.now_ms + 90 * DAY_MS
    replica.now_ms += 90 * DAY_MS
    tidy(replica)
    assert (values(replica), values(replica, b"config/gone")) == ([b"2"], [])
    assert next_work_ms(replica.machine.reader) is None
    assert "begin at index" in str(tree_at(replica, b"config/", both))


def test_the_leader_doubts_a_clock_by_which_versions_are_long_overdue() -> None:
    replica = newest_replica()
    timer = WorkTimer()
    replica.apply_all([KvSet(key=KEY, value=b"1"), KvSet(key=KEY, value=b"2")])

    def wait_s(day: int, monotonic_s: float) -> float | None:
        return timer.wait_s(replica.machine.reader, replica.now_ms + day * DAY_MS, monotonic_s)

    assert [wait_s(98, 0), wait_s(98, 5)] == [GRACE_S, GRACE_S - 5]
    assert wait_s(90, 6) == 0  # on time
    assert [wait_s(98, GRACE_S), wait_s(99, 2 * GRACE_S)] == [GRACE_S, 0]  # it was right
    assert wait_s(10, 2 * GRACE_S)
    replica.apply(SetVersioning(limits=Limits(age_ms_max=DAY_MS)))
    assert wait_s(10, 2 * GRACE_S) == 0


def test_the_size_is_limited_without_the_leader() -> None:
    replica = newest_replica()
    replica.apply(SetVersioning(limits=Limits(bytes_max=5000)))
    for at in range(30):
        replica.apply(KvSet(key=b"config/%d" % (at % 3), value=b"%d" % at * 500))
        assert replaced_bytes(replica) <= 5000
    assert values(replica, b"config/2") == [b"29" * 500, b"26" * 500, b"23" * 500]


def test_pages_end_at_their_size_and_inside_an_index() -> None:
    replica = newest_replica()
    keys = [b"config/%d" % at for at in range(3)]
    large = bytes(PAGE_BYTES_MAX // 2 - 100)
    replica.apply(Txn(operations=tuple(KvOperation(verb="set", key=k, value=large) for k in keys)))
    first = replica.ask(ListVersions(key=b"config/", is_prefix=True))
    index, start = first.following
    rest = replica.ask(
        ListVersions(key=b"config/", is_prefix=True, until=Point(index), start=start)
    )
    assert [each.key for each in first.revisions + rest.revisions] == keys
    assert rest.following is None


def test_a_purge_goes_in_pieces_and_keeps_the_current_values() -> None:
    replica = newest_replica()
    for value in (b"leaked", b"new"):
        replica.apply_all([KvSet(key=b"config/%d" % at, value=value) for at in range(PIECE + 1)])
    first = replica.apply(PurgeVersions(key=b"config/", is_prefix=True))
    assert b"leaked" in replica.dump()
    last = replica.apply(PurgeVersions(key=b"config/", is_prefix=True, start=first.next_key))
    assert (first.count, last.count, last.next_key) == (PIECE, 1, None)
    assert b"leaked" not in replica.dump()
    assert values(replica, b"config/0") == [b"new", b""]


def test_no_limit_drops_the_current_version() -> None:
    replica = newest_replica()
    replica.apply(SetVersioning(limits=Limits(versions_max=0)))
    replica.apply_all([KvSet(key=KEY, value=b"1"), KvSet(key=KEY, value=b"2")])
    assert replica.apply(PurgeVersions(key=KEY)).count == 0
    assert values(replica) == [b"2"]


def test_beyond_the_size_the_oldest_versions_go_first_whatever_their_key() -> None:
    replica = newest_replica()
    replica.apply(SetVersioning(limits=Limits(bytes_max=5000)))
    replica.apply_all([KvSet(key=KEY, value=b"1"), KvSet(key=KEY, value=b"2")])
    large = [KvSet(key=b"config/large", value=bytes([at]) * 1000) for at in range(8)]
    replica.apply_all(large[:4])
    assert values(replica) == [b"2", b"1"]
    replica.apply_all(large[4:])
    assert values(replica) == [b"2"]
