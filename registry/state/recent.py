"""Remembers which keys, services and nodes changed recently, and answers queries about them.

A client that follows a part of the state knows an index and asks for the changes after it. For each
key, service and node, the server stores the index of its last change. A service that changes a
thousand times uses one row, so the table stays small. All servers have the same rows, so the client
can continue with any of them.

The table starts when the server starts, and drops the oldest rows when it is full. If the client's
index is older than the table, the client must read everything again.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from heapq import merge
from itertools import compress, islice, starmap, takewhile
from typing import TYPE_CHECKING, Any, Final, Literal

import msgspec

from registry.acl.rights import ALL_RIGHTS, Rights
from registry.state.access import (
    any_token,
    unfiltered,
)
from registry.state.access.catalog import (
    may_read_service,
)
from registry.state.base import MemoryQuery
from registry.state.catalog.records import (
    connect_topic,
    fold,
    get_node,
    instances_of,
    instances_topic,
    node_checks_topic,
    node_services_topic,
    node_topic,
    service_topic,
)
from registry.state.kv import LOCKS_TOPIC, session_locks_topic
from registry.state.sessions import node_sessions_topic
from registry.state.topics import ALL, Topic, kv_prefix_topic, kv_topic, kv_tree_topic, table_topic
from registry.storage.store import Reader

if TYPE_CHECKING:
    from registry.state.machine import StateMachine

#: Rows for each kind of topic. A row takes about 200 bytes.
ROWS_MAX: Final = 20_000
#: The length of their names together. Long names leave room for fewer rows.
NAMES_LENGTH_MAX: Final = 4 << 20

#: The parts that a client can follow: one item (a key, a service, a node), or all items of a kind.
RecentKind = Literal[
    "key", "prefix", "service", "services", "node", "nodes", "checks", "sessions", "locks"
]

#: Published when a server becomes the leader or stops being it.
LEADERSHIP: Final[Topic] = ("leadership",)

_KEY: Final = str(kv_topic(b"")[0])
_TREE: Final = str(kv_tree_topic(b"")[0])


def _topic_kinds(*topics: Topic) -> tuple[str, ...]:
    return tuple(str(topic[0]) for topic in topics)


#: For each part, the kinds of topics that name its changed items.
_TOPIC_KINDS: Final[dict[RecentKind, tuple[str, ...]]] = {
    "key": (_KEY,),
    "prefix": (_KEY,),
    "service": _topic_kinds(service_topic("")),
    # The list of services shows which of them have a mesh proxy.
    "services": _topic_kinds(service_topic(""), connect_topic("")),
    "node": _topic_kinds(node_topic(""), node_services_topic(""), node_checks_topic("")),
    "nodes": _topic_kinds(node_topic(""), node_services_topic(""), node_checks_topic("")),
    "checks": _topic_kinds(node_checks_topic("")),
    "sessions": _topic_kinds(node_sessions_topic("")),
    "locks": _topic_kinds(session_locks_topic("")),
}

#: The kinds of topics in `LastChanges`. Checks are not included, because they change all the time.
_SHOWN_KINDS: Final = {
    _KEY: "key",
    str(instances_topic("")[0]): "service",
    str(node_topic("")[0]): "node",
}


class Followed(msgspec.Struct, frozen=True, array_like=True):
    """A part of the state. `name` is a key, a prefix, or the name of a service or node."""

    kind: RecentKind
    name: bytes = b""

    @property
    def folded(self) -> str:
        """The name of a service or node in lower case, as in topics."""
        return fold(self.name.decode("utf-8", "replace"))


class _LastIndexes:
    """The index of the last change of each name. The latest change comes last."""

    __slots__ = ("_length", "_rows", "since")

    def __init__(self, since: int) -> None:
        #: The table has all changes after this index.
        self.since = since
        self._rows: OrderedDict[Any, int] = OrderedDict()
        self._length = 0

    def note(self, name: str | bytes, index: int) -> None:
        if name not in self._rows:
            self._length += len(name)
        self._rows[name] = index
        self._rows.move_to_end(name)
        while len(self._rows) > ROWS_MAX or self._length > NAMES_LENGTH_MAX:
            oldest, self.since = self._rows.popitem(last=False)
            self._length -= len(oldest)

    def has_changed(self, name: str | bytes, index: int) -> bool:
        return self._rows.get(name, 0) > index

    def latest(self) -> Iterator[tuple[Any, int]]:
        """The names with the index of their last change, latest first."""
        return reversed(self._rows.items())

    def after(self, index: int) -> Iterator[Any]:
        """The names that changed after `index`, latest first."""
        return (name for name, _ in takewhile(lambda row: row[1] > index, self.latest()))


class RecentChanges:
    """The recent changes that one server has applied."""

    def __init__(self, index: int) -> None:
        self._reset(index)

    def _reset(self, index: int) -> None:
        kinds = {_TREE, *_SHOWN_KINDS, *(kind for kinds in _TOPIC_KINDS.values() for kind in kinds)}
        self._last = {kind: _LastIndexes(index) for kind in kinds}

    def note(self, topics: frozenset[Topic], index: int) -> None:
        """Record the topics of a batch whose last index is `index`."""
        if ALL in topics:
            self._reset(index)
            return
        for topic in topics:
            if (last := self._last.get(str(topic[0]))) is not None:
                last.note(topic[1], index)

    def latest(self) -> Iterator[LastChange]:
        """The last changes of keys, services and nodes, latest first."""

        def of_kind(kind: str, shown: str) -> Iterator[LastChange]:
            for name, index in self._last[kind].latest():
                yield LastChange(shown, name if isinstance(name, bytes) else name.encode(), index)

        return merge(*starmap(of_kind, _SHOWN_KINDS.items()), key=lambda change: -change.index)

    def after(self, index: int, part: Followed) -> tuple[bytes, ...] | None:
        """The items of a part that changed after `index`: keys, or names in lower case.

        None if the table does not go back to `index`, or if a whole tree of the part's keys was
        deleted.
        """
        tables = [self._last[kind] for kind in _TOPIC_KINDS[part.kind]]
        if any(index < last.since for last in tables):
            return None
        if part.kind in ("key", "prefix"):
            return self._keys_after(index, part)
        if part.name:
            has_changed = any(last.has_changed(part.folded, index) for last in tables)
            return (part.folded.encode(),) if has_changed else ()
        return tuple(dict.fromkeys(name.encode() for last in tables for name in last.after(index)))

    def has_more_after(self, index: int, part: Followed, count: int) -> bool:
        """Whether over `count` items of the part's kind changed after `index`, in any part."""
        tables = (self._last[kind] for kind in _TOPIC_KINDS[part.kind])
        return any(True for last in tables for _ in islice(last.after(index), count, None))

    def _keys_after(self, index: int, part: Followed) -> tuple[bytes, ...] | None:
        keys, trees = self._last[_KEY], self._last[_TREE]
        is_prefix = part.kind == "prefix"
        if index < trees.since or any(
            part.name.startswith(tree) or (is_prefix and tree.startswith(part.name))
            for tree in trees.after(index)
        ):
            return None
        if is_prefix:
            return tuple(key for key in keys.after(index) if key.startswith(part.name))
        return (part.name,) if keys.has_changed(part.name, index) else ()


