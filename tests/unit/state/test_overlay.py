"""The overlay behaves like a sorted dictionary on top of the store, and can be rolled back."""

from typing import NamedTuple, Never

from hypothesis import example, given
from hypothesis import strategies as st

from registry.state.overlay import Overlay
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch


class Until(NamedTuple):
    """Used as the value of a change: deletes all keys up to `stop`."""

    stop: bytes


Change = tuple[bytes, bytes | Until | None]

KEYS = st.binary(max_size=3)
PAIRS = st.dictionaries(KEYS, st.binary(max_size=2), max_size=12)
# A change: the key, and its new value or None for a deletion.
VALUES = st.none() | st.binary(max_size=2) | KEYS.map(Until)
CHANGES = st.lists(st.tuples(KEYS, VALUES), max_size=40)
BOUNDS = st.tuples(KEYS, st.none() | KEYS, st.booleans(), st.none() | st.integers(0, 5))


def store_of(pairs: dict[bytes, bytes]) -> MemoryStore:
    store = MemoryStore()
    batch = Batch()
    for key, value in pairs.items():
        batch.put(key, value)
    store.write(batch)
    return store


def change(
    overlay: Overlay, model: dict[bytes, bytes], key: bytes, value: bytes | Until | None
) -> None:
    if isinstance(value, Until):
        overlay.delete_range(key, value.stop)
        for deleted in [each for each in model if key <= each < value.stop]:
            del model[deleted]
    elif value is None:
        overlay.delete(key)
        model.pop(key, None)
    else:
        overlay.put(key, value)
        model[key] = value


def scan_model(
    model: dict[bytes, bytes], start: bytes, stop: bytes | None, reverse: bool, limit: int | None
) -> list[tuple[bytes, bytes]]:
    found = sorted(
        (key, value)
        for key, value in model.items()
        if start <= key and (stop is None or key < stop)
    )
    if reverse:
        found.reverse()
    return found if limit is None else found[:limit]


@example({b"a": b"1"}, [(b"c", Until(b"d"))], [(b"", b"b", False, None)])  # a range behind the scan
@given(PAIRS, CHANGES, st.lists(BOUNDS, min_size=1, max_size=4))
def test_reads_and_the_batch_have_the_changes_over_the_store(
    pairs: dict[bytes, bytes],
    changes: list[Change],
    bounds: list[tuple[bytes, bytes | None, bool, int | None]],
) -> None:
    store = store_of(pairs)
    model = dict(pairs)
    overlay = Overlay(store)
    for number, (key, value) in enumerate(changes):
        change(overlay, model, key, value)
        start, stop, reverse, limit = bounds[number % len(bounds)]
        if number % 3 == 0:  # some scans sort the new keys early, others late
            found = list(overlay.scan(start, stop, reverse=reverse, limit=limit))
            assert found == scan_model(model, start, stop, reverse, limit)
    for start, stop, reverse, limit in bounds:
        found = list(overlay.scan(start, stop, reverse=reverse, limit=limit))
        assert found == scan_model(model, start, stop, reverse, limit)
    for key in {key for key, _ in changes} | set(pairs):
        assert overlay.get(key) == model.get(key)
    store.write(overlay.batch())
    assert list(store.scan(b"")) == sorted(model.items())


@given(PAIRS, CHANGES, CHANGES, st.booleans())
def test_a_rollback_restores_the_earlier_changes(
    pairs: dict[bytes, bytes],
    before: list[Change],
    undone: list[Change],
    scanned: bool,
) -> None:
    overlay = Overlay(store_of(pairs))
    expected = Overlay(store_of(pairs))
    for key, value in before:
        change(overlay, {}, key, value)
        change(expected, {}, key, value)
    overlay.clear_undo_log()
    for key, value in undone:
        change(overlay, {}, key, value)
    if scanned:
        list(overlay.scan(b""))
    overlay.rollback()
    assert list(overlay.scan(b"")) == list(expected.scan(b""))
    assert overlay.batch().operations == expected.batch().operations


def test_a_scan_does_not_see_later_changes() -> None:
    overlay = Overlay(store_of({b"a": b"1", b"b": b"2"}))
    overlay.put(b"c", b"3")
    found = []
    for key, _ in overlay.scan(b""):
        overlay.delete(key)
        overlay.put(key + b"+", b"new")
        found.append(key)
    assert found == [b"a", b"b", b"c"]


def test_changes_before_clear_undo_log_are_not_rolled_back() -> None:
    overlay = Overlay(MemoryStore())
    overlay.put(b"a", b"1")
    overlay.clear_undo_log()
    overlay.put(b"a", b"2")
    overlay.rollback()
    assert overlay.get(b"a") == b"1"


def test_deleting_a_range_does_not_read_the_store() -> None:
    class Untouched(MemoryStore):
        def scan(self, *_: object, **__: object) -> Never:
            raise AssertionError("the store must not be scanned")

    overlay = Overlay(Untouched())
    overlay.put(b"t/1", b"")
    overlay.delete_range(b"t/", b"t0")
    overlay.put(b"t/2", b"new")
    assert overlay.batch().operations == [
        (Batch.DELETE_RANGE, b"t/", b"t0"),
        (Batch.DELETE, b"t/1", b""),
        (Batch.PUT, b"t/2", b"new"),
    ]


def test_many_changes_and_scans_are_fast() -> None:
    """A batch writes 20,000 keys, then 2,000 commands each write a key and scan.

    If each write inserted into a sorted list, or each scan sorted it, this would take minutes.
    """
    overlay = Overlay(MemoryStore())
    for number in range(20_000):
        overlay.put(b"%08d" % (number * 7919 % 20_000), b"")
    for number in range(2_000):
        overlay.put(b"x%08d" % number, b"")
        assert next(overlay.scan(b"x", limit=1)) == (b"x00000000", b"")
