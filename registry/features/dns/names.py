"""Parses names below our domain, and reverse names under `arpa`.

    NODE.node[.DC].DOMAIN                        [TAG.]SERVICE.service[.DC].DOMAIN
    QUERY.query[.DC].DOMAIN                      _SERVICE._TAG[.service][.DC].DOMAIN
    HEXADECIMAL.addr[.DC].DOMAIN                 SERVICE.connect[.DC].DOMAIN
    PORT.port.SERVICE.service[.DC].DOMAIN        where PORT is the name of one of several ports
    _QUERY._ANY.query[.DC].DOMAIN                SERVICE.virtual[.DC].DOMAIN

In place of `.DC`, a name may have `.DC.dc` and `.PORT.port`, in any order.
Names are parsed from the end, so a tag or a query may be named like one of these keywords. Names
are case-insensitive and may contain any character: clients also look up names such as `my_service`.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from enum import Enum

import dns.exception
import dns.name
import dns.reversename
from dns.name import Name
from dns.rdatatype import RdataType

from registry.characters import fold

_ARPA = dns.name.from_text("arpa.")


class LookupKind(Enum):
    ZONE = "zone"  # the domain itself
    BRANCH = "branch"  # a suffix of valid names, such as `service.dc1`
    NODE = "node"
    SERVICE = "service"
    CONNECT = "connect"
    VIRTUAL = "virtual"
    QUERY = "query"
    ADDRESS = "addr"


_KINDS = {kind.value: kind for kind in LookupKind if kind.value not in ("zone", "branch")}

#: Labels that qualify the preceding label, as in `east.dc`. Consul's qualifiers for peers,
#: namespaces and partitions are not supported.
_QUALIFIERS = ("dc", "port")


@dataclass(frozen=True, slots=True)
class Lookup:
    """A parsed name: what to look up, and in which datacenter ("" for the local one)."""

    kind: LookupKind
    name: str = ""
    tag: str = ""
    datacenter: str = ""
    port: str = ""  # name of a port; "" for the default port
    is_srv_only: bool = False  # the form `_SERVICE._TAG`, without `.service`, has only SRV records
    #: The labels before `service`, for `other_readings`. Empty for the form of RFC 2782, which is
    #: not ambiguous.
    labels: tuple[str, ...] = field(default=(), compare=False)


def domain_name(text: str) -> Name:
    """Parse a configured domain name. Raise `ValueError` if it is invalid."""
    try:
        return dns.name.from_text(text or ".")
    except dns.exception.DNSException as error:
        raise ValueError(f'"{text}" is not a domain name') from error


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
    words = [*map(fold, labels)]
    for at in range(count - 1, -1, -1):
        is_port = words[at + 1 : at + 2] == ["port"] and "service" in words[:at]
        if (kind := _KINDS.get(words[at])) and not is_port:
            return _lookup(kind, labels[:at], words[at + 1 :], rdtype)
    for at in range(count - 1, -1, -1):
        if labels[at].startswith("_"):
            found = _lookup(LookupKind.SERVICE, labels[: at + 1], words[at + 1 :], rdtype)
            return found and replace(found, is_srv_only=rdtype != RdataType.SRV)
    is_half = count % 2 and words[0] in _QUALIFIERS
    return _lookup(LookupKind.BRANCH, [], words[1:] if is_half else words, rdtype)


def _lookup(kind: LookupKind, before: list[str], after: list[str], rdtype: int) -> Lookup | None:
    """Build the `Lookup` from the labels before and after a keyword such as `service`."""
    if kind is LookupKind.ADDRESS and before:  # an address does not depend on the datacenter
        return Lookup(kind, before[0]) if len(before) == 1 else None
    if (given := _qualifiers(after)) is None:
        return None
    datacenter = given.get("dc", "")
    if not before:
        return Lookup(LookupKind.BRANCH, datacenter=datacenter)
    if kind is LookupKind.SERVICE:
        found = _service(before, datacenter)
        has_port = "port" in given and rdtype == RdataType.SRV  # as in Consul
        return replace(found, port=given["port"]) if has_port else found
    if kind is LookupKind.QUERY and _is_rfc_2782(before):
        return Lookup(kind, ".".join(before[:-1])[1:], "", datacenter)
    return Lookup(kind, ".".join(before), "", datacenter)


def _qualifiers(words: list[str]) -> dict[str, str] | None:
    if len(words) % 2:
        return {"dc": words[0]} if len(words) == 1 else None
    given = dict(zip(words[1::2], words[::2], strict=True))
    return given if all(each in _QUALIFIERS for each in given) else None


def _is_rfc_2782(labels: list[str]) -> bool:
    return len(labels) > 1 and labels[0].startswith("_") and labels[-1].startswith("_")


def _service(before: list[str], datacenter: str) -> Lookup:
    """Parse `[TAG.]SERVICE`, `_SERVICE._TAG` (RFC 2782) or `PORT.port.SERVICE`."""
    if len(before) == 3 and before[1].lower() == "port":
        found = Lookup(LookupKind.SERVICE, before[2], "", datacenter, port=before[0])
    elif _is_rfc_2782(before):
        name = ".".join(before[:-1])[1:]
        tag = before[-1][1:]
        return Lookup(LookupKind.SERVICE, name, "" if tag.lower() == "tcp" else tag, datacenter)
    else:
        found = Lookup(LookupKind.SERVICE, before[-1], ".".join(before[:-1]), datacenter)
    return replace(found, labels=tuple(before))


def other_readings(lookup: Lookup) -> Iterator[Lookup]:
    """Yield the other ways to split `[TAG.]SERVICE`, since tag and service may contain dots.

    The longest service name comes first, because ACLs protect service names but not tags.
    """
    labels = lookup.labels
    if len(labels) > 1 and not lookup.tag:  # `PORT.port` could also be a tag
        yield (lookup := replace(lookup, tag=".".join(labels[:-1]), port=""))
    for at in range(len(labels) - 1):
        yield replace(lookup, tag=".".join(labels[:at]), name=".".join(labels[at:]))


def reverse_zone_of(name: Name) -> Name | None:
    """Return `in-addr.arpa` or `ip6.arpa` if the name is in it, else None."""
    return zone_of(name, (dns.reversename.ipv4_reverse_domain, dns.reversename.ipv6_reverse_domain))


def reversed_address(name: Name) -> str | None:
    """Return the IP address of a name under `in-addr.arpa` or `ip6.arpa`, or None."""
    if not name.is_subdomain(_ARPA):
        return None
    try:
        return dns.reversename.to_address(name)
    except dns.exception.DNSException, ValueError:
        return None
