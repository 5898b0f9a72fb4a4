"""Negative answers follow RFC 2308, RFC 6604 and RFC 8020."""

from collections.abc import Iterator

import dns.message
import dns.query
import dns.rcode
import pytest

from registry.testing.agent_thread import agent_thread


@pytest.fixture(scope="module")
def port() -> Iterator[int]:
    config = {"alt_domain": "a.b.consul", "dns_config": {"soa": {"min_ttl": 7}}}
    with agent_thread(config=config) as agent:
        service = {"Service": "web", "Tags": ["v1.eu"], "Port": 80}
        nodes = {"h.rack": "10.1.2.3", "broken": "none.node.consul", "alias": "h.rack.node.consul"}
        for node, address in nodes.items():
            body = {"Node": node, "Address": address, "Service": service if "." in node else None}
            agent.client.put("/v1/catalog/register", json_body=body)
        query = {"Name": "web.prod", "Service": {"Service": "web"}}
        agent.client.request("POST", "/v1/query", json_body=query)
        address = agent.client.get("/v1/agent/self").json()["DebugConfig"]["DNSAddrs"][0]
        yield int(address.rpartition(":")[2])


NO_DATA = """service node dc1 service.dc1 query addr _tcp.service _tcp _web._tcp eu.web.service
rack.node prod.query b h.rack.node/MX web.service/TXT 0a010203.addr/AAAA"""
NO_NAME = "none dc9 service.dc9 none.service us.web.service ack.node none.query abc.addr _no._tcp"


@pytest.mark.parametrize(
    ("name", "rcode", "zone", "aliases"),
    [
        *((name, "NOERROR", "consul.", 0) for name in NO_DATA.split()),
        *((name, "NXDOMAIN", "consul.", 0) for name in NO_NAME.split()),
        ("service.a.b", "NOERROR", "a.b.consul.", 0),
        ("broken.node", "NXDOMAIN", "consul.", 1),
        ("alias.node/AAAA", "NOERROR", "consul.", 1),
        ("1.10.in-addr.arpa.", "NOERROR", "in-addr.arpa.", 0),
        ("3.2.1.10.in-addr.arpa./TXT", "NOERROR", "in-addr.arpa.", 0),
    ],
)
def test_negative_answers(port: int, name: str, rcode: str, zone: str, aliases: int) -> None:
    name, _, rdtype = name.partition("/")
    question = dns.message.make_query(
        name if name.endswith(".") else f"{name}.consul.", rdtype or "A"
    )
    reply = dns.query.tcp(question, "127.0.0.1", 30, port)
    assert (dns.rcode.to_text(reply.rcode()), len(reply.answer)) == (rcode, aliases)
    [soa] = reply.authority
    assert (soa.name.to_text(), soa.ttl, soa[0].minimum) == (zone, 7, 7)
