"""Reads of versions, filtered by the reader's permissions. None of them blocks."""

import heapq
from collections.abc import Iterator
from typing import Annotated, Final, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.kv.versions.restore_keys import KEYS_MAX
from registry.features.kv.versions.storage import (
    PRESENT,
    UNKNOWN,
    Histories,
    KeyHistory,
    Point,
    Unknown,
    Version,
)
from registry.state.acl.declarations import unfiltered
from registry.state.authors import shown_author
from registry.state.base import Query, Refused
from registry.state.indexes import state_index
from registry.storage.store import Reader
from registry.values.fields.levels import Advisory
from registry.values.text.quote import quote
from registry.values.text.times import time_text

#: The maximum page size. The server enforces it even if an agent asks for more.
LIMIT_MAX: Final = 1000
#: The size limit for the keys and values of a page, chosen so that they fit into one transaction. A
#: single larger item gets a page of its own.
PAGE_BYTES_MAX: Final = 896 << 10


class Revision(msgspec.Struct, frozen=True):
    """A version with its key and value. `value` is empty if it is erased."""

    key: bytes
    version: Version
    value: bytes
    is_erased: bool
    size: int  # the size of the stored value
    #: Whether the value only counts as erased, because the token may not read it.
    is_hidden: Annotated[bool, Advisory] = False


class VersionPage(msgspec.Struct, frozen=True):
    revisions: list[Revision]  # newest first, then by key
    #: The index and key of the first version of the next page.
    following: tuple[int, bytes] | None
    is_kept: bool  # whether versioning is on for the key, or for the whole prefix


class Difference(msgspec.Struct, frozen=True):
    """A key that has changed since a point in time.

    `is_unknown` means that its version from that time has been dropped.
    """

    key: bytes
    before: Revision | None  # None if the key did not exist then
    current_index: int  # 0 if the key does not exist now
    is_unknown: bool


class DifferencePage(msgspec.Struct, frozen=True):
    differences: list[Difference]
    has_more: bool  # whether more keys differ than fit into one transaction


class _KeysQuery[T = object](Query[T], frozen=True, kw_only=True):
    """A read of one key, or of the readable keys with a prefix."""

    key: bytes
    is_prefix: bool = False

    visible = unfiltered

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if not self.is_prefix:
            permissions.validate("key", self.key, "read")

    @override
    def listed_prefixes(self) -> list[bytes]:
        return [self.key] if self.is_prefix else []

    @override
    def may_hide(self, permissions: Permissions) -> bool:
        return self.is_prefix and permissions.hides_some("key", self.key)

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        # Ignore what the query found. Otherwise the "filtered" header would reveal whether a
        # guessed prefix ever had keys.
        return self.may_hide(permissions)

    def _readable(self, permissions: Permissions, histories: Histories) -> Iterator[KeyHistory]:
        if not self.is_prefix:
            return filter(None, [histories.of(self.key)])
        found = histories.below(self.key)
        return (each for each in found if permissions.allows("key", each.key, "read"))

    def _refusal(
        self, reader: Reader, histories: Histories, point: Point, *, needs_present: bool
    ) -> Refused | None:
        """Return a refusal if the recorded history does not cover `point`, else None."""
        history = None if self.is_prefix else histories.of(self.key)
        was_recorded = history is not None and history.was_recorded(point)
        if not histories.status.covers(self.key) and (needs_present or not was_recorded):
            remedy = "add its prefix to the servers' setting kv_versions.prefixes"
            return Refused(f"no versions are kept of {quote(self.key)}: {remedy}", "bad-request")
        if refused := _future_refusal(reader, point):
            return refused
        if was_recorded:
            return None
        if (since := histories.status.complete_since(self.key)) is None:
            text = f"the keys of {quote(self.key)} are still being copied: retry soon"
            return Refused(text, "conflict")
        if not point.includes(since):
            start = f"index {since.index} ({time_text(since.time_ms)})"
            text = f"the versions of {quote(self.key)} begin at {start}: choose a later point"
            return Refused(text, "bad-request")
        return None


class ListVersions(
    _KeysQuery[VersionPage | Refused], tag="versions-list", frozen=True, kw_only=True
):
    """Lists the newest versions from `since` to `until`.

    `start` is for paging: among the versions at the index `until`, keys before it are skipped.
    """

    since: Point | None = None
    until: Point = PRESENT
    start: bytes = b""
    limit: int = 50

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, VersionPage | Refused]:
        histories = Histories(reader)
        limit = min(max(self.limit, 1), LIMIT_MAX)
        since = self.since
        until = self.until
        if refused := _future_refusal(reader, since or PRESENT) or _future_refusal(reader, until):
            return 0, refused
        fitting = (
            (-moment.index, each.key, each)
            for each in self._readable(permissions, histories)
            for moment in each.moments
            if until.includes(moment) and not (since and since.is_after(moment))
            if moment.index != until.index or each.key >= self.start
        )
        page = _Page[Revision](limit)
        following = None
        for negated, key, history in heapq.nsmallest(limit + 1, fitting, key=lambda row: row[:2]):
            found = _revision(permissions, history, -negated)
            if isinstance(found, Revision) and not page.add(found, len(key) + found.size):
                following = -negated, key
                break
        return 0, VersionPage(page.items, following, histories.status.covers(self.key))


