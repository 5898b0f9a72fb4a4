"""The query about recent changes, which `registry.state.recent_changes` remembers."""

from collections.abc import Callable
from functools import cache, partial
from itertools import compress
from typing import Final, cast, override

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS, READ_ALL, Permissions
from registry.enums import Resource
from registry.state.acl.declarations import (
    any_token,
    unfiltered,
)
from registry.state.catalog.permissions import (
    may_read_node_name,
    may_read_service,
)
from registry.state.catalog.records import (
    fold,
    get_node,
    instances_of,
    removal_topic,
)
from registry.state.locks import LOCKS_TOPIC
from registry.state.memory_query import MemoryQuery, StateMemory
from registry.state.recent_changes import (
    KEY_ROWS_MAX,
    LEADERSHIP,
    TOPIC_KINDS,
    Followed,
    RecentKind,
)
from registry.state.topics import Topic, kv_prefix_topic, kv_topic, table_topic
from registry.storage.store import Reader
from registry.values.sizes import limits


class Changed(msgspec.Struct, frozen=True, array_like=True):
    """The result of `ChangedAfter`, as of `index`.

    `parts` lists the changed names of each watched part, or None if the client must reread it.
    """

    index: int
    #: The cluster that `index` belongs to. Another cluster may use the same indexes.
    cluster_id: str
    parts: tuple[tuple[bytes, ...] | None, ...]


class ChangedAfter(MemoryQuery[Changed], tag="changed-after", frozen=True, kw_only=True):
    """Find the keys, services or nodes in the watched `parts` that changed after `index`.

    Returns a `Changed`. With index 0, the client is told to read everything. A blocking read
    returns when something has changed. It also returns when the server stops leading, so that the
    client can ask the next leader.
    """

    index: int
    cluster_id: str = ""  # the cluster from which the client got `index`; "" if unknown
    parts: tuple[Followed, ...]

    wakes_on_new_permissions = True  # new permissions change what the client may see
    hold_s = 3.0  # fail fast without a leader, so that the client can warn its user of stale data

    authorize = any_token
    visible = unfiltered

    @override
    def listed_prefixes(self) -> list[bytes]:
        return [part.name for part in self.parts if part.kind == "prefix"]

    @override
    def find(self, memory: StateMemory, cluster_id: str) -> tuple[int, Changed]:
        return self.find_as(ALL_PERMISSIONS, memory, cluster_id)

    @override
    def find_as(
        self, permissions: Permissions, memory: StateMemory, cluster_id: str
    ) -> tuple[int, Changed]:
        index = max(1, memory.index)  # clients must not see 0, and entry 1 changes no state
        is_known = 0 < self.index <= index and self.cluster_id in ("", cluster_id)
        services = sum(part.kind == "service" for part in self.parts)
        limits.SERVICES.validate(services)
        limits.TOPICS.validate(len(self.parts) - services)
        readable = self._readable_changes(permissions, memory) if is_known else {}
        parts = tuple(map(readable.get, self.parts))
        has_changed = any(part is None or part for part in parts)
        return self.index + has_changed, Changed(index, cluster_id, parts)

    def _readable_changes(
        self, permissions: Permissions, memory: StateMemory
    ) -> dict[Followed, tuple[bytes, ...] | None]:
        keys_max = KEY_ROWS_MAX if _reads_all(permissions, "key") else _CHECKED_MAX
        # Check each item once, also if parts overlap.
        may_read = cache(partial(_may_read_item, permissions, memory.reader))
        return {
            part: _readable(permissions, memory, part, self.index, names, may_read)
            for part, names in memory.recent.after_each(self.index, self.parts, keys_max).items()
        }

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (LEADERSHIP, *(topic for part in self.parts for topic in _topics_of(part)))


#: Kind of watched part -> the ACL resource whose rules apply to its items.
_RESOURCES: Final[dict[RecentKind, Resource]] = {
    "prefix": "key",
    "locks": "key",
    "services": "service",
    "nodes": "node",
    "checks": "node",
    "sessions": "session",
}

#: If more names than this have changed in a part, a client whose token cannot read all names must
#: read the part again. Checking the permission for each name takes some microseconds.
_CHECKED_MAX: Final = 1000


def _readable(
    permissions: Permissions,
    memory: StateMemory,
    part: Followed,
    index: int,
    names: tuple[bytes, ...] | None,
    may_read: Callable[[Resource, bytes], bool | None],
) -> tuple[bytes, ...] | None:
    """The changed `names` that the token may read; None if the client must read the part again."""
    resource = _RESOURCES.get(part.kind, cast("Resource", part.kind))
    if not names or part.kind == "feed" or _reads_all(permissions, resource):
        return names  # a feed's items are filtered when the feed is read
    # Make the client reread if there are too many names to check. The same goes for locks: the key
    # of a released lock is no longer known, so its permission cannot be checked.
    if part.kind == "locks" or len(names) > _CHECKED_MAX:
        return None
    verdicts = [may_read(resource, name) for name in names]
    if None not in verdicts:
        return tuple(compress(names, verdicts))
    if part.name:  # the item was deleted; check the name as the client spelled it
        return names if _may_read_name(permissions, resource, part.name) else ()
    kind = removal_topic("service" if resource == "service" else "node", "")
    if (removed := memory.recent.names_after(index, (kind,), _CHECKED_MAX)) is None:
        return None
    shown = {fold(each).encode() for each in removed if _may_read_name(permissions, resource, each)}
    return tuple(name for name, may in zip(names, verdicts, strict=True) if may or name in shown)


def _reads_all(permissions: Permissions, resource: Resource) -> bool:
    needed: tuple[Resource, ...] = ("node", "service") if resource == "node" else (resource,)
    return all(permissions.allows(each, "", READ_ALL) for each in needed)


def _may_read_name(permissions: Permissions, resource: Resource, name: str | bytes) -> bool:
    if resource == "node":
        text = name if isinstance(name, str) else name.decode(errors="replace")
        return may_read_node_name(permissions, text)
    return permissions.allows(resource, name, "read")


def _may_read_item(
    permissions: Permissions, reader: Reader, resource: Resource, name: bytes
) -> bool | None:
    """Whether the token may read the item; None for a deleted node or service.

    ACL rules need the name's original letter case, which was deleted with the record.
    """
    if resource == "key" or _reads_all(permissions, resource):
        return permissions.allows(resource, name, "read")
    if resource == "service":
        service = next(instances_of(reader, name.decode()), None)
        return None if service is None else may_read_service(permissions, service)
    node = get_node(reader, name.decode())
    return None if node is None else _may_read_name(permissions, resource, node.node)


def _topics_of(part: Followed) -> tuple[Topic, ...]:
    """The topics that a blocking read of this part waits for."""
    if part.kind == "key":
        return (kv_topic(part.name),)
    if part.kind == "prefix":
        return (kv_prefix_topic(part.name),)
    if part.name:
        return tuple((kind, part.folded) for kind in TOPIC_KINDS[part.kind])
    if part.kind in ("checks", "sessions"):
        return (table_topic(part.kind),)
    if part.kind == "locks":
        return (LOCKS_TOPIC,)
    return tuple(map(table_topic, ("nodes", "services", "checks")))
