"""Finds service instances for catalog listings, health reads and prepared queries.

It also computes the index and the topics of such a read.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final

from registry.acl.permissions import Permissions
from registry.state.base import CachePolicy, max_index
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
from registry.state.topics import Topic, table_topic
from registry.storage.keys import SEPARATOR, decode_part, encode_part
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import Node, Service

#: The caching rule for queries that support `near`. With `near`, every write invalidates the cached
#: result, because a new coordinate can reorder it without touching the query's topics.
CACHED_BY_NODE = CachePolicy(is_untracked=lambda query: query.near, is_stored=True)
#: The caching rule for queries of a service's instances. Every write invalidates a result with
#: `near`, and also one with `connect`, whose topics cost as much to compute as the query itself.
CACHED_INSTANCES = CachePolicy(
    is_untracked=lambda query: query.near or query.connect, has_many_watchers=True, is_stored=True
)

#: The three tables of the catalog. Their indexes and topics have the same names.
CATALOG_TABLES: Final = ("nodes", "services", "checks")

#: Topics are found on the event loop. A read of a service with more mesh proxies than this does not
#: look for their names, and waits for any change of the catalog.
PROXIES_MAX: Final = 256


def find_instances(reader: Reader, name: str, *, connect: bool) -> Iterator[Service]:
    """The instances of a service, or with `connect` the mesh proxies for it."""
    if not connect:
        return instances_of(reader, name)
    pointers = CONNECT.scan(reader, fold(name))
    return filter(None, (get_service(reader, pointer.node, pointer.id) for pointer in pointers))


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


def instances_index(
    permissions: Permissions,
    reader: Reader,
    name: str,
    rows: list[Any],
    tables: tuple[str, ...] = ("nodes", "services"),
    *,
    connect: bool,
) -> int:
    """The index to report for a read of the service `name` whose answer is `rows`.

    `tables` are the tables that the read uses; their index applies if the service does not exist.
    If the service is hidden, return the whole catalog's index, which does not reveal whether the
    service exists.
    """
    if not (rows or may_read_name(permissions, reader, name)):
        return max_index(reader, *CATALOG_TABLES)
    if connect:
        # Include the index of the whole table. Otherwise the result's index would not rise when a
        # proxy is removed.
        proxies = find_instances(reader, name, connect=True)
        indexes = (max_index(reader, service_index(each.name)) for each in proxies)
        return max(max_index(reader, "services"), max(indexes, default=0))
    if rows or any(instances_of(reader, name)):
        return max_index(reader, service_index(name))
    return max_index(reader, EXTINCTION_INDEX) or max_index(reader, *tables)


def instance_topics(
    reader: Reader, name: str, topic: Callable[[str], Topic] = service_topic, *, connect: bool
) -> tuple[Topic, ...]:
    """The topics of a read of a service. With `connect`, they include its proxies' services."""
    if not connect:
        return (topic(name),)
    found = find_instances(reader, name, connect=True)
    proxies = [fold(each.name) for each in islice(found, PROXIES_MAX + 1)]
    if len(proxies) > PROXIES_MAX:
        return (connect_topic(name), *map(table_topic, CATALOG_TABLES))
    return (connect_topic(name), *map(topic, sorted(set(proxies))))


def has_meta(meta: dict[str, str] | None, wanted: dict[str, str]) -> bool:
    return not wanted or all((meta or {}).get(key) == value for key, value in wanted.items())


def wanted_tags(tags: Iterable[str] | None) -> frozenset[str]:
    """Return a request's tags for `has_tags`. Call it once for a request, not for each instance."""
    return frozenset(fold(tag) for tag in tags or ())


def has_tags(
    tags: tuple[str, ...] | None, wanted: frozenset[str], unwanted: frozenset[str] = frozenset()
) -> bool:
    """Whether `tags` contains every wanted tag and no unwanted tag, ignoring case.

    The time depends only on `tags`.
    """
    if not (wanted or unwanted):
        return True
    have = {fold(tag) for tag in tags or ()}
    return wanted <= have and unwanted.isdisjoint(have)


def may_read_name(permissions: Permissions, reader: Reader, name: str) -> bool:
    """Whether the token may read the service, using its stored spelling if it exists."""
    stored = next(instances_of(reader, name), None)
    return permissions.allows("service", stored.name if stored else name, "read")
