"""Reads a text that was pasted from an alert: an id, an address, a URL, a DNS name or a label."""

from __future__ import annotations

from ipaddress import IPv6Address
from typing import NamedTuple
from urllib.parse import urlsplit

from registry.values.catalog import fold

#: Characters that surround a word in a sentence or in a list of labels.
_AROUND = " \t\r\n\"'`,;(){}<>"

_DEFAULT_PORTS = {"http": 80, "https": 443}


class Pasted(NamedTuple):
    """The possible meanings of one text. All are in lower case; "" and 0 mean none."""

    #: The whole text. A label has no quotes around its value: `zone=a`.
    text: str
    #: The value of a label, else the whole text.
    value: str
    #: The spellings of the host, if the value is an address or a URL.
    hosts: frozenset[str]
    port: int
    #: The names that a node may have, if the host is a domain name.
    nodes: frozenset[str]
    #: Of `TAG.SERVICE.service.DOMAIN`.
    service: str
    tag: str


def read_pasted(given: str) -> Pasted:
    text = value = fold(given).strip(_AROUND).rstrip(".")
    key, equals, rest = text.partition("=")
    if equals and "/" not in key:  # otherwise it is the query of a URL
        value = rest.strip(_AROUND)
        text = f"{key.strip()}={value}"
    hosts, port = _address(value)
    name = min(hosts, default="")
    labels = name.split(".")
    return Pasted(text, value, hosts, port, _node_names(labels), *_service_name(labels))


def _address(value: str) -> tuple[frozenset[str], int]:
    """The spellings of the host and the port, or no hosts if the value is no address."""
    is_bare_ipv6 = value.count(":") > 1 and "[" not in value and "/" not in value
    try:
        url = urlsplit(f"//[{value}]" if is_bare_ipv6 else value if "//" in value else f"//{value}")
        host, port = (url.hostname or "").rstrip("."), url.port or _DEFAULT_PORTS.get(url.scheme, 0)
        spellings = {host}
        if ":" in host:
            address = IPv6Address(host.partition("%")[0])
            spellings |= {address.compressed, address.exploded}
    except ValueError:
        return frozenset(), 0
    return frozenset(spellings - {""}), port


def _node_names(labels: list[str]) -> frozenset[str]:
    """The name in `NODE.node.DOMAIN`, else the first label of a domain name."""
    if "node" in labels[1:-1]:
        return frozenset({".".join(labels[: labels.index("node", 1)])})
    is_domain = len(labels) > 1 and not labels[-1].isdigit() and "service" not in labels[1:-1]
    return frozenset(labels[:1] if is_domain and labels[0] else ())


def _service_name(labels: list[str]) -> tuple[str, str]:
    """The service and the tag that a DNS name asks for."""
    if "service" not in labels[1:-1]:
        return "", ""
    *before, last = labels[: labels.index("service", 1)]
    if len(before) == 1 and before[0].startswith("_") and last.startswith("_"):  # RFC 2782
        return before[0][1:], "" if last in ("_tcp", "_udp") else last[1:]
    return last, ".".join(before)
