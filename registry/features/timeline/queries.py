"""Reads of the timeline and of the histories of checks, filtered by the reader's permissions."""

import heapq
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import lru_cache, partial
from itertools import islice, takewhile
from typing import ClassVar, Final, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.enums import Resource
from registry.features.timeline.storage import TOPIC, Entry, Position, kind_topic, runs
from registry.state.acl.declarations import any_token, rows_where, unfiltered
from registry.state.authors import shown_author
from registry.state.base import Listing, Query, max_index
from registry.state.catalog.history import HOUR_MS, history_of
from registry.state.catalog.permissions import may_read_check
from registry.state.catalog.records import (
    CHECKS,
    CHECKS_BY_STATE,
    INSTANCES,
    checks_of_instance,
    checks_of_node,
    fold,
    get_check,
    instances_of,
    node_level_checks,
)
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL, RESTART_REASON, Check, is_restart_id
from registry.values.health.capacity import CheckPast
from registry.values.leases import leased_service

FIRST: Final[Position] = (0, 0)
LAST: Final[Position] = ((1 << 63) - 1, (1 << 32) - 1)

#: The maximum page size. The server enforces it even if an agent asks for more.
LIMIT_MAX: Final = 1000

#: For how many nodes a read remembers since when they have the service.
_CACHED_NODES_MAX: Final = 64

#: The key of such an entry is the folder of an application, `config/NAME/`.
_RELEASE_KINDS: Final = ("release", "commit")
KEY_KINDS: Final = ("key", "lock", *_RELEASE_KINDS)
#: Entries of these kinds may be about a whole zone, instead of a node or service.
STEERING_KINDS: Final = ("drain", "weight")
#: If an entry of these kinds is about a node, it is also shown for each service on that node.
_HEALTH_KINDS: Final = ("check", "member", "maintenance", *STEERING_KINDS)


class TimelinePage(msgspec.Struct, frozen=True):
    entries: list[Entry]  # oldest first
    has_more: bool