class LastChange(msgspec.Struct, frozen=True, array_like=True):
    """The index of the last change of a key, a service's instances or a node.

    Names are in lower case.
    """

    kind: str
    name: bytes
    index: int


class Changed(msgspec.Struct, frozen=True, array_like=True):
    """The changed items of each part up to `index`, as returned by `RecentChanges.after`."""

    index: int
    #: The cluster of the index. Another cluster may use the same indexes.
    cluster_id: str
    parts: tuple[tuple[bytes, ...] | None, ...]


class ChangedAfter(MemoryQuery, tag="changed-after", frozen=True, kw_only=True):
    """The items of `parts` that changed after `index`: a `Changed`.

    With index 0 it has None for every part. A blocking read returns when something has changed. It
    also returns when the server stops leading, so that the client can ask the next leader.
    """

    index: int
    cluster_id: str = ""  # the cluster of `index`; "" if unknown
    parts: tuple[Followed, ...]

    authorize = any_token
    visible = unfiltered

    def find(self, machine: StateMachine, cluster_id: str) -> tuple[int, Changed]:
        return self.find_as(ALL_RIGHTS, machine, cluster_id)

    def find_as(
        self, rights: Rights, machine: StateMachine, cluster_id: str
    ) -> tuple[int, Changed]:
        recent = machine.recent
        index = max(1, machine.index)  # clients never see 0; the first entry changes nothing
        is_known = 0 < self.index <= index and self.cluster_id in ("", cluster_id)
        parts = tuple(
            _readable(rights, machine.reader, part, recent.after(self.index, part))
            if is_known
            else None
            for part in self.parts
        )
        has_changed = any(part is None or part for part in parts)
        return self.index + has_changed, Changed(index, cluster_id, parts)

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (LEADERSHIP, *(topic for part in self.parts for topic in _topics_of(part)))


