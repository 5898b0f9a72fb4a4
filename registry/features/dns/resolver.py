"""Resolves a DNS question without doing any I/O.

`resolve` is a generator. The caller performs each step and sends the result back:

- `Read`: the value of a query on the state
- `Find`: the instances that another feature finds for a name
- `Recurse`: the records that a recursor returns for a name outside our domains
- `MayKeep`: whether the caller can cache the reply

The caller throws an error of a read into the generator. Errors that the core does not handle come
out again and become SERVFAIL.

    steps = resolve(question, rules, chance, now_s)
    step = next(steps)
    while True: step = steps.send(do(step))      # StopIteration holds the reply

A reply of None means that the name is not ours: the caller forwards the question to a recursor. A
reply with `is_reusable` may be cached. For a service it holds a *pool*: the records of all eligible
instances, from which `draw` picks a random few for each response. Randomness comes from the
`random.Random` passed in, time from an argument.
"""

import random
import string
from bisect import bisect
from collections.abc import Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property
from itertools import accumulate, islice, pairwise
from typing import Any

import dns.name
import msgspec
from dns.name import Name
from dns.rcode import Rcode
from dns.rdatatype import RdataType
from msgspec import structs

from registry.agent.lookups import LookupRequest, LookupResult
from registry.characters import fold
from registry.errors import NoPath
from registry.features.dns import records
from registry.features.dns.names import (
    Lookup,
    LookupKind,
    other_readings,
    parse,
    reverse_zone_of,
    reversed_address,
    zone_of,
)
from registry.features.dns.names_below import (
    DottedServices,
    HasNamesBelow,
    has_services_below,
    is_listed,
)
from registry.features.dns.offer import Offer
from registry.features.dns.records import ASKED, AnswerRecord, InstanceAddress, Record, WireName
from registry.features.dns.rules import Rules, ttl_seconds
from registry.state.base import Query
from registry.state.catalog.addresses import AddressOwners, FindAddress
from registry.state.catalog.health import ServiceHealth
from registry.state.catalog.lookup import has_tags, wanted_tags
from registry.state.catalog.queries import NodeServices, NodeServicesResult
from registry.state.lists.pages import by_page
from registry.values.catalog import SERVERS_SERVICE_ID, InstanceHealth, Node
from registry.values.health import traffic

#: Most name servers in an NS answer.
NAME_SERVERS_MAX = 3

#: How many aliases within our domains are followed. This ends a loop of aliases.
ALIAS_DEPTH_MAX = 3

#: Most records in an answer of any size.
RECORDS_MAX = 4096

#: The most SRV records in a cached reply, because encoding them blocks the event loop. For a larger
#: service, a random sample of the instances is cached. A and AAAA records are cheap and need no
#: limit.
SRV_POOL_MAX = 512

_ADDRESS_TYPES = (RdataType.A, RdataType.AAAA, RdataType.ANY, RdataType.CNAME)
_NODE_TYPES = (*_ADDRESS_TYPES, RdataType.TXT)
_TRANSFERS = (RdataType.AXFR, RdataType.IXFR)


class Question(msgspec.Struct, frozen=True):
    """One DNS question.

    `subnet` is the client subnet that a resolver reports, or "" (RFC 7871). `records_max` is the
    most instances that the response may have. Unless the reply is a pool, it has at most one
    instance more than that, which shows the caller that the response is incomplete.
    """

    name: Name
    rdtype: int
    client: str = ""
    subnet: str = ""
    records_max: int = RECORDS_MAX


class Read(msgspec.Struct, frozen=True):
    """Step: run `query` on the state of a datacenter ("" for the local one). Result: its value."""

    query: Query
    datacenter: str = ""
    #: If true, the read may give None while the servers are unreachable. This is for reads that
    #: only refine the result of an earlier read.
    is_optional: bool = False
    #: If true, a recursor can answer instead, so the read gives None if it fails or is slow.
    has_fallback: bool = False


class Find(msgspec.Struct, frozen=True):
    """Step: have a feature resolve a name, such as a prepared query. Result: `LookupResult`."""

    kind: str
    request: LookupRequest
    datacenter: str = ""


class Recurse(msgspec.Struct, frozen=True):
    """Step: look up a name with a recursor. Result: `Reply`, empty on failure."""

    name: Name
    rdtype: int


