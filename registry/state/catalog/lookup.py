"""Finds service instances for catalog listings, health reads and prepared queries.

It also computes the index and the topics of such a read.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final

from registry.acl.permissions import Permissions
from registry.state.base import CachePolicy, max_index
from registry.state.catalog.records import (
    CONNECT,
    EXTINCTION_INDEX,
    connect_topic,
    fold,
    get_service,
    instances_of,
    service_index,
    service_topic,
)
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader
from registry.values.catalog import Service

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


def instances_index(
    permissions: Permissions,
    reader: Reader,
    name: str,
    tables: tuple[str, ...] = ("nodes", "services"),
    *,
    has_rows: bool,
    connect: bool,
) -> int:
    """The index to report for a read of the service `name`.

    `tables` are the tables that the read uses; their index applies if the service does not exist.
    If the service is hidden, return the whole catalog's index, which does not reveal whether the
    service exists.
    """
    if not (has_rows or may_read_name(permissions, reader, name)):
        return max_index(reader, *CATALOG_TABLES)
    if connect:
        # Include the index of the whole table. Otherwise the result's index would not rise when a
        # proxy is removed.
        proxies = find_instances(reader, name, connect=True)
        indexes = (max_index(reader, service_index(each.name)) for each in proxies)
        return max(max_index(reader, "services"), max(indexes, default=0))
    if has_rows or any(instances_of(reader, name)):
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