class ReadTimeline(Query[TimelinePage], tag="timeline-read", frozen=True, kw_only=True):
    """Returns a `TimelinePage`: the `limit` entries after `after`, or else the newest entries.

    With `prefix` and also `service` or `node`, an entry has to match either the prefix, or the
    service and node. The releases of an application match the service of the same name.

    The index is that of the last entry. When repeated writes of keys are merged into one entry, a
    blocking read wakes at most once a second.
    """

    limit: int = 100
    after: Position | None = None
    before: Position = LAST
    since_ms: int = 0
    until_ms: int = LAST[0]
    kinds: tuple[str, ...] = ()
    service: str = ""
    node: str = ""
    prefix: bytes | None = None
    #: Omit the keys that the token may read but not list.
    only_listable: bool = False

    rest_factor = 20
    filtered_by: ClassVar[tuple[Resource, ...]] = ("key", "node", "service", "acl", "operator")
    authorize = any_token
    visible = unfiltered

    @override
    def listed_prefixes(self) -> list[bytes]:
        has_keys = any(map(self._has_kind, KEY_KINDS))
        return [self.prefix or b""] if has_keys and not self.only_listable else []

    @override
    def under_key_list_policy(self) -> ReadTimeline:
        return self if self.prefix else replace(self, only_listable=True)

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        # Ignore what the query found. Otherwise the "filtered" header would reveal whether a
        # guessed name has entries.
        is_selective = bool(self.service or self.node or self.prefix)
        return (
            (is_selective and self.may_hide(permissions))
            or self._hides_all(permissions)
            or self._omits_keys(permissions)
        )

    def _hides_all(self, permissions: Permissions) -> bool:
        return all(map(permissions.hides_all, self.filtered_by))

    def _omits_keys(self, permissions: Permissions) -> bool:
        if not self.only_listable or not any(map(self._has_kind, KEY_KINDS)):
            return False
        return not permissions.would_allow("key", "", "list")

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, TimelinePage]:
        if self._hides_all(permissions):
            return 0, TimelinePage([], False)
        fitting = self._in_order(permissions, reader)
        if self._omits_keys(permissions):
            fitting = (each for each in fitting if may_list(permissions, each))
        shown = (shown_entry(permissions, entry) for entry in fitting)
        limit = min(max(self.limit, 0), LIMIT_MAX)
        found = list(islice(filter(None, shown), limit + 1))
        entries = found[:limit]
        if self.after is None:
            entries.reverse()
        index = entries[-1].index if entries else 0
        return index, TimelinePage(entries, len(found) > limit)

    def _has_kind(self, kind: str) -> bool:
        if self.kinds and kind not in self.kinds:
            return False
        if self.service and kind in _RELEASE_KINDS:
            return True
        if self.service or self.node:
            return self.prefix is not None or kind not in KEY_KINDS
        return self.prefix is None or kind in KEY_KINDS

    def _in_order(self, permissions: Permissions, reader: Reader) -> Iterator[Entry]:
        """Return the matching entries: oldest first with `after`, otherwise newest first."""
        reverse = self.after is None
        after = _clamped(self.after or FIRST)
        found = runs(reader, self._has_kind, after, _clamped(self.before), reverse=reverse)
        if reverse:
            found = (takewhile(lambda entry: entry.time_ms >= self.since_ms, run) for run in found)
        merged = heapq.merge(*found, key=lambda entry: entry.position, reverse=reverse)
        if self.prefix and permissions.hides_some("key", self.prefix):
            # Drop hidden entries before matching. Otherwise the response time could reveal a hidden
            # key letter by letter.
            merged = (
                each
                for each in merged
                if each.kind not in KEY_KINDS or permissions.would_allow("key", each.key, "read")
            )
        of_node = partial(_hosted_since, permissions, reader, self.service)
        hosted_since = lru_cache(_CACHED_NODES_MAX)(of_node)
        entries = filter(None, map(_restart_as_maintenance, merged))
        fits = partial(self._fits, fold(self.node), fold(self.service), hosted_since)
        return filter(fits, entries)

    def _fits(
        self, node: str, service: str, hosted_since: Callable[[str], int], entry: Entry
    ) -> bool:
        """`node` and `service` are the query's, folded only once because they may be long."""
        if not self._has_kind(entry.kind):
            return False
        if entry.time_ms < self.since_ms or (entry.first_ms or entry.time_ms) > self.until_ms:
            return False
        if service and entry.kind in _RELEASE_KINDS:
            if fold(entry.key.decode(errors="replace")) == f"config/{service}/":
                return True
            if self.prefix is None:
                return False
        if entry.kind in KEY_KINDS:
            prefix = self.prefix or b""
            return entry.key.startswith(prefix) or (
                entry.is_prefix and prefix.startswith(entry.key)
            )
        if _is_of_zone(entry):
            return True  # an entry about a zone may concern any service and node
        if node and node != fold(entry.node):
            return False
        if self.service and not entry.service and entry.kind in _HEALTH_KINDS:
            return entry.index >= hosted_since(entry.node)
        return not service or service == fold(entry.service)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        only_keys = self.prefix is not None and not (self.service or self.node)
        of_kinds = tuple(map(kind_topic, self.kinds or (KEY_KINDS if only_keys else ())))
        return of_kinds or (TOPIC,)


def _restart_as_maintenance(entry: Entry) -> Entry | None:
    """Show the check of a restart as maintenance that begins and ends, since it is no failure.

    The stored entry stays that of a check, because servers of all versions must store the same.
    """
    if entry.kind != "check" or not is_restart_id(entry.check_id):
        return entry
    if CRITICAL not in (entry.action, entry.previous):
        return None
    action, reason = ("enabled", RESTART_REASON) if entry.action == CRITICAL else ("disabled", "")
    plain = replace(entry, check_id="", name="", previous="", output="")
    return replace(plain, kind="maintenance", action=action, reason=reason)


def _clamped(position: Position) -> Position:
    """Limit a position to what a key can hold. Another agent can send any numbers in a query."""
    index, sequence = position
    return min(max(index, 0), LAST[0]), min(max(sequence, 0), LAST[1])


def _is_of_zone(entry: Entry) -> bool:
    return entry.kind in STEERING_KINDS and not (entry.node or entry.service)


