"""A server's caches of the lists over the whole catalog: nodes, checks, instances, services."""

from collections.abc import Iterable, Iterator
from itertools import chain, groupby
from typing import Any, override

import msgspec

from registry.acl.permissions import Permissions
from registry.server.long_reads import LongReader
from registry.server.reads.paged_cache import CachedPage, NamedRow, PagedCache, SharedPages
from registry.state.catalog.credentials import as_esm_reads
from registry.state.catalog.health import ChecksInState
from registry.state.catalog.permissions import reads_whole_catalog
from registry.state.catalog.queries import (
    ListInstances,
    ListNodes,
    ListServices,
    merged_tags,
    tagged_instances,
)
from registry.state.catalog.records import (
    fold,
    instances_topic,
    node_checks_topic,
    node_services_topic,
    node_topic,
)
from registry.state.pages import Pages, encode_pages

#: The tags of each service, by its name.
_Tags = dict[str, list[str]]

_ByNode = ListNodes | ChecksInState

_encode = msgspec.msgpack.Encoder().encode
_decode_tags = msgspec.msgpack.Decoder(list[_Tags]).decode


class _RecordsByNode(PagedCache):
    """A list of stored records in the order of their nodes."""

    @override
    def covers(self, query: _ByNode, permissions: Permissions) -> bool:
        return not query.near

    @override
    def rows(self, query: _ByNode, reader: LongReader, name: str | None) -> Iterable[NamedRow]:
        return query.stored_rows(reader, name)

    @override
    def select(
        self,
        query: _ByNode,
        permissions: Permissions,
        reader: LongReader,
        pages: Iterable[CachedPage],
    ) -> Iterator[list[CachedPage]]:
        reads_all = all(permissions.allows_all(each, "read") for each in query.filtered_by)
        is_for_esm = isinstance(query, ChecksInState) and query.is_for_esm(permissions, reader)
        if reads_all and not query.node_meta and not is_for_esm:
            yield from ([page] for page in pages)
            return
        for page in pages:
            rows: Iterable[Any] = reader.through(Pages(self.kind, [page.piece]).rows())
            chosen: list[Any] = query.select(permissions, reader, rows)
            is_whole = len(chosen) == len(page.names)
            if is_for_esm:
                chosen = [as_esm_reads(permissions, reader, each) for each in chosen]
                is_whole = is_whole and not any(each.shows_credentials for each in chosen)
            yield [page] if is_whole else list(map(CachedPage, encode_pages(chosen)))

    @override
    def answer(
        self, query: _ByNode, reader: LongReader, selected: list[list[CachedPage]]
    ) -> tuple[int, SharedPages]:
        return query.index(reader), SharedPages(self.kind, list(chain.from_iterable(selected)))


class NodeList(_RecordsByNode):
    """The cached list of all nodes, which answers `ListNodes`."""

    kind = ListNodes
    followed = (node_topic(""),)


class CheckLists(_RecordsByNode):
    """Answers `ChecksInState`, with one list for each state."""

    kind = ChecksInState
    followed = (node_checks_topic(""),)

    @override
    def list_name(self, query: ChecksInState) -> str:
        return query.state


class InstanceList(PagedCache):
    """The cached list of all instances, which answers `ListInstances`."""

    kind = ListInstances
    followed = (node_topic(""), node_services_topic(""))

    @override
    def covers(self, query: ListInstances, permissions: Permissions) -> bool:
        """For a part of the instances, reading the store is cheaper than cutting up the pages."""
        return not query.node_meta and reads_whole_catalog(permissions)

    @override
    def rows(
        self, query: ListInstances, reader: LongReader, name: str | None
    ) -> Iterable[NamedRow]:
        return query.stored_rows(reader, name)

    @override
    def answer(
        self, query: ListInstances, reader: LongReader, selected: list[CachedPage]
    ) -> tuple[int, SharedPages]:
        return query.index(reader), SharedPages(self.kind, selected)


class ServiceList(PagedCache):
    """The cached list of all services, which answers `ListServices`.

    Each row maps one service's spellings to their tags, such as `{"web": ["v1"], "Web": []}`.
    """

    kind = ListServices
    followed = (instances_topic(""),)

    @override
    def covers(self, query: ListServices, permissions: Permissions) -> bool:
        return not query.node_meta

    @override
    def rows(self, query: ListServices, reader: LongReader, name: str | None) -> Iterable[NamedRow]:
        services = groupby(tagged_instances(reader, name), lambda each: fold(each.name))
        return ((folded, _encode(merged_tags(instances))) for folded, instances in services)

    @override
    def select(
        self,
        query: ListServices,
        permissions: Permissions,
        reader: LongReader,
        pages: Iterable[CachedPage],
    ) -> Iterator[_Tags]:
        reads_all = permissions.allows_all("service", "read")
        for page in pages:
            tags: _Tags = {}
            for row in reader.through(_decode_tags(page.piece)):
                tags |= row if reads_all else query.visible(permissions, row)
            yield tags

    @override
    def answer(
        self, query: ListServices, reader: LongReader, selected: list[_Tags]
    ) -> tuple[int, _Tags]:
        tags: _Tags = {}
        for some in selected:
            tags |= some
        return query.index(reader), {name: tags[name] for name in sorted(tags)}