#: The resource whose rules decide about the items of each part.
_RESOURCES: Final = {
    "prefix": "key",
    "locks": "key",
    "services": "service",
    "nodes": "node",
    "checks": "node",
    "sessions": "session",
}

#: The most names that are checked one by one. Each takes some microseconds of the event loop.
_CHECKED_MAX: Final = 1000


def _readable(
    rights: Rights, reader: Reader, part: Followed, names: tuple[bytes, ...] | None
) -> tuple[bytes, ...] | None:
    """The changed items that the token may read; None if the client must read the part again."""
    resource = _RESOURCES.get(part.kind, part.kind)
    if not names or rights.reads_all(resource):
        return names
    if part.kind == "locks" or len(names) > _CHECKED_MAX:  # released locks leave no key to check
        return None
    verdicts = [_may_read(rights, reader, resource, name) for name in names]
    if None not in verdicts:
        return tuple(compress(names, verdicts))
    if part.name:  # the client has sent this name
        return names if rights.allows(resource, part.name, "read") else ()
    return None


def _may_read(rights: Rights, reader: Reader, resource: str, name: bytes) -> bool | None:
    """None for a deleted node or service: rules go by its spelling, which is no longer known."""
    if resource == "key" or rights.reads_all(resource):
        return rights.allows(resource, name, "read")
    if resource == "service":
        service = next(instances_of(reader, name.decode()), None)
        return None if service is None else may_read_service(rights, service)
    node = get_node(reader, name.decode())
    return None if node is None else rights.allows(resource, node.node, "read")


def _topics_of(part: Followed) -> tuple[Topic, ...]:
    """The topics that a blocking read of this part waits for."""
    if part.kind == "key":
        return (kv_topic(part.name),)
    if part.kind == "prefix":
        return (kv_prefix_topic(part.name),)
    if part.name:
        return tuple((kind, part.folded) for kind in _TOPIC_KINDS[part.kind])
    if part.kind in ("checks", "sessions"):
        return (table_topic(part.kind),)
    if part.kind == "locks":
        return (LOCKS_TOPIC,)
    return tuple(map(table_topic, ("nodes", "services", "checks")))


#: The highest number of changes in one answer.
LATEST_MAX: Final = 1000


class LastChanges(MemoryQuery, tag="last-changes", frozen=True, kw_only=True):
    """The last changes, latest first. Only changes since the answering server started are known."""

    waits_for = (kv_prefix_topic(b""), table_topic("services"), table_topic("nodes"))

    limit: int

    authorize = any_token
    visible = unfiltered

    def find(self, machine: StateMachine, cluster_id: str) -> tuple[int, list[LastChange]]:
        return self.find_as(ALL_RIGHTS, machine, cluster_id)

    def find_as(
        self, rights: Rights, machine: StateMachine, cluster_id: str
    ) -> tuple[int, list[LastChange]]:
        readable = (
            each
            for each in islice(machine.recent.latest(), LATEST_MAX)
            if _may_read(rights, machine.reader, each.kind, each.name)
        )
        found = list(islice(readable, max(0, min(self.limit, LATEST_MAX))))
        return max((change.index for change in found), default=0), found
