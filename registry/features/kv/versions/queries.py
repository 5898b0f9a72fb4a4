"""Reads of versions, filtered by the reader's permissions. None of them blocks."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import Final, Generic, TypeVar

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.kv.versions.recording import NOT_YET
from registry.features.kv.versions.storage import (
    PRESENT,
    STATUS,
    UNKNOWN,
    Histories,
    KeyHistory,
    Point,
    Unknown,
    Version,
    Versioning,
)
from registry.state.acl.declarations import needs, unfiltered
from registry.state.authors import shown_author
from registry.state.backup.restore import APPLIED
from registry.state.base import Query, Refused
from registry.state.indexes import last_indexes
from registry.storage.keys import decode_u64
from registry.storage.store import Reader
from registry.values.quote import quote
from registry.values.times import time_text

T = TypeVar("T")

#: The most items of one page, whatever limit another agent sends.
LIMIT_MAX: Final = 1000
#: The keys and values of a page, unless its only item is larger. They fit into one transaction.
PAGE_BYTES_MAX: Final = 896 << 10


class Revision(msgspec.Struct, frozen=True):
    """A version with its key and value. `value` is empty if it is erased."""

    key: bytes
    version: Version
    value: bytes
    is_erased: bool
    size: int  # of the stored value


class VersionPage(msgspec.Struct, frozen=True):
    revisions: list[Revision]  # newest first, then by key
    #: The index and key of the first version of the next page.
    following: tuple[int, bytes] | None
    is_kept: bool  # whether a change of the key, or of any key with the prefix, leaves a version


class Difference(msgspec.Struct, frozen=True):
    """A key at two points; None where it did not exist. `is_unknown`: a version was trimmed."""

    key: bytes
    before: Revision | None
    after: Revision | None
    is_unknown: bool


class DifferencePage(msgspec.Struct, frozen=True):
    differences: list[Difference]
    next_key: bytes | None
    index: int  # of the state that was read


class GetVersioning(Query, tag="versions-settings", frozen=True, kw_only=True):
    authorize = needs("operator", "read")
    visible = unfiltered

    def run(self, reader: Reader) -> tuple[int, Versioning | Refused]:
        status = STATUS.get(reader, "all")
        return 0, status.summary(reader) if status else NOT_YET


class _KeysQuery(Query, frozen=True, kw_only=True):
    """A read of one key, or of the readable keys with a prefix."""

    key: bytes
    is_prefix: bool = False

    visible = unfiltered

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if not self.is_prefix:
            permissions.validate("key", self.key, "read")

    def listed_prefixes(self) -> list[bytes]:
        return [self.key] if self.is_prefix else []

    def may_hide(self, permissions: Permissions) -> bool:
        return self.is_prefix and permissions.hides_some("key", self.key)

    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        # Otherwise the header would tell whether a guessed prefix has had keys.
        return self.may_hide(permissions)

    def _readable(
        self, permissions: Permissions, histories: Histories, start: bytes = b""
    ) -> Iterator[KeyHistory]:
        if not self.is_prefix:
            return filter(None, [histories.of(self.key)])
        found = histories.below(self.key, start)
        return (each for each in found if permissions.allows("key", each.key, "read"))

    def _known(self, reader: Reader, histories: Histories, point: Point) -> Point | Refused:
        """The resolved point, if the versions tell which of the keys existed then."""
        if (status := histories.status) is None:
            return NOT_YET
        if not status.covers(self.key):
            remedy = "keep them from now on with `registry kv versioning -add=PREFIX`"
            return Refused(f"no versions are kept of {quote(self.key)}: {remedy}", "bad-request")
        if isinstance(resolved := _resolved(reader, point), Refused):
            return resolved
        history = None if self.is_prefix else histories.of(self.key)
        if history is not None and history.index_at(resolved) is not None:
            return resolved
        if (since := status.complete_since(reader, self.key)) is None:
            text = f"the keys of {quote(self.key)} are still being copied: retry soon"
            return Refused(text, "conflict")
        if not resolved.includes(since):
            start = f"index {since.index} ({time_text(since.time_ms)})"
            text = f"the versions of {quote(self.key)} begin at {start}: choose a later point"
            return Refused(text, "bad-request")
        return resolved


class ListVersions(_KeysQuery, tag="versions-list", frozen=True, kw_only=True):
    """The newest versions from `since` to `until`. Those at the index of `until` begin at the key
    `start`."""

    since: Point | None = None
    until: Point = PRESENT
    start: bytes = b""
    limit: int = 50

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, VersionPage | Refused]:
        histories, limit = Histories(reader), min(max(self.limit, 1), LIMIT_MAX)
        if (status := histories.status) is None:
            return 0, NOT_YET
        since, until = self.since and _resolved(reader, self.since), _resolved(reader, self.until)
        if isinstance(since, Refused):
            return 0, since
        if isinstance(until, Refused):
            return 0, until
        fitting = (
            (-moment.index, each.key, each)
            for each in self._readable(permissions, histories)
            for moment in each.moments
            if until.includes(moment) and not (since and since.is_after(moment))
            if moment.index != until.index or each.key >= self.start
        )
        page, following = _Page[Revision](limit), None
        for negated, key, history in heapq.nsmallest(limit + 1, fitting, key=lambda row: row[:2]):
            found = _revision(permissions, history, -negated)
            if isinstance(found, Revision) and not page.add(found, len(key) + found.size):
                following = -negated, key
                break
        return 0, VersionPage(page.items, following, status.covers(self.key))


class FindVersion(_KeysQuery, tag="versions-find", frozen=True, kw_only=True):
    """The version of a key that was current at a point; None if the key did not exist."""

    at: Point

    def run_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Revision | Refused | None]:
        permissions.validate("key", self.key, "read")  # also if another agent sets `is_prefix`
        histories = Histories(reader)
        if isinstance(point := self._known(reader, histories, self.at), Refused):
            return 0, point
        history = histories.of(self.key)
        found = _existing(permissions, history, history.index_at(point)) if history else None
        if found is UNKNOWN:
            text = f"that version of {quote(self.key)} is trimmed: choose a later point"
            return 0, Refused(text, "bad-request")
        return 0, found


class CompareVersions(_KeysQuery, tag="versions-compare", frozen=True, kw_only=True):
    """The keys from `start` on whose value or flags differ at two points, in key order.

    Erased values differ unless they are the same version.
    """

    before: Point
    after: Point = PRESENT
    start: bytes = b""
    limit: int = 50

    def run_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, DifferencePage | Refused]:
        histories = Histories(reader)
        if isinstance(before := self._known(reader, histories, self.before), Refused):
            return 0, before
        if isinstance(after := self._known(reader, histories, self.after), Refused):
            return 0, after
        page, next_key = _Page[Difference](min(max(self.limit, 1), LIMIT_MAX)), None
        for history in self._readable(permissions, histories, self.start):
            if (found := _difference(permissions, history, before, after)) is None:
                continue
            size = len(found.key) + sum(each.size for each in (found.before, found.after) if each)
            if not page.add(found, size):
                next_key = found.key
                break
        return 0, DifferencePage(page.items, next_key, _last_index(reader))


class _Page(Generic[T]):
    """Collects items up to a number, and up to `PAGE_BYTES_MAX`."""

    def __init__(self, limit: int) -> None:
        self.items: list[T] = []
        self._limit, self._size = limit, 0

    def add(self, item: T, size: int) -> bool:
        """Returns False if the item belongs to the next page."""
        self._size += size
        if len(self.items) == self._limit or (self.items and self._size > PAGE_BYTES_MAX):
            return False
        self.items.append(item)
        return True


def _last_index(reader: Reader) -> int:
    return decode_u64(reader.get(APPLIED) or b"") + last_indexes(reader).offset


def _resolved(reader: Reader, point: Point) -> Point | Refused:
    """The point, if it is a time or an index that the state has reached."""
    if point.release is not None:
        return Refused("a release has no keys: use `registry release diff`", "bad-request")
    if point.index is not None and point.index > (last := _last_index(reader)):
        return Refused(f"index {point.index} is not reached yet: the last is {last}", "bad-request")
    return point


def _difference(
    permissions: Permissions, history: KeyHistory, before: Point, after: Point
) -> Difference | None:
    indexes = history.index_at(before), history.index_at(after)
    if indexes[0] == indexes[1] is not UNKNOWN:
        return None
    old, new = sides = [_existing(permissions, history, index) for index in indexes]
    if UNKNOWN not in sides and _is_same(old, new):
        return None
    old, new = (None if each is UNKNOWN else each for each in sides)
    return Difference(history.key, old, new, UNKNOWN in sides)


def _is_same(old: Revision | Unknown | None, new: Revision | Unknown | None) -> bool:
    if not (isinstance(old, Revision) and isinstance(new, Revision)):
        return old is new
    if old.is_erased or new.is_erased:
        return False
    return (old.value, old.version.flags) == (new.value, new.version.flags)


def _existing(
    permissions: Permissions, history: KeyHistory, index: int | Unknown | None
) -> Revision | Unknown | None:
    """Like `_revision` for a result of `index_at`, but None for a deletion."""
    if not isinstance(index, int):
        return index
    found = _revision(permissions, history, index)
    return None if isinstance(found, Revision) and found.version.is_deletion else found


def _revision(permissions: Permissions, history: KeyHistory, index: int) -> Revision | Unknown:
    if (version := history.version(index)) is None:
        return UNKNOWN
    version = replace(version, author=shown_author(permissions, version.author))
    value = history.value(version)
    is_erased = value is None and not version.is_deletion
    return Revision(history.key, version, value or b"", is_erased, len(value or b""))
