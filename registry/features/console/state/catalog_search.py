"""Finds nodes, instances and checks by an id, an address, a tag or metadata.

There is no index, because each registration would have to maintain it. A search scans three tables
and decodes only those instances and checks whose bytes can match. Like each long read, it moves to
the background after a few milliseconds.

If the token may not read everything, each row is decoded and checked before it is compared.
Otherwise the time of a search would tell whether hidden rows match.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

from registry.acl.permissions import Permissions
from registry.features.console.state.pasted import Pasted, read_pasted
from registry.membership.addresses import format_address
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Query, max_index
from registry.state.catalog.permissions import may_read_check, may_read_node, may_read_service
from registry.state.catalog.records import (
    CHECKS,
    NODES,
    SERVICES,
    instances_of,
    services_of_node,
)
from registry.state.tables import rows_under
from registry.storage.keys import encode_part
from registry.storage.store import Reader
from registry.values.bounds import Unsigned
from registry.values.catalog import PASSING, Node, Service, fold

#: Limits the memory of one search, whatever its `limit` says.
PLACES_MAX: Final = 100
_DECISIONS_MAX: Final = 4096


class Rank(enum.IntEnum):
    """How well a place matches, the best first."""

    IDENTITY = 0  # an id, an address with its port, or a DNS name
    HOST = 1  # a node with that address or name
    ON_HOST = 2  # an instance with that address, if the text has no port
    OTHER_PORT = 3  # an instance with that address of its own, such as a container
    LABEL = 4  # a whole tag, metadata pair or value
    PART = 5  # a part of an id, address or label


class Place(msgspec.Struct, frozen=True, kw_only=True):
    """A node (no `service`), a service (no `node`) or an instance, and why it matches."""

    rank: Rank
    node: str = ""
    service: str = ""
    service_id: str = ""
    #: What matches: "id", "check", "address", "name", "tag" or "meta".
    field: str
    value: str


class Places(msgspec.Struct, frozen=True):
    """The best places first. Each appears once."""

    places: tuple[Place, ...]
    more: bool


class _Match(NamedTuple):
    rank: Rank
    field: str
    value: str


class CatalogSearch(Query, tag="catalog-search", frozen=True, kw_only=True):
    """The readable places that `text` names (`read_pasted`). An empty text finds nothing."""

    text: str
    limit: Unsigned = PLACES_MAX

    authorize = any_token
    visible = unfiltered
    filtered_by = ("node", "service")

    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return self.may_hide(permissions)

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Places]:
        search = _Search(read_pasted(self.text), min(self.limit, PLACES_MAX), reader, permissions)
        return max_index(reader, "nodes", "services", "checks"), search.run()


class _Search:
    """Keeps the best readable places; among equals, those that were found first."""

    def __init__(
        self, pasted: Pasted, limit: int, reader: Reader, permissions: Permissions
    ) -> None:
        self._pasted, self._limit = pasted, limit
        self._reader, self._permissions = reader, permissions
        #: By node, service and service id. One more than the limit shows that there are more.
        self._best: dict[tuple[str, str, str], Place] = {}
        #: If there are enough places, the rank that a further one must beat.
        self._to_beat: Rank | None = None
        self._needles = _needles(pasted, None)
        self._hides_some = any(map(permissions.hides_some, CatalogSearch.filtered_by))
        self._may = lru_cache(_DECISIONS_MAX)(permissions.would_allow)

    def run(self) -> Places:
        hides_all = self._permissions.hides_all
        if self._pasted.value and not hides_all("node"):  # each place needs read on its node
            self._find_service()
            self._find_nodes()
            for service in () if hides_all("service") else self._candidates():
                self._try_instance(service)
            self._find_checks()
        self._trim()
        return Places(tuple(self._best.values())[: self._limit], len(self._best) > self._limit)

    def _add(self, match: _Match, node: str, service: str = "", service_id: str = "") -> None:
        key = (node, service, service_id)
        if key not in self._best or match.rank < self._best[key].rank:
            self._best[key] = Place(
                node=node, service=service, service_id=service_id, **match._asdict()
            )
        if len(self._best) > 2 * PLACES_MAX:
            self._trim()
            self._to_beat = max(place.rank for place in self._best.values())
            self._needles = _needles(self._pasted, self._to_beat)

    def _trim(self) -> None:
        self._best = dict(
            sorted(self._best.items(), key=lambda item: item[1].rank)[: self._limit + 1]
        )

    def _candidates(self) -> Iterator[Service]:
        for _, raw in rows_under(self._reader, SERVICES.prefix):
            if self._hides_some:
                service = SERVICES.decode(raw)
                if self._is_hidden(service.node, service.name):
                    continue
            lowered = raw.lower()
            for needle in self._needles:
                if needle in lowered:
                    yield SERVICES.decode(raw)
                    break

    def _is_hidden(self, node: str, service: str = "") -> bool:
        if not self._may("node", node, "read"):
            return True
        return bool(service) and not self._may("service", service, "read")

    def _may_read(self, service: Service) -> bool:
        permissions = self._permissions
        return may_read_service(permissions, service) and may_read_node(permissions, service)

    def _find_service(self) -> None:
        name, tag = self._pasted.service, self._pasted.tag
        if name and (found := next(filter(self._may_read, instances_of(self._reader, name)), None)):
            self._add(_Match(Rank.IDENTITY, "tag" if tag else "name", tag), "", found.name)

    def _find_nodes(self) -> None:
        # There are few nodes, and `_needles` does not cover their tagged addresses.
        for node in NODES.scan(self._reader):
            if self._is_hidden(node.node):
                continue
            match = min(_node_matches(self._pasted, node), default=None)
            if match and may_read_node(self._permissions, node):
                self._add(match, node.node)
                if match.rank is Rank.HOST:
                    for service in services_of_node(self._reader, node.node):
                        if not self._is_hidden(node.node, service.name):
                            self._try_instance(service, node.address)

    def _try_instance(self, service: Service, host: str = "") -> None:
        match = min(_instance_matches(self._pasted, service, host), default=None)
        if match and self._may_read(service):
            self._add(match, service.node, service.name, service.id)

    def _find_checks(self) -> None:
        """Many nodes have a check with the same id. An alert is about one that is not passing."""
        part = self._pasted.value.encode(errors="replace")
        whole = encode_part(part)
        for key, raw in rows_under(self._reader, CHECKS.prefix):
            if self._hides_some:
                check = CHECKS.decode(raw)
                if self._is_hidden(check.node, check.service_name):
                    continue
            # The key ends with the id in lower case, and is much shorter than the output.
            if part in key and (self._to_beat is None or key.endswith(whole)):
                check = CHECKS.decode(raw)
                rank = Rank.HOST if check.status == PASSING else Rank.IDENTITY
                for match in _text_matches(self._pasted, "check", check.check_id, rank):
                    if may_read_check(self._permissions, check):
                        service = check.service_name if check.service_id else ""
                        self._add(match, check.node, service, check.service_id)


def _needles(pasted: Pasted, to_beat: Rank | None) -> set[bytes]:
    """An instance can only beat this rank if its row in lower case contains one of these.

    They become narrower, so that a text that most instances have does not decode all of them.
    """
    if not pasted.text.isascii():  # `bytes.lower` knows no other letters
        return {b""}
    if to_beat is None:
        return {text.encode() for text in (pasted.value, *pasted.hosts)}
    pack = msgspec.msgpack.encode
    ids = {pasted.value, pasted.text}
    if to_beat is Rank.PART:
        return {pack(text).lower() for text in ids | pasted.hosts}
    fields = [*(("id", text) for text in ids), *(("address", host) for host in pasted.hosts)]
    return {(pack(name) + pack(text)).lower() for name, text in fields}


def _node_matches(pasted: Pasted, node: Node) -> Iterator[_Match]:
    yield from _text_matches(pasted, "id", node.id, Rank.IDENTITY)
    if fold(node.node) in pasted.hosts or fold(node.node) in pasted.nodes:
        yield _Match(Rank.HOST, "name", node.node)
    for address in (node.address, *(node.tagged_addresses or {}).values()):
        if fold(address) in pasted.hosts:
            yield _Match(Rank.HOST, "address", address)
        elif pasted.text in fold(address):
            yield _Match(Rank.PART, "address", address)
    yield from _label_matches(pasted, (), node.meta)


def _instance_matches(pasted: Pasted, service: Service, host: str) -> Iterator[_Match]:
    """`host` is the address of the instance's node if the text names that node, else ""."""
    yield from _text_matches(pasted, "id", service.id, Rank.IDENTITY)
    ports = {service.port, *(each.port for each in service.ports or ())}
    tagged = (service.tagged_addresses or {}).values()
    endpoints = [(service.address or host, port) for port in sorted(ports)]
    for address, port in (*endpoints, *((each.address, each.port) for each in tagged)):
        is_on_host = fold(address) in pasted.hosts or (bool(host) and address == host)
        if is_on_host and pasted.port in (0, port):
            rank = Rank.IDENTITY if pasted.port else Rank.ON_HOST
            yield _Match(rank, "address", _endpoint(address, port))
        elif is_on_host and address != host:
            yield _Match(Rank.OTHER_PORT, "address", _endpoint(address, port))
        elif pasted.text in fold(address):
            yield _Match(Rank.PART, "address", _endpoint(address, port))
    yield from _label_matches(pasted, service.tags or (), service.meta)


def _endpoint(address: str, port: int) -> str:
    return format_address((address, port)) if port else address


def _text_matches(pasted: Pasted, field: str, text: str, rank: Rank) -> Iterator[_Match]:
    if fold(text) in (pasted.value, pasted.text):
        yield _Match(rank, field, text)
    elif pasted.text in fold(text):
        yield _Match(Rank.PART, field, text)


def _label_matches(
    pasted: Pasted, tags: Iterable[str], meta: Mapping[str, str] | None
) -> Iterator[_Match]:
    for tag in tags:
        if pasted.text in fold(tag):
            yield _Match(Rank.LABEL if pasted.text == fold(tag) else Rank.PART, "tag", tag)
    for key, value in (meta or {}).items():
        pair = f"{key}={value}"
        if pasted.text in fold(pair):
            is_whole = pasted.text in (fold(pair), fold(value))
            yield _Match(Rank.LABEL if is_whole else Rank.PART, "meta", pair)
