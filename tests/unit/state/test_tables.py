"""Typed tables: records with keys of several ordered parts."""

from itertools import product

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.state.catalog.records import NODES
from registry.state.overlay import Overlay
from registry.state.tables import Table, prefixes_of
from registry.storage.keys import encode_parts
from registry.storage.memory import MemoryStore


class Pet(msgspec.Struct, frozen=True):
    name: str
    age: int = 0


@pytest.fixture
def state() -> Overlay:
    return Overlay(MemoryStore())


def test_a_record_is_found_under_its_parts(state: Overlay) -> None:
    table = Table("pets", Pet)
    table.put(state, Pet("rex", 3), "ann", "dog")
    assert table.get(state, "ann", "dog") == Pet("rex", 3)
    assert table.get(state, "ann") is None
    table.delete(state, "ann", "dog")
    assert table.get(state, "ann", "dog") is None


def test_a_scan_compares_whole_parts_and_returns_key_order(state: Overlay) -> None:
    table = Table("pets", Pet)
    for owner, kind in [("bob", "cat"), ("ann", "dog"), ("ann", "cat"), ("anna", "ant")]:
        table.put(state, Pet(f"{owner}'s {kind}"), owner, kind)
    assert [pet.name for pet in table.scan(state, "ann")] == ["ann's cat", "ann's dog"]
    assert [pet.name for pet in table.scan(state)][-2:] == ["anna's ant", "bob's cat"]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        pytest.param(("a", "bc"), ("ab", "c"), id="cut elsewhere"),
        pytest.param(("a\x00", "b"), ("a", "\x00b"), id="zero bytes"),
        pytest.param(("", "a"), ("a", ""), id="empty parts"),
    ],
)
def test_no_two_keys_collide(
    state: Overlay, first: tuple[str, str], second: tuple[str, str]
) -> None:
    table = Table("pets", Pet)
    table.put(state, Pet("one"), *first)
    table.put(state, Pet("two"), *second)
    assert table.get(state, *first) == Pet("one")
    assert table.get(state, *second) == Pet("two")


def test_tables_do_not_see_each_other(state: Overlay) -> None:
    Table("pets", Pet).put(state, Pet("rex"), "a")
    assert list(Table("pet", Pet).scan(state)) == []
    assert list(Table("pets2", Pet).scan(state)) == []


_TEXT = st.text(alphabet="\0\1ab", max_size=5)


@given(st.sets(_TEXT, max_size=12), _TEXT)
def test_finds_the_longest_prefix(names: set[str], text: str) -> None:
    state = Overlay(MemoryStore())
    table = Table("pets", Pet)
    raw = b"raw"
    for name in names:
        table.put(state, Pet(name), name)
        state.put(raw + name.encode(), name.encode())
    expected = sorted(filter(text.startswith, names), key=len, reverse=True)
    found = table.longest_prefix_of(state, text)
    assert (found and found.name) == next(iter(expected), None)
    assert [each.decode() for each in prefixes_of(state, raw, text.encode())] == expected


def test_a_key_is_the_encoding_of_its_parts() -> None:
    for count in range(4):
        for parts in product(("", "a", "é", "\0", "a\0\0b"), repeat=count):
            assert NODES.key(*parts) == NODES.prefix + encode_parts(*parts)
