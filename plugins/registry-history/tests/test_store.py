"""The history store: recording changes in every possible order, and queries of the past."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from registry_history.store import HistoryStore, NotInHistory, Version

from registry.hooks import Change, CursorLost, Identity, Origin

DAY_MS = 24 * 3600 * 1000


def put(index: int, key: str, value: bytes, sequence: int = 0, **more: Any) -> Change:
    """Return a write. `written` is its original index, if the state is sent again after a reset."""
    entry = {
        "Value": value,
        "Flags": more.get("flags", 0),
        "Session": "",
        "LockIndex": 0,
        "CreateIndex": 1,
        "ModifyIndex": more.get("written", index),
    }
    return change(index, "kv", key, entry, sequence, origin=more.get("origin"))


def delete(index: int, key: str, sequence: int = 0) -> Change:
    return change(index, "kv", key, None, sequence)


def change(
    index: int, kind: str, key: str = "", value: Any = None, sequence: int = 0, **more: Any
) -> Change:
    # One minute per index.
    time_ms = index * 60_000
    return Change(
        index=index, sequence=sequence, time_ms=time_ms, kind=kind, key=key, value=value, **more
    )


def whole_state(index: int, *entries: tuple[str, bytes, int]) -> list[Change]:
    """Return the changes that send a whole state: keys, values and indexes of their writes."""
    changes = [change(index, "reset")]
    for cursor, (key, value, written) in enumerate(entries, 1):
        changes.append(put(index, key, value, cursor * 2, written=written))
    return [*changes, change(index, "complete", sequence=len(entries) * 2 + 2)]


def open_store(path: Path, versions_max: int = 100, age_ms_max: int | None = None) -> HistoryStore:
    return HistoryStore(path / "history.db", versions_max=versions_max, age_ms_max=age_ms_max)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[HistoryStore]:
    """A store that has received an empty state at index 1."""
    opened = open_store(tmp_path)
    opened.apply(whole_state(1))
    yield opened
    opened.close()


def listed(store: HistoryStore, key: bytes) -> list[tuple[int, bytes | None]]:
    return [(each.index, each.value) for each in store.versions(key, limit=1000).versions]


def value_at(store: HistoryStore, key: bytes, index: int) -> bytes | None:
    version = store.at(key, index)
    return None if version is None else version.value


def test_a_version_has_time_client_and_reason(store: HistoryStore) -> None:
    origin = Origin("192.0.2.1", "because", Identity("alice"), "accessor-1")
    store.apply([put(5, "a", b"1", flags=2**64 - 1, origin=origin), delete(6, "a")])
    deleted, written = store.versions(b"a", limit=10).versions
    assert written == Version(
        key=b"a",
        index=5,
        modify_index=5,
        time_ms=300_000,
        value=b"1",
        flags=2**64 - 1,
        accessor="accessor-1",
        identity="alice",
        client="192.0.2.1",
        reason="because",
    )
    assert (deleted.index, deleted.is_deletion, deleted.time_ms) == (6, True, 360_000)


def test_repeated_changes_are_skipped(store: HistoryStore) -> None:
    changes = [
        put(5, "a", b"1", 0),
        put(5, "b", b"1", 2),
        put(6, "a", b"2"),
        delete(7, "b"),
        put(8, "b", b"3"),
    ]
    for start in range(len(changes)):
        store.apply(changes[: start + 1])
        store.apply(changes[start:])
    assert listed(store, b"a") == [(6, b"2"), (5, b"1")]
    assert listed(store, b"b") == [(8, b"3"), (7, None), (5, b"1")]


def test_a_reopened_file_has_its_versions(store: HistoryStore, tmp_path: Path) -> None:
    store.apply([put(5, "a", b"1")])
    store.close()
    again = open_store(tmp_path)
    again.apply([put(5, "a", b"1"), put(6, "a", b"2")])
    assert listed(again, b"a") == [(6, b"2"), (5, b"1")]
    again.close()


def test_a_new_file_requests_the_complete_state(tmp_path: Path) -> None:
    new = open_store(tmp_path)
    with pytest.raises(CursorLost):
        new.apply([put(5, "a", b"1")])
    assert listed(new, b"a") == []
    new.close()


def test_a_reset_starts_again_after_a_restart(tmp_path: Path) -> None:
    changes = whole_state(9, ("a", b"1", 3), ("b", b"1", 4))
    first = open_store(tmp_path)
    first.apply(changes[:2])
    with pytest.raises(NotInHistory, match="is loading the state"):
        first.at(b"a", 3)
    first.close()
    again = open_store(tmp_path)
    with pytest.raises(CursorLost):
        again.apply([put(10, "c", b"1")])
    again.apply(changes)
    assert listed(again, b"a") == [(3, b"1")]
    assert again.cursor.begun == 9
    again.close()


def test_a_failed_batch_is_rolled_back(store: HistoryStore) -> None:
    with pytest.raises(TypeError):
        store.apply([put(5, "a", b"1"), change(6, "kv", "b", value=7)])
    assert listed(store, b"a") == []
    store.apply([put(5, "a", b"1")])
    assert listed(store, b"a") == [(5, b"1")]


class TestReset:
    def test_keys_older_than_the_history_have_their_last_write(self, tmp_path: Path) -> None:
        store = open_store(tmp_path)
        store.apply(whole_state(9, ("a", b"1", 3)))
        (version,) = store.versions(b"a", limit=10).versions
        assert (version.index, version.time_ms) == (3, None)
        assert value_at(store, b"a", 3) == b"1"
        with pytest.raises(
            NotInHistory, match="index 2 is before the history, whose first index is 9"
        ):
            store.at(b"a", 2)
        with pytest.raises(NotInHistory, match="index 8 is before the history"):
            store.tree_at(b"", 8)  # another key may have been deleted before
        store.close()

    def test_missed_changes_and_deletions_have_no_time(self, store: HistoryStore) -> None:
        store.apply([put(5, key, b"1", cursor) for cursor, key in enumerate("abc")])
        store.apply(whole_state(20, ("a", b"1", 5), ("b", b"2", 15), ("d", b"1", 16)))
        assert listed(store, b"a") == [(5, b"1")]
        assert listed(store, b"b") == [(15, b"2"), (5, b"1")]
        assert listed(store, b"c") == [(20, None), (5, b"1")]
        assert listed(store, b"d") == [(16, b"1")]
        for key in (b"b", b"c", b"d"):
            assert store.versions(key, limit=1).versions[0].time_ms is None
        store.apply([put(21, "c", b"3")])
        assert listed(store, b"c")[0] == (21, b"3")

    def test_queries_inside_a_gap_raise(self, store: HistoryStore) -> None:
        store.apply([put(5, "a", b"1", 0), put(5, "b", b"1", 2)])
        store.apply(whole_state(20, ("a", b"2", 15)))
        text = "changes between the indexes 5 and 20 are unknown"
        assert value_at(store, b"a", 5) == b"1"
        with pytest.raises(NotInHistory, match=text):
            store.at(b"a", 14)
        assert value_at(store, b"a", 15) == b"2"
        with pytest.raises(NotInHistory, match=text):
            store.at(b"b", 15)
        with pytest.raises(NotInHistory, match=text):
            store.tree_at(b"", 15)
        assert set(store.tree_at(b"", 5)) == {b"a", b"b"}
        assert set(store.tree_at(b"", 20)) == {b"a"}

    def test_a_restored_snapshot_brings_old_writes_back(self, store: HistoryStore) -> None:
        store.apply([put(5, "a", b"1"), put(6, "a", b"2")])
        store.apply(whole_state(7, ("a", b"1", 5)))
        assert listed(store, b"a") == [(7, b"1"), (6, b"2"), (5, b"1")]
        store.apply(whole_state(9, ("a", b"1", 5)))
        assert listed(store, b"a") == [(7, b"1"), (6, b"2"), (5, b"1")]

    def test_a_reset_to_a_lower_index_drops_later_versions(self, store: HistoryStore) -> None:
        store.apply([put(5, "a", b"1"), put(6, "a", b"2"), delete(7, "a")])
        store.apply(whole_state(5, ("a", b"1", 5)))
        assert listed(store, b"a") == [(5, b"1")]
        store.apply([put(6, "a", b"2")])
        assert listed(store, b"a") == [(6, b"2"), (5, b"1")]
        assert value_at(store, b"a", 5) == b"1"

    def test_a_reset_to_an_empty_state_deletes_all_keys(self, store: HistoryStore) -> None:
        store.apply([put(5, "a", b"1")])
        store.apply(whole_state(8))
        assert listed(store, b"a") == [(8, None), (5, b"1")]


class TestForgetting:
    def test_versions_beyond_the_count_are_deleted(self, tmp_path: Path) -> None:
        store = open_store(tmp_path, versions_max=3)
        store.apply(whole_state(1))
        store.apply([put(index, "a", b"%d" % index) for index in range(2, 8)])
        store.apply([put(8, "b", b"1")])
        assert listed(store, b"a") == [(7, b"7"), (6, b"6"), (5, b"5")]
        text = "the versions of a before index 5 were forgotten"
        with pytest.raises(NotInHistory, match=text):
            store.at(b"a", 4)
        with pytest.raises(NotInHistory, match=text):
            store.tree_at(b"", 4)
        assert store.at(b"b", 4) is None
        assert value_at(store, b"a", 5) == b"5"
        store.close()

    def test_a_lower_count_applies_at_the_next_prune(self, store: HistoryStore) -> None:
        store.apply([put(index, "a", b"%d" % index) for index in range(2, 8)])
        store.versions_max = 1
        store.prune(0)
        assert listed(store, b"a") == [(7, b"7")]

    def test_versions_beyond_the_age_are_deleted(self, tmp_path: Path) -> None:
        """Keep versions that were valid within the time limit, and always the current ones."""
        store = open_store(tmp_path, age_ms_max=DAY_MS)
        store.apply(whole_state(1))
        store.apply([put(2, "a", b"1"), put(3, "a", b"2"), put(5, "a", b"3"), put(6, "b", b"1")])
        store.prune(DAY_MS + 4 * 60_000)
        assert listed(store, b"a") == [(5, b"3"), (3, b"2")]
        with pytest.raises(
            NotInHistory, match="index 2 is before the history, whose first index is 3"
        ):
            store.tree_at(b"", 2)
        store.prune(1000 * DAY_MS)
        assert listed(store, b"a") == [(5, b"3")]
        assert listed(store, b"b") == [(6, b"1")]
        store.close()

    def test_a_deleted_key_expires_completely(self, tmp_path: Path) -> None:
        store = open_store(tmp_path, age_ms_max=DAY_MS)
        store.apply([*whole_state(1), put(2, "a", b"1"), delete(3, "a"), put(4, "b", b"1")])
        store.prune(DAY_MS + 4 * 60_000)
        assert listed(store, b"a") == []
        assert store.at(b"a", 4) is None
        with pytest.raises(NotInHistory, match="is before the history"):
            store.at(b"a", 2)
        store.close()


class TestReading:
    def test_pages_and_ranges(self, store: HistoryStore) -> None:
        store.apply([put(index, "a", b"x" * 10) for index in range(2, 12)])
        page = store.versions(b"a", from_index=3, to_index=9, limit=4)
        assert [each.index for each in page.versions] == [9, 8, 7, 6]
        page = store.versions(b"a", from_index=3, to_index=page.next_index, limit=4)
        assert [each.index for each in page.versions] == [5, 4, 3]
        assert page.next_index is None

    def test_a_page_is_limited_in_bytes(self, store: HistoryStore) -> None:
        store.apply([put(index, "a", b"x" * 10) for index in range(2, 8)])
        page = store.versions(b"a", limit=100, bytes_max=25)
        assert [each.index for each in page.versions] == [7, 6]
        assert page.next_index == 5
        page = store.versions(b"a", limit=100, bytes_max=5)
        assert len(page.versions) == 1

    def test_an_index_after_the_history_raises(self, store: HistoryStore) -> None:
        with pytest.raises(
            NotInHistory, match="index 2 is beyond the history, whose last index is 1"
        ):
            store.at(b"a", 2)

    def test_tree(self, store: HistoryStore) -> None:
        store.apply([put(2, "app/a", b"1"), put(3, "app/b", b"1"), put(4, "apq", b"1")])
        store.apply([put(5, "app/a", b"2"), delete(6, "app/b"), put(7, "app/\udcff", b"3")])
        trees = {
            index: {key: each.value for key, each in store.tree_at(b"app/", index).items()}
            for index in (1, 3, 5, 7)
        }
        assert trees == {
            1: {},
            3: {b"app/a": b"1", b"app/b": b"1"},
            5: {b"app/a": b"2", b"app/b": b"1"},
            7: {b"app/a": b"2", b"app/\xff": b"3"},
        }
        assert len(store.tree_at(b"", 7)) == 3

    def test_difference(self, store: HistoryStore) -> None:
        store.apply([put(2, "a", b"1"), put(3, "b", b"1"), put(4, "c", b"1"), put(5, "d", b"1")])
        store.apply([put(6, "a", b"2"), delete(7, "b"), put(8, "c", b"2"), put(9, "c", b"1")])
        store.apply([put(10, "e", b"1"), put(11, "d", b"1", flags=1)])

        def differences(low: int, high: int, **more: Any) -> list[tuple[bytes, Any, Any]]:
            page = store.tree_difference(b"", low, high, **{"limit": 100, **more})
            return [
                (each.key, each.before and each.before.index, each.after and each.after.index)
                for each in page.differences
            ]

        expected = [(b"a", 2, 6), (b"b", 3, None), (b"d", 5, 11), (b"e", None, 10)]
        assert differences(5, 11) == expected
        assert differences(11, 5) == [(key, after, before) for key, before, after in expected]
        page = store.tree_difference(b"", 5, 11, limit=2)
        assert [each.key for each in page.differences] == [b"a", b"b"]
        assert page.next_key == b"d"
        assert differences(5, 11, start_key=b"d") == expected[2:]
        assert store.difference(b"c", 5, 11).differences == []
        assert len(store.difference(b"a", 5, 11).differences) == 1


def test_a_file_of_another_format_is_rejected(tmp_path: Path) -> None:
    import sqlite3

    with sqlite3.connect(tmp_path / "history.db") as database:
        database.execute("PRAGMA user_version=99")
    database.close()
    with pytest.raises(RuntimeError, match="of format 99, this plugin's is 2"):
        open_store(tmp_path)
