"""Finds keys by a part of their name, and nodes and instances by a part of an id or address.

A search ignores case. It has no index and scans its tables, so like each long read it moves to the
background after a few milliseconds. Rows that the token may not read are skipped before they are
compared. Otherwise the time of a search would tell whether hidden rows match.
"""

import heapq
from collections.abc import Iterator
from itertools import islice
from typing import override

import msgspec

from registry.acl.permissions import Permissions
from registry.membership.addresses import format_address
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Query, max_index
from registry.state.catalog.permissions import may_read_node, may_read_service
from registry.state.catalog.records import NODES, services_of_node
from registry.state.kv import ENTRIES, table_index
from registry.state.tables import rows_under
from registry.storage.store import Reader
from registry.values.catalog import Node, fold

#: The maximum number of results of a key search, and of a catalog search.
KEYS_MAX, PLACES_MAX = 200, 12


class FoundKeys(msgspec.Struct, frozen=True):
    """The first keys that match, in order. `more` says whether further keys match."""

    keys: tuple[bytes, ...]
    more: bool


class KvSearch(Query[FoundKeys], tag="kv-search", frozen=True, kw_only=True):
    """The readable keys whose name contains `text`. An empty text finds nothing."""

    text: str

    authorize = any_token
    visible = unfiltered
    filtered_by = ("key",)

    @override
    def listed_prefixes(self) -> list[bytes]:
        return [b""]

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return self.may_hide(permissions)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, FoundKeys]:
        keys = tuple(islice(_keys(fold(self.text), permissions, reader), KEYS_MAX + 1))
        return table_index(reader), FoundKeys(keys[:KEYS_MAX], more=len(keys) > KEYS_MAX)


def _keys(text: str, permissions: Permissions, reader: Reader) -> Iterator[bytes]:
    if not text or permissions.hides_all("key"):
        return
    hides_some = permissions.hides_some("key")
    for key, _ in rows_under(reader, ENTRIES):
        if hides_some and not permissions.would_allow("key", key, "read"):
            continue
        if text in fold(key.decode(errors="replace")) and permissions.allows("key", key, "read"):
            yield key


class Place(msgspec.Struct, frozen=True, kw_only=True):
    """A result of a catalog search: a service instance, or a node if `service` is empty."""

    node: str
    service: str = ""
    service_id: str = ""
    address: str
    #: Whether the search text equals the whole id or address.
    exact: bool


class FoundPlaces(msgspec.Struct, frozen=True):
    """The results of a catalog search, exact matches first. `more` is true if some were cut off."""

    places: tuple[Place, ...]
    more: bool


class CatalogSearch(Query[FoundPlaces], tag="catalog-search", frozen=True, kw_only=True):
    """The readable nodes whose address contains `text`, and the instances whose id or address does.

    The address of an instance includes its port. An empty text finds nothing.
    """

    text: str

    authorize = any_token
    visible = unfiltered
    filtered_by = ("node", "service")

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return self.may_hide(permissions)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, FoundPlaces]:
        matches = _places(fold(self.text), permissions, reader)
        best = heapq.nsmallest(PLACES_MAX + 1, matches, key=lambda place: not place.exact)
        found = FoundPlaces(tuple(best[:PLACES_MAX]), more=len(best) > PLACES_MAX)
        return max_index(reader, "nodes", "services"), found


def _places(text: str, permissions: Permissions, reader: Reader) -> Iterator[Place]:
    if not text or permissions.hides_all("node"):  # an instance also needs read on its node
        return
    for node in NODES.scan(reader):
        if not permissions.would_allow("node", node.node, "read"):
            continue
        if text in fold(node.address) and may_read_node(permissions, node):
            yield Place(node=node.node, address=node.address, exact=text == fold(node.address))
        yield from _instances(text, node, permissions, reader)


def _instances(text: str, node: Node, permissions: Permissions, reader: Reader) -> Iterator[Place]:
    for service in services_of_node(reader, node.node):
        if not permissions.would_allow("service", service.name, "read"):
            continue
        host = service.address or node.address
        address = format_address((host, service.port)) if service.port else host
        if text not in fold(service.id) and text not in fold(address):
            continue
        if may_read_node(permissions, node) and may_read_service(permissions, service):
            yield Place(
                node=node.node,
                service=service.name,
                service_id=service.id,
                address=address,
                exact=text in (fold(service.id), fold(host), fold(address)),
            )
