"""Finds the nodes and services that have an address.

There is no index of addresses, because it would slow down every registration. A server keeps their
reverse DNS names as pages instead, so one search in a page's bytes rules out all its rows.
"""

from collections.abc import Iterator
from typing import override

import msgspec

from registry.acl.permissions import Permissions
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import CachePolicy, Query, max_index
from registry.state.catalog.permissions import may_read_node, readable_instances
from registry.state.catalog.records import NODES, SERVICES, address_topic
from registry.state.lists.kept import pieces_of
from registry.state.lists.sources import Pair, Source
from registry.state.tables import Table
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.catalog import Node, Service, ip_of


class AddressOwners(msgspec.Struct, frozen=True):
    """The names of the nodes and of the services that are registered with one IP address."""

    nodes: list[str]
    services: list[str]

    def __bool__(self) -> bool:
        return bool(self.nodes or self.services)


class _Addressed(msgspec.Struct, frozen=True, gc=False):
    address: str = ""


_decode_addressed = msgspec.msgpack.Decoder(_Addressed).decode


class _Addresses(Source[tuple[str, bytes]], frozen=True):
    """The `_search_text` and the key of each node or service that has an address."""

    item = tuple[str, bytes]

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[tuple[str, bytes]]:
        addresses = ((_decode_addressed(raw).address, key) for key, raw in pairs)
        return [(_search_text(address), key) for address, key in addresses if address]


def _search_text(address: str) -> str:
    """Return an IP address as its reverse DNS name between a dot and a newline.

    A host name is put between spaces. This is much faster than `ipaddress`.
    """
    if (ip := ip_of(address)) is None:
        return f" {address} "
    if len(ip) == 4:
        return f".{ip[3]}.{ip[2]}.{ip[1]}.{ip[0]}.in-addr.arpa\n"
    return f".{'.'.join(ip.hex()[::-1])}.ip6.arpa\n"


def _owners[T: (Node, Service)](reader: Reader, table: Table[T], ending: str) -> Iterator[T]:
    source = _Addresses(table.prefix)
    wanted = ending.encode("utf-8", "replace")
    for piece in pieces_of(reader, source):
        for text, key in source.decode(piece) if wanted in piece else ():
            if text.endswith(ending) and (raw := reader.get(key)) is not None:
                yield table.decode(raw)


def owners_below[T: (Node, Service)](reader: Reader, table: Table[T], name: str) -> Iterator[T]:
    """Yield the records whose IP address has this reverse DNS name, or a name below it."""
    return _owners(reader, table, f".{name}\n")


class FindAddress(Query[AddressOwners], tag="address-owners", frozen=True, kw_only=True):
    """Find the nodes and services that have an IP address in any spelling, in node order."""

    address: str

    cache_policy = CachePolicy(is_stored=True)
    authorize = any_token
    visible = unfiltered

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, AddressOwners]:
        text = _search_text(self.address)
        nodes = _owners(reader, NODES, text)
        services = readable_instances(permissions, reader, _owners(reader, SERVICES, text))
        return max_index(reader, "nodes", "services"), AddressOwners(
            [node.node for node in nodes if may_read_node(permissions, node)],
            [service.name for service in services],
        )

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (address_topic(self.address),)
