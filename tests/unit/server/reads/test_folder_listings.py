"""Listings that skip entries give the same answers as those that read all of them."""

import random
from typing import Any
from unittest.mock import patch

import pytest

from registry.acl.filtered_results import FilteringPermissions
from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.acl.rules import AclRule
from registry.acl.usage import RecordingPermissions
from registry.server import long_reads
from registry.server.long_reads import FirstSlice, TakesLong
from registry.server.reads.folder_listings import FolderListings
from registry.state import key_listings, kv, kv_expiry, recent_changes
from registry.state.base import Command
from registry.state.key_listings import KvKeys
from registry.state.kv import KvDelete, KvDeleteTree, KvPurge, KvSet
from support.agents.state import Replica

SOME_PERMISSIONS = Permissions([AclRule("key", "a/b/c", True, "deny")], "allow")
TEAM = Permissions([AclRule("key", "a/", True, "read"), AclRule("key", "b", True, "deny")])


async def long_listing(replica: Replica, query: KvKeys, permissions: Permissions) -> Any:
    with (
        patch.object(FirstSlice, "scan", side_effect=TakesLong),
        patch.object(long_reads, "FIRST_SLICE_S", 1000.0),
    ):
        listings = FolderListings(replica.machine)
        assert listings.covers(query, permissions)
        return await listings.find(query, permissions)


def any_change(rng: random.Random) -> Command:
    key = "/".join(rng.choices("abc", k=rng.choice((2, 3, 3, 3)))).encode()
    write = KvSet(key=key, flags=rng.randrange(2))
    tree = key[: rng.randrange(5)]
    changes = [write, KvDelete(key=key), KvDeleteTree(prefix=tree), KvPurge()]
    return rng.choices(changes, (20, 5, 1, 3))[0]


@pytest.mark.parametrize("separator", [b"/", b""])
@pytest.mark.parametrize("remembered", [2, 100])
async def test_answers_equal_those_of_the_store(
    remembered: int, separator: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recent_changes, "KEY_ROWS_MAX", remembered)
    monkeypatch.setattr(kv, "TREE_KEYS_MAX", 3)
    monkeypatch.setattr(key_listings, "_SKIP_AFTER", 1)
    rng = random.Random(1)
    replica = Replica()
    query = KvKeys(prefix=b"a/", separator=separator)
    for step in range(150):
        replica.now_ms += kv_expiry.TOMBSTONE_TTL_MS // 2
        replica.apply_all([any_change(rng) for _ in range(rng.randint(1, 5))])
        permissions = rng.choice((ALL_PERMISSIONS, SOME_PERMISSIONS))
        skipping = FilteringPermissions(permissions)
        reading = FilteringPermissions(permissions)
        expected = query.run_as(reading, replica.machine.reader)
        assert await long_listing(replica, query, skipping) == expected, step
        assert skipping.has_hidden == reading.has_hidden, step


async def test_few_keys_of_each_folder_are_read() -> None:
    replica = Replica()
    query = KvKeys(prefix=b"a/", separator=b"/")
    replica.apply_all([KvSet(key=b"a/%d/%d" % (n % 2, n)) for n in range(200)])
    with patch.object(KvKeys, "_cut", autospec=True, side_effect=KvKeys._cut) as cut:
        found = await long_listing(replica, query, ALL_PERMISSIONS)
    assert found == (replica.index, [b"a/0/", b"a/1/"])
    assert cut.call_count == 2 * key_listings._SKIP_AFTER


@pytest.mark.parametrize(
    ("permissions", "checks", "names"),
    [
        pytest.param(TEAM, 0, [b"a/a", b"a/b/c"], id="all readable"),
        pytest.param(SOME_PERMISSIONS, 2, [b"a/a"], id="one hidden"),
        pytest.param(RecordingPermissions(TEAM, [].append), 2, [b"a/a", b"a/b/c"], id="recorded"),
    ],
)
async def test_names_are_checked_only_if_needed_and_no_entry_is_decoded(
    permissions: Permissions, checks: int, names: list[bytes]
) -> None:
    replica = Replica()
    replica.apply_all([KvSet(key=key) for key in (b"b", b"a/b/c", b"a/a")])
    with (
        patch.object(key_listings, "_decode_entry_index", side_effect=AssertionError),
        patch.object(FilteringPermissions, "allows", side_effect=permissions.allows) as allows,
    ):
        found = await long_listing(replica, KvKeys(prefix=b"a/"), FilteringPermissions(permissions))
    assert found == (replica.index, names)
    assert allows.call_count == checks


async def test_a_short_listing_decodes_no_entry_after_a_recent_change() -> None:
    replica = Replica()
    replica.apply_all([KvSet(key=b"a/%d" % n) for n in range(100)])
    replica.apply_all([KvSet(key=b"a/new")])
    query = KvKeys(prefix=b"a/")
    expected = query.run(replica.machine.reader)
    with (
        patch.object(key_listings, "_decode_entry_index", side_effect=AssertionError),
        patch.object(long_reads, "FIRST_SLICE_S", 1000.0),
    ):
        assert await FolderListings(replica.machine).find(query, ALL_PERMISSIONS) == expected
