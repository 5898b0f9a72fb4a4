"""Finds service instances for catalog listings, health reads and prepared queries.

The lookup has functions for its index and for its topics.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from registry.acl.rights import Rights
from registry.state.base import Query, max_index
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
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.catalog import Service


def find_instances(reader: Reader, name: str, *, connect: bool) -> list[Service]:
    """The instances of a service, or with `connect` the mesh proxies for it."""
    if not connect:
        return list(instances_of(reader, name))
    pointers = CONNECT.scan(reader, fold(name))
    found = (get_service(reader, pointer.node, pointer.id) for pointer in pointers)
    return [service for service in found if service is not None]


def instances_index(
    reader: Reader,
    found: Iterable[Service],
    tables: tuple[str, ...] = ("nodes", "services"),
    *,
    connect: bool,
) -> int:
    """The index of a read that found these instances before filtering.

    `tables` are the tables that the read uses; their index applies if no instance was found.
    """
    names = sorted({service_index(service.name) for service in found})
    if connect:
        # A deregistered proxy does not raise the indexes of the remaining ones.
        return max_index(reader, "services", *names)
    if not names:
        return max_index(reader, EXTINCTION_INDEX) or max_index(reader, *tables)
    return max_index(reader, *names)


def instance_topics(
    reader: Reader, name: str, topic: Callable[[str], Topic] = service_topic, *, connect: bool
) -> tuple[Topic, ...]:
    """The topics of a read of a service: `topic` for each service name that its instances have."""
    if not connect:
        return (topic(name),)
    proxies = sorted({fold(each.name) for each in find_instances(reader, name, connect=True)})
    return (connect_topic(name), *map(topic, proxies))


def has_meta(meta: dict[str, str] | None, wanted: dict[str, str]) -> bool:
    return all((meta or {}).get(key) == value for key, value in wanted.items())


def has_tags(tags: tuple[str, ...] | None, wanted: tuple[str, ...] | None) -> bool:
    """Whether `tags` contains every wanted tag, ignoring case. True if `wanted` is None."""
    if wanted is None:
        return True
    have = {tag.lower() for tag in tags or ()}
    return all(tag.lower() in have for tag in wanted)


def run_for_service(query: Query, name: str, rights: Rights, reader: Reader) -> tuple[int, Any]:
    """`Query.run_as` for a read of one service. The index does not show if a hidden one exists."""
    index, value = Query.run_as(query, rights, reader)
    if value:
        return index, value
    stored = next(instances_of(reader, name), None)  # its name may differ in case
    if rights.allows("service", stored.name if stored else name, "read"):
        return index, value
    return max_index(reader, "nodes", "services", "checks"), value
