"""The core: takes a question, yields the steps it needs, and returns a reply.

`Resolver.resolve` is a generator. The caller performs each step and sends the result back:

- `Read`: the value of a query on the state
- `RunPreparedQuery`: the result of a prepared query
- `Recurse`: the records that a recursor returns for a name outside our domains
- `Choose`: the instances that the plugin filters keep

The caller throws an error of a read into the generator. Errors that the core does not handle come
out again and become SERVFAIL.

    steps = resolver.resolve(question, now_s)
    step = next(steps)
    while True: step = steps.send(do(step))      # StopIteration holds the reply

A reply of None means that the name is not ours: the caller forwards the question to a recursor.
Randomness comes from the `random.Random` passed in, time from an argument.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Generator
from dataclasses import dataclass, field, replace
from typing import Any

from dns.name import Name
from dns.rcode import Rcode
from dns.rdatatype import RdataType

from registry.agent.prepared_queries import QueryResult
from registry.dns.names import (
    Lookup,
    LookupKind,
    domain_name,
    parse,
    reversed_address,
    zone_of,
)
from registry.dns.records import (
    TTL_MAX,
    AnswerRecord,
    InstanceAddress,
    NameLabels,
    Record,
    address_name,
    address_of,
    address_record,
    cname_record,
    distinct,
    ip_of,
    is_critical,
    matches_type,
    meta_records,
    name_below,
    ns_record,
    place_of,
    port_named,
    ptr_record,
    soa_record,
    srv_record,
    weight_of,
)
from registry.dns.rules import Rules
from registry.errors import NoPath
from registry.state.base import Query
from registry.state.catalog.health import InstanceHealth, ServiceHealth
from registry.state.catalog.queries import (
    AddressOwners,
    FindAddress,
    NodeServices,
    NodeServicesResult,
)
from registry.state.mesh.entries import IngressHealth
from registry.state.prepared import ExecuteQuery, Execution
from registry.values.catalog import Node
from registry.values.durations import SECOND, parse_duration

#: Every server is an instance of this service.
SERVERS = "consul"

#: Most name servers in an NS answer.
NAME_SERVERS_MAX = 3

#: How many aliases within our domains are followed.
ALIAS_DEPTH_MAX = 3

#: Most records of an alias's target if the client does not use EDNS.
ALIAS_RECORDS_MAX = 5

#: Most records in an answer of any size.
RECORDS_MAX = 4096

_ADDRESS_TYPES = (RdataType.A, RdataType.AAAA, RdataType.ANY)
_NODE_TYPES = (*_ADDRESS_TYPES, RdataType.CNAME, RdataType.TXT)
_INSTANCE_TYPES = (*_NODE_TYPES, RdataType.SRV)
_TRANSFERS = (RdataType.AXFR, RdataType.IXFR)


@dataclass(frozen=True, slots=True)
class Question:
    """One DNS question.

    `subnet` is the client subnet that a resolver reports, or "" (RFC 7871). The reply has up to
    `records_max` + 1 records, so that the caller can see that there are more.
    """

    name: Name
    rdtype: int
    client: str = ""
    subnet: str = ""
    has_edns: bool = False
    records_max: int = RECORDS_MAX


@dataclass(frozen=True, slots=True)
class Read:
    """Step: run `query` on the state of a datacenter ("" for the local one). Result: its value."""

    query: Query
    datacenter: str = ""


@dataclass(frozen=True, slots=True)
class RunPreparedQuery:
    """Step: run a prepared query, with its failover to other datacenters. Result: `QueryResult`."""

    query: ExecuteQuery
    datacenter: str = ""


@dataclass(frozen=True, slots=True)
class Recurse:
    """Step: look up a name with a recursor. Result: `list[Record]`, empty on failure."""

    name: Name
    rdtype: int


@dataclass(frozen=True, slots=True)
class Choose:
    """Step: let plugins filter and reorder the instances. Result: `list[InstanceHealth]`."""

    question: Question
    datacenter: str
    instances: list[InstanceHealth]
    places: list[InstanceAddress]


Step = Read | RunPreparedQuery | Recurse | Choose


@dataclass(frozen=True, slots=True)
class Reply:
    """The sections of a response.

    `depends_on_subnet`: clients in another subnet may get a different answer. `are_instances`: the
    answers are instances of a service, of which a client needs only a few.
    """

    answers: list[AnswerRecord] = field(default_factory=list)
    authority: list[Record] = field(default_factory=list)
    additional: list[Record] = field(default_factory=list)
    rcode: Rcode = Rcode.NOERROR
    depends_on_subnet: bool = False
    are_instances: bool = False


Steps = Generator[Step, Any, Reply]


class Resolver:
    """Answers questions by the DNS configuration of one agent."""

    def __init__(self, rules: Rules, chance: random.Random) -> None:
        self.rules = rules
        self._chance = chance
        self._find: dict[LookupKind, Callable[[_Request], Steps]] = {
            LookupKind.ZONE: self._zone,
            LookupKind.NODE: self._node,
            LookupKind.SERVICE: self._service,
            LookupKind.CONNECT: self._service,
            LookupKind.INGRESS: self._service,
            LookupKind.QUERY: self._query,
        }

    def resolve(self, question: Question, now_s: int) -> Generator[Step, Any, Reply | None]:
        if question.rdtype in (RdataType.PTR, RdataType.ANY):
            address = reversed_address(question.name)
            if address is not None:
                return (yield from self._reverse(question, address))
        zone = zone_of(question.name, self.rules.domains)
        if zone is not None:
            return (yield from self._resolve_ours(question, zone, now_s, depth=0))
        return None

    def _resolve_ours(self, question: Question, zone: Name, now_s: int, *, depth: int) -> Steps:
        if question.rdtype in _TRANSFERS:
            return Reply(rcode=Rcode.NOTIMP)
        lookup = parse(question.name, zone, question.rdtype)
        soa = soa_record(zone.labels, self.rules.soa, now_s)
        nxdomain = Reply(authority=[soa], rcode=Rcode.NXDOMAIN)
        if lookup is None:
            return nxdomain
        request = _Request(question, lookup, zone.labels, soa, nxdomain, now_s, depth)
        if lookup.kind is LookupKind.ADDRESS:
            return self._address(request)
        try:
            return (yield from self._find[lookup.kind](request))
        except NoPath:
            return nxdomain  # the datacenter does not exist

    # Forms of names

    def _zone(self, request: _Request) -> Steps:
        rdtype, nothing = request.question.rdtype, Reply(authority=[request.soa])
        if rdtype not in (RdataType.SOA, RdataType.NS, RdataType.ANY):
            return nothing
        servers, glue = yield from self._name_servers(request)
        if rdtype == RdataType.SOA:
            return Reply([AnswerRecord(request.soa)], servers, glue)
        answers = [AnswerRecord(each) for each in servers]
        if rdtype == RdataType.ANY:
            answers.insert(0, AnswerRecord(request.soa))
        return Reply(answers, [], glue) if answers else nothing

    def _name_servers(
        self, request: _Request
    ) -> Generator[Step, Any, tuple[list[Record], list[Record]]]:
        """Return up to `NAME_SERVERS_MAX` random servers as NS records, and their addresses."""
        found: list[InstanceHealth] = yield Read(ServiceHealth(name=SERVERS))
        nodes = {each.node.node: each.node for each in found if not is_critical(each)}
        servers: list[Record] = []
        glue: list[Record] = []
        ttl = self.rules.node_ttl
        for node in self._chance.sample(list(nodes.values()), len(nodes)):
            target = name_below(request.zone, node.node, "node", self.rules.datacenter)
            address = None if target is None else address_record(target, ttl, node.address)
            if target is None or address is None:
                continue
            servers.append(ns_record(request.zone, ttl, target))
            glue.append(address)
            if len(servers) == NAME_SERVERS_MAX:
                break
        return servers, glue

    def _node(self, request: _Request) -> Steps:
        rdtype, lookup = request.question.rdtype, request.lookup
        query = NodeServices(node=lookup.name)
        found: NodeServicesResult | None = yield Read(query, lookup.datacenter)
        if found is None:
            return request.nxdomain
        if rdtype not in _NODE_TYPES:
            return Reply()
        owner, ttl = request.owner, self.rules.node_ttl
        meta = meta_records(owner, ttl, found.node.meta)
        records: list[Record] = []
        if rdtype != RdataType.TXT:
            address = address_of(found.node, wan=self._is_wan(lookup))
            records = yield from self._records_at(request, ttl, address)
        if rdtype in (RdataType.TXT, RdataType.ANY):
            records, meta = [*records, *meta], []
        if not records:
            return Reply(authority=[request.soa])
        extra = meta if self.rules.meta_txt else []
        return Reply([AnswerRecord(each) for each in records], additional=extra)

    def _service(self, request: _Request) -> Steps:
        lookup = request.lookup
        query: Query
        if lookup.kind is LookupKind.INGRESS:
            query = IngressHealth(service=lookup.name, passing_only=self.rules.only_passing)
        else:
            query = ServiceHealth(
                name=lookup.name,
                tags=(lookup.tag,) if lookup.tag else None,
                passing_only=self.rules.only_passing,
                connect=lookup.kind is LookupKind.CONNECT,
            )
        found: list[InstanceHealth] = yield Read(query, lookup.datacenter)
        healthy = [each for each in found if not is_critical(each)]
        if lookup.port:
            healthy = [each for each in healthy if port_named(each, lookup.port) is not None]
        self._chance.shuffle(healthy)
        return (yield from self._instances(request, healthy, self.rules.service_ttl(lookup.name)))

    def _query(self, request: _Request) -> Steps:
        lookup, question = request.lookup, request.question
        query = ExecuteQuery(name=lookup.name, agent_node=self.rules.node_name)
        ran: QueryResult = yield RunPreparedQuery(query, lookup.datacenter)
        if isinstance(ran.meta.value, Execution) and ran.meta.value.query.service.near == "_ip":
            client = question.subnet or question.client
            owners: AddressOwners = yield Read(FindAddress(address=client), lookup.datacenter)
            if owners.nodes:
                nearer = ExecuteQuery(name=lookup.name, agent_node=owners.nodes[0])
                ran = yield RunPreparedQuery(nearer, lookup.datacenter)
        found = ran.meta.value
        if not isinstance(found, Execution):  # the query does not exist or cannot be run
            return replace(request.nxdomain, depends_on_subnet=True)
        instances, definition = list(found.instances), found.query
        if ran.failovers or not definition.service.near:
            self._chance.shuffle(instances)
        ttl = _query_ttl(definition.dns_ttl)
        if ttl is None:
            ttl = self.rules.service_ttl(definition.service.service)
        there = replace(request, lookup=replace(lookup, datacenter=ran.datacenter.lower()))
        reply = yield from self._instances(there, instances, ttl)
        return replace(reply, depends_on_subnet=True)

    def _address(self, request: _Request) -> Reply:
        text = request.lookup.name
        if len(text) not in (8, 32):
            return Reply()
        try:
            packed = bytes.fromhex(text)
        except ValueError:
            return request.nxdomain
        if len(packed) * 2 != len(text):
            return request.nxdomain  # `fromhex` ignores spaces
        shown = ":".join(text[at : at + 4] for at in range(0, 32, 4))
        if len(packed) == 4:
            shown = ".".join(map(str, packed))
        record = address_record(request.owner, self.rules.node_ttl, shown)
        assert record is not None
        if request.question.rdtype in (record.rdtype, RdataType.ANY):
            return Reply([AnswerRecord(record)])
        return Reply(additional=[record])

    def _reverse(self, question: Question, address: str) -> Generator[Step, Any, Reply | None]:
        owners: AddressOwners = yield Read(FindAddress(address=address))
        zone = self.rules.domains[0].labels
        named = [(each, "node") for each in owners.nodes]
        named += [(each, "service") for each in owners.services]
        for name, kind in named:
            target = name_below(zone, name, kind, self.rules.datacenter)
            if target is not None:
                return Reply([AnswerRecord(ptr_record(question.name.labels, target))])
        return None

    # Instances

    def _instances(self, request: _Request, found: list[InstanceHealth], ttl: int) -> Steps:
        """Answer with healthy instances, in their order."""
        wan, rdtype = self._is_wan(request.lookup), request.question.rdtype
        if self.rules.filtering and found:
            datacenter = request.lookup.datacenter or self.rules.datacenter
            port = request.lookup.port
            places = [place_of(each, wan=wan, port_name=port) for each in found]
            found = yield Choose(request.question, datacenter, found, places)
        if not found:
            return request.nxdomain
        if rdtype == RdataType.SRV:
            answers = yield from self._srv(request, found, ttl)
        elif rdtype in _INSTANCE_TYPES:
            answers = yield from self._addresses(request, found, ttl)
        else:
            answers = []
        if not answers:
            return Reply(authority=[request.soa])
        return Reply(answers, are_instances=True)

    def _addresses(
        self, request: _Request, found: list[InstanceHealth], ttl: int
    ) -> Generator[Step, Any, list[AnswerRecord]]:
        """Return a record per distinct address.

        If no instance has a suitable address, return the first host name as the only alias: a CNAME
        excludes other records of that name (RFC 1034, 3.6.2).
        """
        owner, rdtype = request.owner, request.question.rdtype
        wan = self._is_wan(request.lookup)
        places = [place_of(each, wan=wan) for each in found]
        limit = request.question.records_max + 1
        if self.rules.a_record_limit:
            limit = min(limit, self.rules.a_record_limit)
        addresses = (address_record(owner, ttl, each.address) for each in places)
        fitting = (each for each in addresses if each is not None and matches_type(each, rdtype))
        records = distinct(fitting, limit)
        names = (each.address for each in places if ip_of(each.address) is None and each.address)
        if not records and (name := next(names, None)) is not None:
            records = yield from self._records_at(request, ttl, name)
        return [AnswerRecord(each) for each in records]

    def _srv(
        self, request: _Request, found: list[InstanceHealth], ttl: int
    ) -> Generator[Step, Any, list[AnswerRecord]]:
        answers: dict[Record, AnswerRecord] = {}
        wan, port = self._is_wan(request.lookup), request.lookup.port
        for each in found:
            place = place_of(each, wan=wan, port_name=port)
            target = self._srv_target(request, each.node, place)
            if target is None:
                continue
            record = srv_record(request.owner, ttl, weight_of(each), place.port, target)
            if record in answers:
                continue
            about: list[Record] = []
            if (address := address_record(target, ttl, place.address)) is not None:
                about.append(address)
            else:
                about += yield from self._resolve_target(request, target, RdataType.A)
            if self.rules.meta_txt:
                about += self._metadata(request, ttl, each.node)
            answers[record] = AnswerRecord(record, tuple(about))
            if len(answers) > request.question.records_max:
                break
        return list(answers.values())

    def _metadata(self, request: _Request, ttl: int, node: Node) -> list[Record]:
        """Return the node's metadata as TXT records under the node's name."""
        datacenter = request.lookup.datacenter or self.rules.datacenter
        owner = name_below(request.zone, node.node, "node", datacenter)
        return [] if owner is None else meta_records(owner, ttl, node.meta)

    def _srv_target(
        self, request: _Request, node: Node, place: InstanceAddress
    ) -> NameLabels | None:
        """Return the target name of an SRV record, or None if DNS cannot express it."""
        if ip_of(place.address) is None:
            return _host_labels(place.address)
        datacenter = request.lookup.datacenter or self.rules.datacenter
        hexadecimal = address_name(request.zone, place.address, datacenter)
        if place.own:
            return hexadecimal
        # Use the address if the node's name is not a valid DNS name.
        return name_below(request.zone, node.node, "node", datacenter) or hexadecimal

    def _records_at(
        self, request: _Request, ttl: int, address: str
    ) -> Generator[Step, Any, list[Record]]:
        """Return the records of the requested name for an address, which may be a host name."""
        owner, rdtype = request.owner, request.question.rdtype
        record = address_record(owner, ttl, address)
        if record is not None:
            return [record] if matches_type(record, rdtype) else []
        target = _host_labels(address)
        if target is None:
            return []
        alias = cname_record(owner, ttl, target)
        if rdtype == RdataType.CNAME:
            return [alias]
        wanted = rdtype if rdtype == RdataType.AAAA else RdataType.A
        found = yield from self._resolve_target(request, target, wanted)
        return [alias, *found]

    def _resolve_target(
        self, request: _Request, target: NameLabels, rdtype: int
    ) -> Generator[Step, Any, list[Record]]:
        """Look up the target of an alias, in the catalog or with a recursor."""
        name = Name(target)
        zone = zone_of(name, self.rules.domains)
        if zone is None:
            found: list[Record] = yield Recurse(name, rdtype)
        elif request.depth >= ALIAS_DEPTH_MAX:
            found = []
        else:
            question = replace(request.question, name=name, rdtype=rdtype)
            reply = yield from self._resolve_ours(
                question, zone, request.now_s, depth=request.depth + 1
            )
            found = [each.record for each in reply.answers]
        return found if request.question.has_edns else found[:ALIAS_RECORDS_MAX]

    def _is_wan(self, lookup: Lookup) -> bool:
        """Whether to return the address for clients in other datacenters."""
        elsewhere = lookup.datacenter not in ("", self.rules.datacenter)
        return elsewhere and self.rules.translate_wan


@dataclass(frozen=True, slots=True)
class _Request:
    """A question about a name in one of our domains, and the parts of its reply."""

    question: Question
    lookup: Lookup
    zone: NameLabels
    soa: Record
    nxdomain: Reply
    now_s: int
    depth: int  # number of aliases followed so far

    @property
    def owner(self) -> NameLabels:
        return self.question.name.labels


def _host_labels(text: str) -> NameLabels | None:
    """Return the labels of a host name registered as an address, or None if it is invalid."""
    try:
        return domain_name(text).labels if text else None
    except ValueError:
        return None


def _query_ttl(text: str) -> int | None:
    """Return the TTL of a prepared query in seconds, or None if it has no valid one."""
    if not text:
        return None
    try:
        return min(max(0, parse_duration(text) // SECOND), TTL_MAX)
    except ValueError:
        return None
