"""Finds service instances for catalog listings, health reads and prepared queries.

It also computes the index and the topics of such a read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.state.base import Kept, Query, max_index
from registry.state.catalog.records import (
    CONNECT,
    EXTINCTION_INDEX,
    INSTANCES,
    NODES,
    connect_topic,
    fold,
    get_service,
    instances_of,
    service_index,
    service_topic,
)
from registry.state.tables import Table, rows_under
from registry.state.topics import Topic
from registry.storage.keys import SEPARATOR, decode_part, encode_part
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import Node, Service

#: The caching rule for queries that support `near`. With `near`, every write invalidates the cached
#: result, because a new coordinate can reorder it without touching the query's topics.
KEPT_BY_NODE = Kept(is_untracked=lambda query: query.near, is_stored=True)
#: The caching rule for queries of a service's instances. Every write invalidates a result with
#: `near`, and also one with `connect`, whose topics cost as much to compute as the query itself.
KEPT_INSTANCES = Kept(
    is_untracked=lambda query: query.near or query.connect, has_many_watchers=True, is_stored=True
)


def find_instances(reader: Reader, name: str, *, connect: bool) -> list[Service]:
    """The instances of a service, or with `connect` the mesh proxies for it."""
    if not connect:
        return list(instances_of(reader, name))
    pointers = CONNECT.scan(reader, fold(name))
    found = (get_service(reader, pointer.node, pointer.id) for pointer in pointers)
    return [service for service in found if service is not None]


def rows_on_nodes(
    reader: Reader, table: Table[Any], name: str, start: bytes, stop: bytes | None
) -> Iterator[tuple[bytes, bytes]]:
    """The encoded rows of a service on the nodes with `start <= lower-case name < stop`.

    The table must be ordered by service name and node. The returned keys start with the node.
    """
    prefix = table.key(fold(name))
    end = prefix_stop(prefix) if stop is None else prefix + encode_part(stop)
    cut = len(prefix)
    return ((key[cut:], raw) for key, raw in reader.scan(prefix + encode_part(start), end))


def rows_by_node(
    reader: Reader, prefix: bytes, node: str | None
) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield (lower-case node name, key, encoded record) for one node, or for all if None.

    In the stored keys, the node's name must come right after `prefix`. The yielded keys lack
    `prefix`.
    """
    part = None
    name = ""
    for key, raw in rows_under(reader, prefix, b"" if node is None else encode_part(node)):
        if part is None or not key.startswith(part):
            part = key.partition(SEPARATOR)[0] + SEPARATOR
            name = decode_part(part).decode()
        yield name, key, raw


def instances_with_nodes(
    reader: Reader, name: str, start: bytes, stop: bytes | None
) -> Iterator[tuple[bytes, bytes, Node, Service]]:
    """Yield (key, lower-case node name, node, instance) for a service on a range of nodes."""
    last = b""
    node_name = b""
    node = None
    for key, raw in rows_on_nodes(reader, INSTANCES, name, start, stop):
        if (part := key.partition(SEPARATOR)[0] + SEPARATOR) != last:
            stored = reader.get(NODES.prefix + part)
            last = part
            node_name = decode_part(part)
            node = None if stored is None else NODES.decode(stored)
        if node is not None:  # a restored state may have an instance without its node
            yield key, node_name, node, INSTANCES.decode(raw)


def first_instance(reader: Reader, name: str, rows: list[Any]) -> Iterable[Service]:
    """Return one instance of the service, if it has any. `instances_index` needs no more.

    It is taken from `rows` if there are any, which saves a scan.
    """
    return [rows[0].service] if rows else islice(instances_of(reader, name), 1)


def instances_index(
    reader: Reader,
    found: Iterable[Service],
    tables: tuple[str, ...] = ("nodes", "services"),
    *,
    connect: bool,
) -> int:
    """The index to report for a read that found these instances, before any filtering.

    `tables` are the tables that the read uses; their index applies if no instance was found.
    """
    names = sorted({service_index(service.name) for service in found})
    if connect:
        # Include the index of the whole table. Otherwise the result's index would not rise when a
        # proxy is removed, because `names` covers only the remaining proxies.
        return max_index(reader, "services", *names)
    if not names:
        return max_index(reader, EXTINCTION_INDEX) or max_index(reader, *tables)
    return max_index(reader, *names)


def instance_topics(
    reader: Reader, name: str, topic: Callable[[str], Topic] = service_topic, *, connect: bool
) -> tuple[Topic, ...]:
    """The topics of a read of a service. With `connect`, they include its proxies' services."""
    if not connect:
        return (topic(name),)
    proxies = sorted({fold(each.name) for each in find_instances(reader, name, connect=True)})
    return (connect_topic(name), *map(topic, proxies))


def has_meta(meta: dict[str, str] | None, wanted: dict[str, str]) -> bool:
    return not wanted or all((meta or {}).get(key) == value for key, value in wanted.items())


def has_tags(tags: tuple[str, ...] | None, wanted: tuple[str, ...] | None) -> bool:
    """Whether `tags` contains every wanted tag, ignoring case. True if `wanted` is None."""
    if wanted is None:
        return True
    have = {fold(tag) for tag in tags or ()}
    return all(fold(tag) in have for tag in wanted)


def visible_instances(
    query: Query, name: str, permissions: Permissions, reader: Reader, answer: tuple[int, list[Any]]
) -> tuple[int, list[Any]]:
    """Filter a read of one service for a token.

    If the service is hidden, return the whole catalog's index, which does not reveal whether the
    service exists.
    """
    if permissions is ALL_PERMISSIONS:
        return answer
    index = answer[0]
    value = query.visible(permissions, answer[1])
    if value or may_read_name(permissions, reader, name):
        return index, value
    return max_index(reader, "nodes", "services", "checks"), value


def may_read_name(permissions: Permissions, reader: Reader, name: str) -> bool:
    """Whether the token may read the service, using its stored spelling if it exists."""
    stored = next(instances_of(reader, name), None)
    return permissions.allows("service", stored.name if stored else name, "read")
