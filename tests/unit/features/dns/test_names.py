"""Parsing of names."""

import dns.name
import pytest
from dns.rdatatype import RdataType

from registry.features.dns.names import (
    Lookup,
    LookupKind,
    domain_name,
    labels_of,
    parse,
    reversed_address,
    zone_of,
)

CONSUL = dns.name.from_text("consul.")
LONG = "a" * 63


@pytest.mark.parametrize(
    ("name", "lookup"),
    [
        ("consul", Lookup(LookupKind.ZONE)),
        ("n1.node.consul", Lookup(LookupKind.NODE, "n1")),
        ("N1.Node.DC2.Consul", Lookup(LookupKind.NODE, "N1", "", "dc2")),
        ("n1.example.com.node.consul", Lookup(LookupKind.NODE, "n1.example.com")),
        ("web.service.consul", Lookup(LookupKind.SERVICE, "web")),
        ("v1.web.service.consul", Lookup(LookupKind.SERVICE, "web", "v1")),
        ("v1.2.3.web.service.consul", Lookup(LookupKind.SERVICE, "web", "v1.2.3")),
        ("node.web.service.dc2.consul", Lookup(LookupKind.SERVICE, "web", "node", "dc2")),
        ("_web._tcp.service.consul", Lookup(LookupKind.SERVICE, "web")),
        ("_web._TCP.service.consul", Lookup(LookupKind.SERVICE, "web")),
        ("_web._v1.service.dc2.consul", Lookup(LookupKind.SERVICE, "web", "v1", "dc2")),
        ("http.port.web.service.consul", Lookup(LookupKind.SERVICE, "web", port="http")),
        ("Http.PORT.web.service.dc2.consul", Lookup(LookupKind.SERVICE, "web", "", "dc2", "Http")),
        ("port.web.service.consul", Lookup(LookupKind.SERVICE, "web", "port")),
        ("v1.http.port.web.service.consul", Lookup(LookupKind.SERVICE, "web", "v1.http.port")),
        ("web.connect.consul", Lookup(LookupKind.CONNECT, "web")),
        ("near.est.query.consul", Lookup(LookupKind.QUERY, "near.est")),
        ("a_b.query.consul", Lookup(LookupKind.QUERY, "a_b")),
        ("my_svc.service.consul", Lookup(LookupKind.SERVICE, "my_svc")),
        ("blue.my_svc.service.dc2.consul", Lookup(LookupKind.SERVICE, "my_svc", "blue", "dc2")),
        ("_my_svc._tcp.service.consul", Lookup(LookupKind.SERVICE, "my_svc")),
        ("my_host.node.consul", Lookup(LookupKind.NODE, "my_host")),
        ("7f000001.addr.consul", Lookup(LookupKind.ADDRESS, "7f000001")),
        (f"{LONG}.service.consul", Lookup(LookupKind.SERVICE, LONG)),
    ],
    ids=lambda value: value if isinstance(value, str) and len(value) < 60 else "",
)
def test_forms_of_names(name: str, lookup: Lookup) -> None:
    assert parse(dns.name.from_text(name), CONSUL, RdataType.A) == lookup


@pytest.mark.parametrize(
    "name",
    [
        "web.service.dc1.more.consul",
        "a.b.addr.consul",
        "web.service.default.ns.consul",
        "web.service.other.peer.consul",
        "web.service.http.port.dc1.consul",
    ],
)
def test_unknown_name_forms(name: str) -> None:
    assert parse(dns.name.from_text(name), CONSUL, RdataType.A) is None


def test_srv_names_need_no_keyword() -> None:
    name = dns.name.from_text("_web._v1.dc2.consul")
    assert parse(name, CONSUL, RdataType.SRV) == Lookup(LookupKind.SERVICE, "web", "v1", "dc2")


def test_the_longest_matching_domain_wins() -> None:
    domains = (CONSUL, domain_name("sub.consul"))
    assert zone_of(dns.name.from_text("web.SUB.Consul"), domains) == domains[1]
    assert zone_of(dns.name.from_text("web.consul"), domains) == domains[0]
    assert zone_of(dns.name.from_text("consul.example"), domains) is None


def test_an_invalid_domain() -> None:
    with pytest.raises(ValueError, match=r'"a\.\.b" is not a domain name'):
        domain_name("a..b")


@pytest.mark.parametrize(
    ("text", "labels"),
    [
        ("n1", (b"n1",)),
        ("n1.example", (b"n1", b"example")),
        ("ä", (b"\xc3\xa4",)),
        ("", None),
        ("a..b", None),
        ("a" * 64, None),
    ],
)
def test_labels(text: str, labels: tuple[bytes, ...] | None) -> None:
    assert labels_of(text) == labels


@pytest.mark.parametrize(
    ("name", "address"),
    [
        ("4.3.2.1.in-addr.arpa", "1.2.3.4"),
        (
            "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.B.D.0.1.0.0.2.ip6.arpa",
            "2001:db8::1",
        ),
        ("3.2.1.in-addr.arpa", None),
        ("x.3.2.1.in-addr.arpa", None),
        ("arpa", None),
        ("1.2.3.4.example", None),
    ],
)
def test_reversed_addresses(name: str, address: str | None) -> None:
    assert reversed_address(dns.name.from_text(name)) == address