class FindVersion(
    _KeysQuery[Revision | Refused | None], tag="versions-find", frozen=True, kw_only=True
):
    """The version of a key that was current at a point; None if the key did not exist."""

    at: Point

    @override
    def run_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Revision | Refused | None]:
        # `authorize` skips this check if `is_prefix` is set, which a rogue agent could do.
        permissions.validate("key", self.key, "read")
        histories = Histories(reader)
        if refused := self._refusal(reader, histories, self.at, needs_present=False):
            return 0, refused
        history = histories.of(self.key)
        found = _existing(permissions, history, history.index_at(self.at)) if history else None
        if found is UNKNOWN:
            text = f"that version of {quote(self.key)} is trimmed: choose a later point"
            return 0, Refused(text, "bad-request")
        return 0, found


class CompareVersions(
    _KeysQuery[DifferencePage | Refused], tag="versions-compare", frozen=True, kw_only=True
):
    """Lists the keys whose value or flags have changed since `before`, to plan a rollback.

    The list is in key order. An erased value differs from every other version.
    """

    before: Point

    @override
    def run_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, DifferencePage | Refused]:
        histories = Histories(reader)
        if refused := self._refusal(reader, histories, self.before, needs_present=True):
            return 0, refused
        page = _Page[Difference](KEYS_MAX)
        for history in self._readable(permissions, histories):
            if (found := _difference(permissions, history, self.before)) is None:
                continue
            if not page.add(found, len(found.key) + (found.before.size if found.before else 0)):
                return 0, DifferencePage(page.items, has_more=True)
        return 0, DifferencePage(page.items, has_more=False)


class _Page[T]:
    def __init__(self, limit: int) -> None:
        self.items: list[T] = []
        self._limit = limit
        self._size = 0

    def add(self, item: T, size: int) -> bool:
        """Add an item of `size` bytes, or return False if the page is full."""
        self._size += size
        if len(self.items) == self._limit or (self.items and self._size > PAGE_BYTES_MAX):
            return False
        self.items.append(item)
        return True


def _future_refusal(reader: Reader, point: Point) -> Refused | None:
    last = state_index(reader)
    if point.index is not None and point.index > last:
        return Refused(f"index {point.index} is not reached yet: the last is {last}", "bad-request")
    return None


def _difference(permissions: Permissions, history: KeyHistory, before: Point) -> Difference | None:
    indexes = history.index_at(before), history.index_at(PRESENT)
    if indexes[0] == indexes[1]:
        return None
    old, new = sides = [_existing(permissions, history, index) for index in indexes]
    if UNKNOWN not in sides and _is_same(old, new):
        return None
    current_index = new.version.index if isinstance(new, Revision) else 0
    return Difference(history.key, None if old is UNKNOWN else old, current_index, UNKNOWN in sides)


def _is_same(old: Revision | Unknown | None, new: Revision | Unknown | None) -> bool:
    if not (isinstance(old, Revision) and isinstance(new, Revision)):
        return old is new
    if old.is_erased or new.is_erased:
        return False
    return (old.value, old.version.flags) == (new.value, new.version.flags)


def _existing(
    permissions: Permissions, history: KeyHistory, index: int | Unknown | None
) -> Revision | Unknown | None:
    """Load the version that `index_at` has found. Return None if the key did not exist then.

    A gap that lasts while its prefix is versioned means that too: a key would have got a version.
    """
    if not isinstance(index, int):
        return index
    found = _revision(permissions, history, index)
    return None if found is UNKNOWN or found.version.is_deletion else found


def _revision(permissions: Permissions, history: KeyHistory, index: int) -> Revision | Unknown:
    if (version := history.version(index)) is None:
        return UNKNOWN
    version = replace(version, author=shown_author(permissions, version.author))
    value = history.value(version)
    is_erased = value is None and not version.is_deletion
    # An earlier value may be a password that was deleted to take it from the readers.
    is_earlier = value is not None and index != history.moments[-1].index
    if is_earlier and not permissions.allows("key", history.key, "write"):
        return Revision(history.key, version, b"", is_erased=True, size=0, is_hidden=True)
    return Revision(history.key, version, value or b"", is_erased, len(value or b""))