class MayKeep(msgspec.Struct, frozen=True):
    """Step: ask whether a reply built from the reads so far can be cached. Result: a bool."""


Step = Read | Find | Recurse | MayKeep


class Reply(msgspec.Struct, frozen=True, gc=False):
    """The sections of a response."""

    answers: Sequence[AnswerRecord] = ()
    authority: Sequence[Record] = ()
    additional: Sequence[Record] = ()
    rcode: Rcode = Rcode.NOERROR
    #: Clients in another subnet may get a different answer.
    depends_on_subnet: bool = False
    #: Whether the answers are instances of a service, of which a client needs only a few. A chain
    #: of aliases may precede them.
    are_instances: bool = False
    #: If not 0, `answers` is a pool, from which each response takes up to this many at random.
    draws_max: int = 0
    #: Whether the pool has only a sample of the instances. It is then replaced often, so that the
    #: other instances get traffic too.
    is_sample: bool = False
    #: If the addresses in `answers` have different weights: the odds for `draw`, from `_cuts`.
    cuts: Sequence[int] = ()
    #: Whether the reply may be cached. It then depends only on the question's name and type, the
    #: results of its reads, and the time in its SOA record.
    is_reusable: bool = False
    #: Whether the reply includes unhealthy instances, because their service fails open.
    fails_open: bool = False


type Steps[T] = Generator[Step, Any, T]


def resolve(
    question: Question, rules: Rules, rng: random.Random, now_s: int
) -> Steps[Reply | None]:
    """Return the reply to a question, or None if a recursor must answer it."""
    may_be_reverse = question.rdtype in (RdataType.PTR, RdataType.ANY)
    if may_be_reverse and (address := reversed_address(question.name)):
        return (yield from _reverse(question, rules, address))
    zone = zone_of(question.name, rules.domains)
    if zone is None:
        return None
    return (yield from _Search(question, zone, rules, rng, now_s).reply())


def draw(reply: Reply, records_max: int, rng: random.Random) -> Reply:
    """Pick up to `records_max` + 1 random answers from a pool. Return other replies unchanged."""
    if not reply.draws_max:
        return reply
    pool = reply.answers
    count = min(reply.draws_max, records_max + 1)
    if cuts := reply.cuts:
        pool = pool[: bisect(cuts, rng.random() * cuts[-1]) + 1]
        count = min(count, len(pool))
    drawn = list(islice(_at_random(pool, rng), count))
    return Reply(drawn, are_instances=True, fails_open=reply.fails_open)


def _cuts(weights: Iterable[int]) -> list[int]:
    """Return, for each k, the cumulative odds that a response has the k heaviest addresses.

    `weights` must be in descending order.

    Ordering addresses by weight would not work: some clients use all addresses, and some resolvers
    rotate them. So a response has only the k heaviest, shuffled, with the odds k * (w[k] - w[k+1]).
    Each address in it gets 1/k of its traffic. Summed over all k, each address gets its weight.
    """
    steps = enumerate(pairwise([*weights, 0]), start=1)
    return list(accumulate(count * (weight - lower) for count, (weight, lower) in steps))


def _at_random[T](items: Sequence[T], rng: random.Random) -> Iterator[T]:
    """Yield the items in random order. Each costs one step of a Fisher-Yates shuffle."""
    pool = list(items)
    for at in range(len(pool)):
        other = at + int(rng.random() * (len(pool) - at))
        item, pool[other] = pool[other], pool[at]
        yield item


def resolve_unknown(question: Question, rules: Rules, now_s: int) -> Steps[Reply | None]:
    """Answer a reverse lookup that no recursor could answer.

    The answer is NODATA instead of NXDOMAIN if an address in the catalog lies below the name.
    """
    if (zone := reverse_zone_of(question.name)) is None:
        return None
    soa = records.soa_record(_wire(rules.domains[0]), rules.soa, now_s)
    reply = Reply(authority=[structs.replace(soa, owner=_wire(zone))])
    name = question.name.to_text(omit_final_dot=True).lower()
    is_unowned = question.rdtype == RdataType.PTR and reversed_address(question.name)
    below = Read(HasNamesBelow(kind="address", name=name), has_fallback=bool(rules.recursors))
    if not is_unowned and (yield below):
        return reply
    return None if rules.recursors else structs.replace(reply, rcode=Rcode.NXDOMAIN)


