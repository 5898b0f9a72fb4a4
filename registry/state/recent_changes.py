"""Remembers which keys, services and nodes changed recently.

A client that follows a part of the state knows an index and asks for the changes after it. For each
key, service and node, the server stores the index of its last change. A service that changes a
thousand times uses one row, so the table stays small. All servers have the same rows, so the client
can continue with any of them.

The table starts when the server starts, and drops the oldest rows when it is full. If the client's
index is older than the table, the client must read everything again. The query is in
`recent_queries`.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterator
from itertools import chain, islice, takewhile
from typing import Final, Literal

import msgspec

from registry.state.catalog.records import (
    connect_topic,
    fold,
    node_checks_topic,
    node_services_topic,
    node_topic,
    removal_topic,
    service_topic,
)
from registry.state.last_changes import LastChanges
from registry.state.locks import session_locks_topic
from registry.state.sessions import node_sessions_topic
from registry.state.topics import ALL, Topic, feed_topic, kv_topic, kv_tree_topic

#: How many recently changed names are remembered per kind of topic, at about 200 bytes each. There
#: are a dozen kinds, and nodes and services that come and go fill nearly all of them.
ROWS_MAX: Final = 5_000
#: The same limit for keys, which change much faster.
KEY_ROWS_MAX: Final = 20_000

#: The parts that a client can follow: one item (a key, a service, a node), or all items of a kind.
RecentKind = Literal[
    "key", "prefix", "service", "services", "node", "nodes", "checks", "sessions", "locks", "feed"
]

#: Published when a server becomes the leader or stops being it.
LEADERSHIP: Final[Topic] = ("leadership",)

_KEY: Final = str(kv_topic(b"")[0])
_TREE: Final = str(kv_tree_topic(b"")[0])


def _topic_kinds(*topics: Topic) -> tuple[str, ...]:
    return tuple(str(topic[0]) for topic in topics)


#: For each part of the state that a client can follow, the kinds of topics that report its changes.
TOPIC_KINDS: Final[dict[RecentKind, tuple[str, ...]]] = {
    "key": (_KEY,),
    "prefix": (_KEY,),
    "service": _topic_kinds(service_topic("")),
    # Includes the mesh topics, because the list shows which services have a proxy.
    "services": _topic_kinds(service_topic(""), connect_topic("")),
    "node": _topic_kinds(node_topic(""), node_services_topic(""), node_checks_topic("")),
    "nodes": _topic_kinds(node_topic(""), node_services_topic(""), node_checks_topic("")),
    "checks": _topic_kinds(node_checks_topic("")),
    "sessions": _topic_kinds(node_sessions_topic("")),
    "locks": _topic_kinds(session_locks_topic("")),
    "feed": _topic_kinds(feed_topic("")),
}

#: The kinds of topics whose recent changes are remembered.
_KEPT_KINDS: Final = {
    _TREE,
    *_topic_kinds(removal_topic("node", ""), removal_topic("service", "")),
    *chain(*TOPIC_KINDS.values()),
}


class Followed(msgspec.Struct, frozen=True, array_like=True):
    """A part of the state that a client watches.

    `name` is a key, a prefix, or the name of a service, node or feed.
    """

    kind: RecentKind
    name: bytes = b""

    @property
    def folded(self) -> str:
        """The name of a service or node in lower case, as in topics."""
        return fold(self.name.decode("utf-8", "replace"))


#: The changed keys or names of each part, or None if they are unknown.
_Changes = dict[Followed, tuple[bytes, ...] | None]


class RecentChanges:
    """The recent changes that one server has applied."""

    def __init__(self, index: int) -> None:
        self._reset(index)

    def _reset(self, index: int) -> None:
        self._last = {
            kind: LastChanges(index, KEY_ROWS_MAX if kind == _KEY else ROWS_MAX)
            for kind in _KEPT_KINDS
        }

    def note(self, topics: frozenset[Topic], index: int) -> None:
        """Record the topics of a batch whose last index is `index`."""
        if ALL in topics:
            self._reset(index)
            return
        for topic in topics:
            if (last := self._last.get(str(topic[0]))) is not None:
                last.note(topic[1], index)

    def after(self, index: int, part: Followed) -> tuple[bytes, ...] | None:
        """Return the keys, or the lower-case names, within `part` that changed after `index`.

        Return None if that is unknown: `index` is too old, or a key tree that overlaps `part` was
        deleted.
        """
        if part.kind in ("key", "prefix"):
            return self._keys_after(index, (part,), KEY_ROWS_MAX)[part]
        tables = [self._last[kind] for kind in TOPIC_KINDS[part.kind]]
        if any(index < last.since for last in tables):
            return None
        if part.name:
            has_changed = any(last.has_changed(part.folded, index) for last in tables)
            return (part.folded.encode(),) if has_changed else ()
        return tuple(dict.fromkeys(name.encode() for last in tables for name in last.after(index)))

    def after_each(self, index: int, parts: Collection[Followed], keys_max: int) -> _Changes:
        """Like `after` for each part, but read the changed keys only once.

        A prefix with over `keys_max` changed keys gets None.
        """
        of_keys = {part for part in parts if part.kind in ("key", "prefix")}
        others = {part: self.after(index, part) for part in set(parts) - of_keys}
        return others | (self._keys_after(index, of_keys, keys_max) if of_keys else {})

    def names_after(self, index: int, kinds: tuple[Topic, ...], count_max: int) -> set[str] | None:
        """Return the names of the nodes, services or other items that changed after `index`.

        `kinds` selects the items by example: `node_topic("")` stands for all nodes. Returns None if
        `index` is too old, or if there are over `count_max` names.
        """
        tables = [self._last[kind] for kind in _topic_kinds(*kinds)]
        if any(index < last.since for last in tables):
            return None
        names = {name for last in tables for name in islice(last.after(index), count_max + 1)}
        return names if len(names) <= count_max else None

    def _keys_after(self, index: int, parts: Collection[Followed], keys_max: int) -> _Changes:
        keys = self._last[_KEY]
        trees = self._last[_TREE]
        changes: _Changes = dict.fromkeys(parts)
        if index < keys.since or index < trees.since:
            return changes
        below: dict[bytes, list[bytes]] = {it.name: [] for it in parts if it.kind == "prefix"}
        prefixes_of = _prefix_finder(below)
        for key in keys.after(index) if below else ():
            for prefix in prefixes_of(key):
                if len(below[prefix]) <= keys_max:
                    below[prefix].append(key)
        names = sorted(part.name for part in parts)
        in_deleted_tree = set()
        above_deleted_tree: set[bytes] = set()
        for tree in trees.after(index):
            above_deleted_tree.update(prefixes_of(tree))
            for name in names[bisect_left(names, tree) :]:
                if not name.startswith(tree):
                    break
                in_deleted_tree.add(name)
        for part in parts:
            if part.name in in_deleted_tree:
                continue
            if part.kind == "key":
                changes[part] = (part.name,) if keys.has_changed(part.name, index) else ()
            elif part.name not in above_deleted_tree and len(below[part.name]) <= keys_max:
                changes[part] = tuple(below[part.name])
        return changes


def _prefix_finder(prefixes: Collection[bytes]) -> Callable[[bytes], Iterator[bytes]]:
    """Return a function that yields those of `prefixes` that a key starts with.

    It does not try each prefix. Every prefix of the key is also a prefix of the last entry that
    sorts before the key.
    """
    ordered = sorted(prefixes)
    chains = [[], *(list(filter(each.startswith, ordered)) for each in ordered)]
    return lambda key: takewhile(key.startswith, chains[bisect_right(ordered, key)])
