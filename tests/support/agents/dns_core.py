"""The DNS core on a state in memory: takes questions, and returns the sections of the reply as
text.

A section is a list of lines `owner ttl TYPE data`, in the order of the packet.
"""

import random
from collections.abc import Mapping
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import dns.name
import dns.rdata
import dns.rdatatype
import msgspec
from dns.rcode import Rcode
from dns.rdatatype import RdataType

from registry.agent.lookups import LookupResult
from registry.config.values import AgentConfig, DnsConfig
from registry.errors import NoPath
from registry.features.dns.records import RECORD_FIELDS, AnswerRecord, Record, WireName
from registry.features.dns.resolver import (
    Find,
    MayKeep,
    Question,
    Read,
    Recurse,
    Reply,
    Step,
    draw,
    resolve,
)
from registry.features.dns.rules import Rules
from registry.features.queries import plugin as queries
from registry.state.base import Query, ReadOptions, ReadResult
from support.agents.state import Replica

#: The time of all questions. It becomes the SOA serial number, so it must be easy to recognize.
NOW_S = 1_700_000_000


_LOOKUPS = queries.registry_agent.function(AgentConfig()).lookups


@dataclass(slots=True)
class _Caller:
    """The part of a `Caller` that lookups without failover use."""

    replica: Replica
    datacenter: str
    agent = SimpleNamespace(node_name="n1", config=AgentConfig())
    is_home = True
    token: str = ""
    views: None = None  # reads in the default mode use none

    async def read[T](self, query: Query[T], options: ReadOptions) -> ReadResult[T]:
        return ReadResult(index=1, value=self.replica.ask(query))


def _find(step: Find, caller: Any) -> LookupResult:
    """Run a lookup without an event loop, because its reads never wait."""
    try:
        next(_LOOKUPS[step.kind](caller, step.request, ReadOptions()).__await__())
    except StopIteration as end:
        found: LookupResult = end.value
        return found
    raise AssertionError("the lookup waits")


@dataclass(slots=True)
class DnsCore:
    """The DNS core of agent "n1" in dc1, with everything that it can read.

    `elsewhere` has the states of other datacenters, `known` the answers of recursors for other
    names.
    """

    replica: Replica = field(default_factory=Replica)
    elsewhere: Mapping[str, Replica] = field(default_factory=dict)
    known: Mapping[str, list[Record]] = field(default_factory=dict)
    dns: DnsConfig = field(default_factory=DnsConfig)
    config: Mapping[str, Any] = field(default_factory=dict)
    seed: int = 1

    def reply(self, name: str, rdtype: str = "A", **more: Any) -> Reply | None:
        config = AgentConfig(node_name="n1", dns_config=self.dns, **self.config)
        rules = Rules.from_config(config)
        wanted = dns.rdatatype.from_text(rdtype)
        question = Question(dns.name.from_text(name), wanted, **more)
        rng = random.Random(self.seed)
        steps = resolve(question, rules, rng, NOW_S)
        try:
            step = next(steps)
            while True:
                try:
                    result = self._done(step)
                except NoPath as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(result)
        except StopIteration as end:
            reply: Reply | None = end.value
            return reply and draw(reply, question.records_max, rng)

    def _done(self, step: Step) -> Any:
        if isinstance(step, MayKeep):
            return True
        if isinstance(step, Recurse):
            return Reply(list(map(AnswerRecord, self.known.get(step.name.to_text(), []))))
        if step.datacenter not in ("", "dc1") and step.datacenter not in self.elsewhere:
            raise NoPath
        replica = self.elsewhere.get(step.datacenter, self.replica)
        if isinstance(step, Read):
            return replica.ask(step.query)
        return _find(step, _Caller(replica, step.datacenter or "dc1"))

    def answer(self, name: str, rdtype: str = "A", **more: Any) -> list[str]:
        """Return the answer section, or the error as a list, such as ["NXDOMAIN"]."""
        reply = self.reply(name, rdtype, **more)
        assert reply is not None, "a name of ours"
        if reply.rcode != Rcode.NOERROR:
            assert not reply.answers
            return [Rcode(reply.rcode).name]
        return [shown(each.record, name) for each in reply.answers]

    def additional(self, name: str, rdtype: str = "A", **more: Any) -> list[str]:
        reply = self.reply(name, rdtype, **more)
        assert reply is not None, "a name of ours"
        records = [record for each in reply.answers for record in each.additional]
        return [shown(each, name) for each in (*records, *reply.additional)]

    def authority(self, name: str, rdtype: str = "A", **more: Any) -> list[str]:
        reply = self.reply(name, rdtype, **more)
        assert reply is not None, "a name of ours"
        return [shown(each, name) for each in reply.authority]

    def configured(self, **changes: Any) -> DnsCore:
        """Change keys of `dns_config`, and return this object."""
        self.dns = msgspec.structs.replace(self.dns, **changes)
        return self


def wire(name: str) -> WireName:
    return dns.name.from_text(name).to_wire() or b""


def shown(record: Record, asked: str) -> str:
    owner, _ = dns.name.from_wire(record.owner or wire(asked), 0)
    rdtype, _, ttl, _ = RECORD_FIELDS.unpack_from(record.body)
    return f"{owner} {ttl} {RdataType.make(rdtype).name} {data_of(record)}"


def data_of(record: Record) -> str:
    """Return the data of a record as text."""
    rdtype, rdclass, _, size = RECORD_FIELDS.unpack_from(record.body)
    return dns.rdata.from_wire(rdclass, rdtype, record.body, RECORD_FIELDS.size, size).to_text()