def _reverse(question: Question, rules: Rules, address: str) -> Steps[Reply | None]:
    query = FindAddress(address=address)
    owners: AddressOwners | None = yield Read(query, has_fallback=bool(rules.recursors))
    if owners is None:
        return None
    named = [(each, "node") for each in owners.nodes]
    named += [(each, "service") for each in owners.services]
    for name, kind in named:
        if target := records.name_below(_wire(rules.domains[0]), name, kind, rules.datacenter):
            pointer = records.name_record(ASKED, rules.node_ttl, RdataType.PTR, target)
            return Reply([AnswerRecord(pointer)], is_reusable=True)
    return None


@dataclass
class _Search:
    """Finds the reply to one question about a name in one of our domains."""

    question: Question
    zone: Name
    rules: Rules
    rng: random.Random
    now_s: int
    depth: int = 0  # number of aliases followed so far

    def __post_init__(self) -> None:
        self.owner = _wire(self.question.name) if self.depth else ASKED
        self.origin = _wire(self.zone)
        self.rdtype = self.question.rdtype
        #: The datacenter and the TTL of the records. A lookup may change both.
        self.datacenter, self.ttl = self.rules.datacenter, self.rules.node_ttl
        #: If the name is an alias: the reply about its target.
        self.target: Reply | None = None
        #: Whether the reply may be cached. It may not if it depends on randomness, plugins or
        #: aliases.
        self.is_reusable = self.rules.age_max_s is not None and not self.depth

    @property
    def soa(self) -> Record:
        return records.soa_record(self.origin, self.rules.soa, self.now_s)

    @property
    def is_wan(self) -> bool:
        """Whether to return the addresses for clients in other datacenters."""
        return self.rules.translate_wan and self.datacenter != self.rules.datacenter

    def reply(self) -> Steps[Reply]:
        """Find the reply.

        In a chain of aliases, the last name decides the response code and the SOA record (RFC 6604,
        2308).
        """
        reply = yield from self._own_reply()
        if self.target is not None and self.rdtype in (RdataType.A, RdataType.AAAA):
            return structs.replace(
                reply,
                rcode=self.target.rcode,
                authority=self.target.authority,
                are_instances=reply.are_instances or self.target.are_instances,
            )
        return structs.replace(reply, is_reusable=self.is_reusable)

    def _own_reply(self) -> Steps[Reply]:
        if self.rdtype in _TRANSFERS:
            return Reply(rcode=Rcode.NOTIMP)
        lookup = parse(self.question.name, self.zone, self.rdtype)
        if lookup is None:
            return self._no_such_name()
        self.datacenter = lookup.datacenter or self.datacenter
        self.is_reusable &= self.datacenter == self.rules.datacenter
        try:
            match lookup.kind:
                case LookupKind.ADDRESS:
                    return self._address(lookup.name)
                case LookupKind.BRANCH:
                    # The read raises for an unknown datacenter.
                    if self.datacenter != self.rules.datacenter:
                        yield Read(NodeServices(node=""), self.datacenter)
                    return self._no_data()
                case LookupKind.ZONE:
                    return (yield from self._zone())
                case LookupKind.NODE:
                    return (yield from self._node(lookup))
                case LookupKind.QUERY:
                    reply = yield from self._find(lookup)
                    return structs.replace(reply, depends_on_subnet=True)
                case LookupKind.CONNECT:
                    return (yield from self._connect(lookup))
                case LookupKind.VIRTUAL:  # no service has a virtual address
                    return self._no_data()
                case _:
                    return (yield from self._service(lookup))
        except NoPath:
            return self._no_such_name()  # the datacenter does not exist

    def _no_data(self) -> Reply:
        return Reply(authority=[self.soa])

    def _no_such_name(self, *, has_names_below: bool = False) -> Reply:
        """Answer NXDOMAIN, or NODATA if other names exist below the name.

        NXDOMAIN would tell resolvers that those names do not exist either (RFC 8020).
        """
        name = self.question.name
        if has_names_below or any(domain.is_subdomain(name) for domain in self.rules.domains):
            return self._no_data()
        return Reply(authority=[self.soa], rcode=Rcode.NXDOMAIN)

    def _shuffled[T](self, items: Sequence[T]) -> list[T]:
        self.is_reusable = False
        return list(_at_random(items, self.rng))

    # Forms of names

    def _zone(self) -> Steps[Reply]:
        """Answer with the SOA record, and up to `NAME_SERVERS_MAX` random servers as NS records."""
        if self.rdtype not in (RdataType.SOA, RdataType.NS, RdataType.ANY):
            return Reply(authority=[self.soa])
        found: list[InstanceHealth] = yield Read(ServiceHealth(name=SERVERS_SERVICE_ID))
        nodes = {each.node.node: each.node for each in found if traffic.is_healthy(each)}
        glue = [
            address
            for node in self._shuffled(list(nodes.values()))
            if (name := self._name_of(node))
            and (address := records.address_record(name, self.ttl, node.address))
        ][:NAME_SERVERS_MAX]
        zone = self.origin
        servers = [records.name_record(zone, self.ttl, RdataType.NS, each.owner) for each in glue]
        if self.rdtype == RdataType.SOA:
            return Reply([AnswerRecord(self.soa)], servers, glue)
        return self._with([self.soa, *servers] if self.rdtype == RdataType.ANY else servers, glue)

    def _node(self, lookup: Lookup) -> Steps[Reply]:
        query = NodeServices(node=fold(lookup.name))
        found: NodeServicesResult | None = yield Read(query, lookup.datacenter)
        if found is None:
            further = HasNamesBelow(kind="node", name=query.node)
            below = yield Read(further, lookup.datacenter, is_optional=True)
            return self._no_such_name(has_names_below=bool(below))
        if self.rdtype not in _NODE_TYPES:
            return self._no_data()
        meta = records.meta_records(self.owner, self.ttl, found.node.meta)
        if self.rdtype == RdataType.TXT:
            return self._with(meta, [])
        address = records.address_of(found.node, wan=self.is_wan, rdtype=self.rdtype)
        addresses = yield from self._records_at(address)
        if self.rdtype == RdataType.ANY:
            return self._with(addresses + meta, [])
        return self._with(addresses, meta if self.rules.meta_txt else [])

    def _with(self, answers: list[Record], additional: list[Record]) -> Reply:
        if not answers:
            return Reply(authority=[self.soa])
        return Reply([AnswerRecord(each) for each in answers], additional=additional)

    def _connect(self, lookup: Lookup) -> Steps[Reply]:
        """Answer `SERVICE.connect`.

        As in Consul, `a.web.connect` means the service `web`, unless there is a service `a.web`.
        """
        if "." in lookup.name and not is_listed((yield from _dotted(lookup)), lookup.name):
            lookup = replace(lookup, name=lookup.name.rpartition(".")[2])
        return (yield from self._service(lookup))

    def _service(self, lookup: Lookup) -> Steps[Reply]:
        lookup, found = yield from choose_reading(lookup, self.rules)
        strict = self.rules.only_passing
        self.ttl = self.rules.service_ttl(lookup.name)
        wanted = self._healthy(lookup, found)
        if wanted.prefers_zone and self.rules.locality:
            asked = selected(lookup, found)
            near = traffic.preferred(asked, self.rules.locality, only_passing=strict)
            if not any(map(self._has_family, near)):
                others = filter(self._has_family, asked)
                near = traffic.preferred(others, self.rules.locality, only_passing=strict) or near
            wanted = self._offer(near)
        if not wanted.instances:
            healthy = [each for each in found if traffic.is_healthy(each, only_passing=strict)]
            dotted = yield from _dotted(lookup, is_optional=True)
            below = has_services_below(dotted, ".".join(lookup.labels))
            return self._no_such_name(has_names_below=below or _has_names_below(lookup, healthy))
        if lookup.is_srv_only:
            return self._no_data()
        if self._exceeds_pool(wanted):
            self.is_reusable &= self.question.records_max < SRV_POOL_MAX and (yield MayKeep())
        # Host names need a lookup each time.
        self.is_reusable &= wanted.has_only_ips
        return (yield from self._instances(wanted, lookup.port))

    def _healthy(self, lookup: Lookup, found: list[InstanceHealth]) -> Offer:
        """Return the healthy instances with the tag and the port of a lookup.

        Only the pages of `found` that have changed are looked at.
        """
        strict = self.rules.only_passing

        def offer(rows: Sequence[InstanceHealth]) -> Offer:
            asked = selected(lookup, rows)
            return self._offer([it for it in asked if traffic.is_healthy(it, only_passing=strict)])

        question = self._asked, self.rdtype, self.owner, self.ttl, self.is_wan
        how = Offer, question, lookup.tag, lookup.port, strict
        return Offer.joined(by_page(found, how, offer, Offer.size))

    def _offer(self, instances: list[InstanceHealth]) -> Offer:
        wan = self.is_wan
        hosts = {records.host_of(each, RdataType.SRV, wan=wan) for each in instances}
        offer = Offer(
            instances,
            weights=set(map(traffic.weight_of, instances)),
            has_only_ips=all(map(records.ip_of, hosts)),
            fails_open=any(each.fails_open for each in instances),
            prefers_zone=traffic.zone_percent(instances) is not None,
        )
        if self.rdtype in _ADDRESS_TYPES:
            answer_of = cache(self._address_answer)
            for each in instances:
                if answer := answer_of(self._host_of(each)):
                    offer.add_address(answer, traffic.weight_of(each))
        return offer

    def _has_family(self, instance: InstanceHealth) -> bool:
        """Whether the instance has a host name, or an address of the requested IP family."""
        host = self._host_of(instance)
        return records.ip_of(host) is None or self._address_answer(host) is not None

    def _exceeds_pool(self, offer: Offer) -> bool:
        return self.rdtype == RdataType.SRV and len(offer.instances) > SRV_POOL_MAX

    def _find(self, lookup: Lookup) -> Steps[Reply]:
        self.is_reusable = False
        client = self.question.subnet or self.question.client
        request = LookupRequest(
            name=fold(lookup.name),
            client=client,
            locality=self.rules.locality,
        )
        found: LookupResult = yield Find(lookup.kind.value, request, lookup.datacenter)
        if not found.instances:
            return self._no_such_name(has_names_below=found.has_names_below)
        near = list(found.instances)
        if len(near) < len(found.in_all_zones) and not any(map(self._has_family, near)):
            others = list(filter(self._has_family, found.in_all_zones))
            near = traffic.nearest(others, (), request.locality) or near
        if found.ttl_ns is None:
            self.ttl = self.rules.service_ttl(found.service)
        else:
            self.ttl = ttl_seconds(found.ttl_ns)
        self.datacenter = found.datacenter or self.datacenter
        return (yield from self._instances(self._offer(near), is_sorted=found.is_sorted))

    def _address(self, digits: str) -> Reply:
        rdtype = {8: RdataType.A, 32: RdataType.AAAA}.get(len(digits))
        if rdtype is None or not all(digit in string.hexdigits for digit in digits):
            return self._no_such_name()
        record = records.make_record(self.owner, self.ttl, rdtype, bytes.fromhex(digits))
        if self.rdtype in (rdtype, RdataType.ANY):
            return Reply([AnswerRecord(record)])
        return Reply(authority=[self.soa], additional=[record])

    # Instances

    def _instances(self, offer: Offer, port: str = "", *, is_sorted: bool = False) -> Steps[Reply]:
        """Build the reply for these instances.

        A reply that will be cached has all of them, up to `SRV_POOL_MAX` for SRV. Any other reply
        has only as many as one response needs, in random order.

        `port` is the name of a port. With `is_sorted`, the order wins over chance and weights.
        """
        limit = len(offer.instances) if self.is_reusable else self.question.records_max + 1
        answers = []
        most = limit
        is_cut = self.is_reusable and self._exceeds_pool(offer)
        keeps_order = is_sorted or (self.is_reusable and not is_cut)
        if self.rdtype == RdataType.SRV:
            found = offer.instances if keeps_order else _at_random(offer.instances, self.rng)
            answers = yield from self._srv(found, port, SRV_POOL_MAX if is_cut else limit)
        elif self.rdtype in _ADDRESS_TYPES:
            is_weighted = len(offer.weights) > 1
            answers = [it for it, weight in offer.addresses.items() if weight or not is_weighted]
            most = min(limit, self.rules.a_record_limit or limit)
            if not answers:
                answers = yield from self._alias(offer, is_sorted=is_sorted)
            elif is_weighted and not is_sorted:
                return self._by_weight(offer, answers)
            elif not self.is_reusable:
                answers = list(
                    islice(answers if is_sorted else _at_random(answers, self.rng), most)
                )
        if not answers:
            return self._no_data()
        return Reply(
            answers,
            are_instances=True,
            draws_max=min(most, len(answers)) if self.is_reusable else 0,
            is_sample=is_cut and len(answers) == SRV_POOL_MAX,
            fails_open=offer.fails_open,
        )

    def _by_weight(self, offer: Offer, answers: list[AnswerRecord]) -> Reply:
        answers.sort(key=offer.addresses.__getitem__, reverse=True)
        pool = Reply(
            answers,
            are_instances=True,
            draws_max=self.rules.a_record_limit or len(answers),
            cuts=_cuts(map(offer.addresses.__getitem__, answers)),
            fails_open=offer.fails_open,
        )
        return pool if self.is_reusable else draw(pool, self.question.records_max, self.rng)

    def _alias(self, offer: Offer, *, is_sorted: bool) -> Steps[list[AnswerRecord]]:
        """Return one host name as the only alias, for instances without a suitable address.

        A CNAME excludes other records of its name (RFC 1034, 3.6.2).
        """
        found: Iterable[InstanceHealth] = offer.instances
        if len(offer.weights) > 1:
            found = filter(traffic.weight_of, found)
            found = found if is_sorted else traffic.in_weighted_order(found, self.rng.random)
        elif not is_sorted:
            found = _at_random(offer.instances, self.rng)
        names = (host for host in map(self._host_of, found) if host and not records.ip_of(host))
        if (name := next(names, None)) is None:
            return []
        return [AnswerRecord(each) for each in (yield from self._records_at(name))]

    def _host_of(self, instance: InstanceHealth) -> str:
        return records.host_of(self._without_loop(instance), self.rdtype, wan=self.is_wan)

    def _address_answer(self, host: str) -> AnswerRecord | None:
        """Return the record for an address; None for a host name or the wrong IP family."""
        record = records.address_record(self.owner, self.ttl, host)
        return (
            AnswerRecord(record) if record and records.matches_type(record, self.rdtype) else None
        )

    def _srv(
        self, found: Iterable[InstanceHealth], port: str, limit: int
    ) -> Steps[list[AnswerRecord]]:
        answers: dict[Record, AnswerRecord] = {}
        of_nodes: dict[str, tuple[WireName | None, list[Record]]] = {}
        for each in found:
            place = records.place_of(self._without_loop(each), wan=self.is_wan, port_name=port)
            if each.node.node not in of_nodes:
                of_nodes[each.node.node] = self._name_and_meta(each.node)
            node_name, meta = of_nodes[each.node.node]
            target = self._srv_target(node_name, place)
            if target is None:
                continue
            # A prepared query may return an instance with a critical check. It gets weight 0.
            weight = traffic.weight_of(each) if traffic.is_healthy(each) else 0
            record = records.srv_record(self.owner, self.ttl, weight, place.port, target)
            if record in answers:
                continue
            address = records.address_record(target, self.ttl, place.address)
            if address:
                about = [address]
            else:
                about = yield from self._follow(target, RdataType.A, self.question.records_max)
            answers[record] = AnswerRecord(record, (*about, *meta))
            if len(answers) == limit:
                break
        return list(answers.values())

    def _name_and_meta(self, node: Node) -> tuple[WireName | None, list[Record]]:
        if (name := self._name_of(node)) and self.rules.meta_txt:
            return name, records.meta_records(name, self.ttl, node.meta)
        return name, []

    def _without_loop(self, instance: InstanceHealth) -> InstanceHealth:
        """Avoid a CNAME loop: if an instance's address is the name asked for, use its node's."""
        address = instance.service.address
        if not address or address.lower().removesuffix(".") != self._asked:
            return instance
        return structs.replace(instance, service=structs.replace(instance.service, address=""))

    @cached_property
    def _asked(self) -> str:
        return b".".join(self.question.name.labels[:-1]).decode("utf-8", "replace").lower()

    def _name_of(self, node: Node) -> WireName | None:
        """Return the DNS name of a node, or None if DNS cannot express it."""
        return records.name_below(self.origin, node.node, "node", self.datacenter)

    def _srv_target(self, node: WireName | None, place: InstanceAddress) -> WireName | None:
        """Return the target name of an SRV record, or None if DNS cannot express it."""
        if records.ip_of(place.address) is None:
            return records.host_name(place.address)
        if node and not place.own:
            return node
        return records.address_name(self.origin, place.address, self.datacenter)

    def _records_at(self, address: str) -> Steps[list[Record]]:
        """Return the records of the requested name for an address, which may be a host name."""
        if record := records.address_record(self.owner, self.ttl, address):
            return [record] if records.matches_type(record, self.rdtype) else []
        target = records.host_name(address)
        if target is None:
            return []
        alias = records.name_record(self.owner, self.ttl, RdataType.CNAME, target)
        if self.rdtype == RdataType.CNAME:
            return [alias]
        wanted = RdataType.AAAA if self.rdtype == RdataType.AAAA else RdataType.A
        found = yield from self._follow(target, wanted)
        return [alias, *found]

    def _follow(
        self, target: WireName, rdtype: int, addresses_max: int = RECORDS_MAX
    ) -> Steps[list[Record]]:
        """Return the aliases and then the addresses of a name, from the catalog or a recursor."""
        self.is_reusable = False
        name, _ = dns.name.from_wire(target, 0)
        zone = zone_of(name, self.rules.domains)
        reply = Reply()
        if zone is None:
            reply = yield Recurse(name, rdtype)
        elif self.depth < ALIAS_DEPTH_MAX:
            question = structs.replace(self.question, name=name, rdtype=rdtype)
            search = replace(self, question=question, zone=zone, depth=self.depth + 1)
            reply = yield from search.reply()
        self.target = reply
        found = [each.record for each in reply.answers]
        aliases = [each for each in found if each.rdtype == RdataType.CNAME]
        addresses = [each for each in found if each.rdtype != RdataType.CNAME]
        return aliases + addresses[:addresses_max]


