"""The private keys of plugins in the replicated state."""

import pytest

from registry.state.base import Refused
from registry.state.key_listings import KvList
from registry.state.plugin_store import (
    BYTES_MAX,
    KEYS_MAX,
    StoreEntry,
    StoreGet,
    StoreList,
    StoreWrite,
)
from support.agents.state import Replica


def put(key: str, value: bytes | None = b"1", plugin: str = "p", **more: int) -> StoreWrite:
    return StoreWrite(plugin=plugin, key=key, value=value, **more)


@pytest.mark.parametrize(
    ("prefix", "keys"),
    [("", ["a", "a\0b", "ab", "b"]), ("a", ["a", "a\0b", "ab"]), ("a\0", ["a\0b"]), ("c", [])],
)
def test_a_listing_has_only_the_keys_of_its_plugin(prefix: str, keys: list[str]) -> None:
    replica = Replica()
    replica.apply_all([*map(put, ("b", "ab", "a", "a\0b")), put("a2", plugin="pa")])
    assert [each.key for each in replica.ask(StoreList(plugin="p", prefix=prefix))] == keys
    assert replica.ask(KvList()) == []


def test_compare_and_set() -> None:
    replica = Replica()
    writes = [put("a", b"", index=0), put("a", index=0), put("a", b"2", index=1)]
    assert replica.apply_all([*writes, put("a", None, index=1)]) == [True, False, True, False]
    assert replica.ask(StoreGet(plugin="p", key="a")) == StoreEntry("a", b"2", 3)
    assert replica.apply(put("a", None, index=3)) is True
    assert StoreGet(plugin="p", key="a").run(replica.machine.reader) == (5, None)


@pytest.mark.parametrize(
    "filling",
    [[put(f"{at}") for at in range(KEYS_MAX)], [put("0", bytes(BYTES_MAX - 1))]],
    ids=["keys", "bytes"],
)
def test_a_full_store_refuses_until_a_key_is_deleted(filling: list[StoreWrite]) -> None:
    replica = Replica()
    assert set(replica.apply_all(filling)) == {True}
    refused = replica.apply(put("more"))
    assert isinstance(refused, Refused)
    assert refused.kind == "too-large"
    writes = [put("more", plugin="other"), put("0", None), put("more")]
    assert replica.apply_all(writes) == [True, True, True]


def test_a_snapshot_has_the_keys() -> None:
    first = Replica()
    second = Replica()
    first.apply(put("a"))
    second.restore(first.dump())
    assert second.ask(StoreList(plugin="p")) == [StoreEntry("a", b"1", 1)]
