"""Parses names below our domain, and reverse names under `arpa`.

    NODE.node[.DC].DOMAIN                        [TAG.]SERVICE.service[.DC].DOMAIN
    QUERY.query[.DC].DOMAIN                      _SERVICE._TAG[.service][.DC].DOMAIN
    HEXADECIMAL.addr[.DC].DOMAIN                 SERVICE.connect[.DC].DOMAIN, .ingress
    PORT.port.SERVICE.service[.DC].DOMAIN        where PORT is the name of one of several ports

Names are parsed from the end, so a tag or a query may be named like one of these keywords. Names
are case-insensitive and may contain any character: clients also look up names such as `my_service`.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum

import dns.exception
import dns.name
import dns.reversename
from dns.name import Name
from dns.rdatatype import RdataType

_ARPA = dns.name.from_text("arpa.")


class LookupKind(Enum):
    ZONE = "zone"  # the domain itself
    BRANCH = "branch"  # only a part of other names, such as `service.dc1`
    NODE = "node"
    SERVICE = "service"
    CONNECT = "connect"
    INGRESS = "ingress"
    QUERY = "query"
    ADDRESS = "addr"


_KINDS = {kind.value: kind for kind in LookupKind if kind.value not in ("zone", "branch")}


@dataclass(frozen=True, slots=True)
class Lookup:
    """A parsed name: what to look up, and in which datacenter ("" for the local one)."""

    kind: LookupKind
    name: str = ""
    tag: str = ""
    datacenter: str = ""
    port: str = ""  # name of a port; "" for the default port
    is_srv_only: bool = False  # `_SERVICE._TAG` without `service` has no other records


def domain_name(text: str) -> Name:
    """Parse a configured domain name. Raise `ValueError` if it is invalid."""
    try:
        return dns.name.from_text(text or ".")
    except dns.exception.DNSException as error:
        raise ValueError(f'"{text}" is no domain name') from error


def labels_of(text: str) -> tuple[bytes, ...] | None:
    """Return the labels of a node or service name, or None if a label is empty or over 63 bytes."""
    labels = tuple(label.encode("utf-8", "replace") for label in text.split("."))
    return labels if all(0 < len(label) <= 63 for label in labels) else None


def zone_of(name: Name, domains: tuple[Name, ...]) -> Name | None:
    """Return the longest of our domains that contains `name`, or None."""
    found = [domain for domain in domains if name.is_subdomain(domain)]
    return max(found, key=len, default=None)


def parse(name: Name, zone: Name, rdtype: int) -> Lookup | None:
    """Parse a name in one of our domains. Return None if it has none of the supported forms."""
    count = len(name.labels) - len(zone.labels)
    if not count:
        return Lookup(LookupKind.ZONE)
    labels = [label.decode("utf-8", "replace") for label in name.labels[:count]]
    for at in range(count - 1, -1, -1):
        kind = _KINDS.get(labels[at].lower())
        if kind is not None:
            return _lookup(kind, labels[:at], labels[at + 1 :])
    for at in range(count - 1, -1, -1):
        if labels[at].startswith("_"):
            found = _lookup(LookupKind.SERVICE, labels[: at + 1], labels[at + 1 :])
            return found and replace(found, is_srv_only=rdtype != RdataType.SRV)
    return Lookup(LookupKind.BRANCH, datacenter=labels[0].lower()) if count == 1 else None


def _lookup(kind: LookupKind, before: list[str], after: list[str]) -> Lookup | None:
    """`before` and `after` are the labels on both sides of the keyword."""
    if len(after) > 1:
        return None
    datacenter = after[0].lower() if after else ""
    if not before:
        return Lookup(LookupKind.BRANCH, datacenter=datacenter)
    if kind is LookupKind.SERVICE:
        return _service(before, datacenter)
    if kind in (LookupKind.NODE, LookupKind.QUERY):
        return Lookup(kind, ".".join(before), "", datacenter)
    return Lookup(kind, before[0], "", datacenter) if len(before) == 1 else None


def _service(before: list[str], datacenter: str) -> Lookup:
    """Parse `[TAG.]SERVICE`, `_SERVICE._TAG` (RFC 2782) or `PORT.port.SERVICE`.

    A tag in the first form may contain dots, but a tag `x.port` would be read as a port.
    """
    if len(before) == 3 and before[1].lower() == "port":
        return Lookup(LookupKind.SERVICE, before[2], "", datacenter, port=before[0])
    if len(before) == 2 and all(label.startswith("_") for label in before):
        name, tag = before[0][1:], before[1][1:]
        tag = "" if tag.lower() == "tcp" else tag
    else:
        name, tag = before[-1], ".".join(before[:-1])
    return Lookup(LookupKind.SERVICE, name, tag, datacenter)


def reverse_zone_of(name: Name) -> Name | None:
    """Return `in-addr.arpa` or `ip6.arpa` if the name is in it, else None."""
    return zone_of(name, (dns.reversename.ipv4_reverse_domain, dns.reversename.ipv6_reverse_domain))


def reversed_address(name: Name) -> str | None:
    """Return the IP address of a name under `in-addr.arpa` or `ip6.arpa`, or None."""
    if not name.is_subdomain(_ARPA):
        return None
    try:
        return dns.reversename.to_address(name)
    except (dns.exception.DNSException, ValueError):
        return None