def choose_reading(lookup: Lookup, rules: Rules) -> Steps[tuple[Lookup, list[InstanceHealth]]]:
    """Decide where a dotted name splits into tag and service. Also return the instances.

    The first split that matches an instance wins. Health does not count, so that a failure never
    sends clients to another service. With access control, `primary.db` keeps meaning the service
    `db` while no instance has that tag, since a service `primary.db` may have another owner.
    """
    found: list[InstanceHealth] = yield Read(health_query(lookup), lookup.datacenter)
    is_owned = rules.has_acls and found and len(lookup.labels) == 2
    if len(lookup.labels) > 1 and not is_owned and not selected(lookup, found):
        dotted = yield from _dotted(lookup, is_optional=bool(found))
        for other in other_readings(lookup):
            if other.name == lookup.name or is_listed(dotted, other.name):
                instances: list[InstanceHealth] = yield Read(health_query(other), lookup.datacenter)
                if selected(other, instances):
                    return other, instances
    return lookup, found


def health_query(lookup: Lookup) -> ServiceHealth:
    """Return the query for a service's instances.

    It ignores tag, port and case, so that all DNS names of the service share one cached result.
    """
    return ServiceHealth(name=fold(lookup.name), connect=lookup.kind is LookupKind.CONNECT)


def _dotted(lookup: Lookup, *, is_optional: bool = False) -> Steps[list[str]]:
    return (yield Read(DottedServices(), lookup.datacenter, is_optional)) or []


def selected(lookup: Lookup, found: Sequence[InstanceHealth]) -> Sequence[InstanceHealth]:
    if lookup.tag:
        tags = wanted_tags([lookup.tag])
        found = [each for each in found if has_tags(each.service.tags, tags)]
    if lookup.port:
        found = [each for each in found if records.port_named(each, lookup.port)]
    return found


def _has_names_below(lookup: Lookup, healthy: list[InstanceHealth]) -> bool:
    """Whether valid DNS names exist below this name, as `a.b.web` lies below `b.web`.

    They arise from tags with dots, and from the forms `PORT.port` and `_SERVICE._TAG`.
    """
    if lookup.name.startswith("_"):
        return True  # assume so, because finding out would need a scan of the catalog
    ending = f"{lookup.port}.port" if lookup.port else lookup.tag
    names = [tag for each in healthy for tag in each.service.tags or ()]
    names += [f"{port.name}.port" for each in healthy for port in each.service.ports or ()]
    return any(fold(name).endswith(f".{fold(ending)}") for name in names)


def _wire(name: Name) -> WireName:
    return records.name_bytes(name.labels)