def _hosted_since(permissions: Permissions, reader: Reader, name: str, node: str) -> int:
    """Return the Raft index at which the service was registered on the node, else `LAST[0]`."""
    # Count only readable instances, or a node's entries would reveal where a hidden service runs.
    found = INSTANCES.scan(reader, fold(name), fold(node))
    readable = (each for each in found if permissions.allows("service", each.name, "read"))
    return min((each.create_index for each in readable), default=LAST[0])


def shown_entry(permissions: Permissions, entry: Entry) -> Entry | None:
    """The entry without the fields that the token may not see, or None if it is hidden."""
    if permissions is ALL_PERMISSIONS:
        return entry
    if not _may_read(permissions, entry):
        return None
    if entry.kind == "lock" and not permissions.enforced.would_allow("session", entry.node, "read"):
        entry = replace(entry, node="", name="")
    return replace(entry, author=shown_author(permissions, entry.author))


def may_list(permissions: Permissions, entry: Entry) -> bool:
    return entry.kind not in KEY_KINDS or permissions.allows("key", entry.key, "list")


def _may_read(permissions: Permissions, entry: Entry) -> bool:
    if entry.kind in KEY_KINDS:
        return permissions.allows("key", entry.key, "read") and not (
            entry.is_prefix and permissions.hides_some("key", entry.key)
        )
    if _is_of_zone(entry):
        return permissions.allows_all("node", "read")
    if not (entry.node or entry.service):
        return permissions.allows("acl" if entry.kind == "acl" else "operator", "", "read")
    names: tuple[tuple[Resource, str], ...] = (
        ("node", entry.node),
        ("service", entry.service or leased_service(entry.node)),
    )
    return all(permissions.allows(resource, name, "read") for resource, name in names if name)


class CheckRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A check with its history."""

    node: str
    check_id: str
    service_id: str
    service_name: str
    status: str
    past: CheckPast
    changes: int  # status changes in the last hour


class CheckRecords(Listing[CheckRecord], tag="timeline-checks", frozen=True, kw_only=True):
    """The checks that match all given fields, as of `now_ms`.

    The checks of a service include those of its nodes. The answer depends on the time, so it does
    not block.
    """

    now_ms: int
    service: str = ""
    node: str = ""
    state: str = ""

    filtered_by = ("node", "service")
    visible = rows_where(may_read_check)
    authorize = any_token

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return bool(self.service or self.node) and self.may_hide(permissions)

    @override
    def rows_as(
        self, permissions: Permissions, reader: Reader
    ) -> Generator[CheckRecord, None, int]:
        node = fold(self.node)
        for check in self._checks(permissions, reader):
            fits = self.state in ("", check.status) and node in ("", fold(check.node))
            if fits and may_read_check(permissions, check):
                yield self._record(reader, check)
        return max_index(reader, "checks", "services")

    def _checks(self, permissions: Permissions, reader: Reader) -> Iterable[Check]:
        if self.service:
            return _checks_of_service(permissions, reader, self.service)
        if self.node:
            return checks_of_node(reader, self.node)
        if self.state:
            pointers = CHECKS_BY_STATE.scan(reader, self.state)
            return filter(None, (get_check(reader, each.node, each.id) for each in pointers))
        return CHECKS.scan(reader)

    def _record(self, reader: Reader, check: Check) -> CheckRecord:
        history = history_of(reader, check)
        now_ms = self.now_ms
        return CheckRecord(
            node=check.node,
            check_id=check.check_id,
            service_id=check.service_id,
            service_name=check.service_name,
            status=check.status,
            past=history.past(check.status, now_ms) if history else CheckPast(),
            changes=len(history.changes_within(HOUR_MS, now_ms)) if history else 0,
        )


def _checks_of_service(permissions: Permissions, reader: Reader, name: str) -> Iterator[Check]:
    last_node = None
    for service in instances_of(reader, name):
        # Skip hidden services, or the checks of their nodes would reveal where they run.
        if permissions.allows("service", service.name, "read"):
            if fold(service.node) != last_node:
                yield from node_level_checks(reader, last_node := fold(service.node))
            yield from checks_of_instance(reader, service)
