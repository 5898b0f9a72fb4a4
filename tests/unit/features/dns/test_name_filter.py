"""A name that does not exist costs no scan of the catalog, and the answers stay the same."""

import ipaddress
import math
import random
from unittest.mock import Mock

import dns.message
import dns.query
import pytest
from dns.rcode import Rcode

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.acl.rules import AclRule
from registry.features.dns.name_filter import NameFilter
from registry.features.dns.names_below import HasNamesBelow
from registry.server import long_reads
from registry.server.reads import paged_cache
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.queries import FindAddress
from registry.testing.agent_thread import agent_thread
from registry.values.catalog import Service
from support.agents.state import Replica

NODES = ["a", "a.EU", "b.a.eu", "b\0.us", "é.Süd"]
IPS = ["10.0.0.1", "10.0.0.11", "10.1.0.1", "2001:db8::1", "2001:db8::2"]
ADDRESSES = [*IPS, "::ffff:10.0.0.1", "2001:DB8:0::1", "host.example.com"]
REVERSE = [ipaddress.ip_address(ip).reverse_pointer for ip in IPS]
QUERIES: list[HasNamesBelow | FindAddress] = [
    *(HasNamesBelow(kind="node", name=name) for name in ("a", "eu", "A.eu", "u", "us", "süd")),
    *(HasNamesBelow(kind="address", name=name) for name in REVERSE),
    *(HasNamesBelow(kind="address", name=name.split(".", 2)[2]) for name in REVERSE),
    *(FindAddress(address=address) for address in ADDRESSES if address != "host.example.com"),
]


async def test_the_answers_equal_those_of_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paged_cache, "PAGE_BYTES", 40)
    rng = random.Random(1)
    replica = Replica()
    cache = NameFilter(replica.machine)
    limited = Permissions([AclRule("node", "a", True, "deny")], "allow")
    for step in range(300):
        node = rng.choice(NODES)
        service = Service(id=rng.choice("xy"), name="web", address=rng.choice(["", *ADDRESSES]))
        added = Register(node=node, address=rng.choice(ADDRESSES), service=service)
        removed = Deregister(node=node, service_id=rng.choice(["", "x"]))
        replica.apply(rng.choice([added, removed]))
        monkeypatch.setattr(long_reads, "FIRST_SLICE_S", math.inf if step % 20 else -1.0)
        for query in rng.sample(QUERIES, 8):
            permissions = rng.choice([ALL_PERMISSIONS, limited])
            expected = query.run_as(permissions, replica.machine.reader)
            assert await cache.find(query, permissions) == expected, (step, query)


def test_a_missing_name_runs_no_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    scan = Mock(side_effect=AssertionError)
    monkeypatch.setattr(HasNamesBelow, "run_as", scan)
    monkeypatch.setattr(FindAddress, "run_as", scan)
    with agent_thread() as agent:
        address = agent.client.get("/v1/agent/self").json()["DebugConfig"]["DNSAddrs"][0]
        for name in ("none.node.consul", "9.9.9.9.in-addr.arpa", "9.9.in-addr.arpa"):
            question = dns.message.make_query(name, "PTR")
            reply = dns.query.tcp(question, "127.0.0.1", 30, int(address.rpartition(":")[2]))
            assert reply.rcode() == Rcode.NXDOMAIN
    assert not scan.called
