"""Lets a server answer that a node name or an address is unknown, without scanning the catalog.

Any caller can ask for endless names that do not exist, and no view helps with a new name.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from heapq import merge
from typing import Any, override

import msgspec

from registry.acl.permissions import Permissions
from registry.features.dns.names_below import HasNamesBelow
from registry.server.long_reads import LongReader
from registry.server.reads.paged_cache import CachedPage, NamedRow, PagedCache
from registry.state.base import Query, max_index
from registry.state.catalog.lookup import rows_by_node
from registry.state.catalog.queries import AddressOwners, FindAddress
from registry.state.catalog.records import NODES, SERVICES, fold, node_services_topic, node_topic
from registry.values.catalog import ip_of

_NameQuery = HasNamesBelow | FindAddress
_Scan = Callable[[LongReader], tuple[int, Any]]


class _Addressed(msgspec.Struct, frozen=True, gc=False):
    address: str = ""


_decode_addressed = msgspec.msgpack.Decoder(_Addressed).decode
_encode = msgspec.msgpack.Encoder().encode


class NameFilter(PagedCache):
    """Two lists: the names of all nodes, and the reverse names of all addresses.

    Each name ends in a newline, so one search in a page's bytes tells whether any name has an
    ending. If one has, the query runs as usual, and checks the permissions.
    """

    followed = (node_topic(""), node_services_topic(""))

    @property
    @override
    def kinds(self) -> tuple[type[Query], ...]:
        return HasNamesBelow, FindAddress

    @override
    def covers(self, query: _NameQuery, permissions: Permissions) -> bool:
        return isinstance(query, HasNamesBelow) or ip_of(query.address) is not None

    @override
    def list_name(self, query: _NameQuery) -> str:
        return "node" if isinstance(query, HasNamesBelow) and query.kind == "node" else "address"

    @override
    def rows(self, query: _NameQuery, reader: LongReader, name: str | None) -> Iterable[NamedRow]:
        nodes = rows_by_node(reader, NODES.prefix, name)
        if self.list_name(query) == "node":
            return ((node, _encode(f"{node}\n")) for node, _, _ in nodes)
        return (
            (node, _encode(f".{reverse}\n"))
            for node, _, raw in merge(nodes, rows_by_node(reader, SERVICES.prefix, name))
            if (reverse := _reverse_name(_decode_addressed(raw).address))
        )

    @override
    def select(
        self,
        query: _NameQuery,
        permissions: Permissions,
        reader: LongReader,
        pages: Iterable[CachedPage],
    ) -> Iterator[_Scan | None]:
        name = _reverse_name(query.address) if isinstance(query, FindAddress) else fold(query.name)
        ending = f".{name}\n".encode()
        scan = partial(query.run_as, permissions)
        return (scan if ending in page.piece else None for page in pages)

    @override
    def answer(
        self, query: _NameQuery, reader: LongReader, selected: list[_Scan]
    ) -> tuple[int, Any]:
        if selected:
            return selected[0](reader)
        nothing = AddressOwners([], []) if isinstance(query, FindAddress) else False
        return max_index(reader, "nodes", "services"), nothing


def _reverse_name(address: str) -> str:
    """Return the reverse DNS name of an IP address, or "". It is much faster than `ipaddress`."""
    if not address or (ip := ip_of(address)) is None:
        return ""
    if len(ip) == 4:
        return f"{ip[3]}.{ip[2]}.{ip[1]}.{ip[0]}.in-addr.arpa"
    return ".".join(ip.hex()[::-1]) + ".ip6.arpa"
