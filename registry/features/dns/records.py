"""Makes DNS records from nodes and service instances (compatibility.md, section 5.2).

Record data is kept in wire format, because a busy service has hundreds of records that are created,
compared, measured and written for every question.
"""

from __future__ import annotations

import ipaddress
import re
import struct
from collections.abc import Iterable
from dataclasses import dataclass, field

from dns.rdatatype import RdataType

from registry.config.values import Soa
from registry.features.dns.names import labels_of
from registry.values.catalog import CRITICAL, PASSING, InstanceHealth, Node, ServicePort

#: A name as its labels. The last label, the root, is empty.
NameLabels = tuple[bytes, ...]

#: Longest character string in a TXT record (RFC 1035, 3.3.14).
_TXT_BYTES_MAX = 255

#: Longest name, including a length byte per label (RFC 1035, 2.3.4).
NAME_BYTES_MAX = 255

#: Largest TTL of a record, in seconds (RFC 2181, section 8).
TTL_MAX = 2**31 - 1

#: Metadata keys with this prefix are left out of the TXT record, which then has only the value.
_VALUE_ONLY_PREFIX = "rfc1035-"

#: Name of the tagged address for clients in other datacenters.
_WAN = "wan"

_OUTER_BLANKS = re.compile(r"\A[ \t]+|(?<![ \t])[ \t]+\Z")

_SRV = struct.Struct("!HHH")
#: Offset of the target in the data of an SRV record, after priority, weight and port.
SRV_TARGET_AT = _SRV.size
_SOA = struct.Struct("!IIIII")


@dataclass(frozen=True, slots=True)
class Record:
    """A record with uncompressed data.

    An SRV record also has its target as labels, so that later names in the packet can point to it.
    """

    owner: NameLabels
    ttl: int  # seconds
    rdtype: int
    data: bytes
    target: NameLabels = field(default=(), compare=False)


@dataclass(frozen=True, slots=True)
class AnswerRecord:
    """A record of the answer section and its additional records. Truncation drops them together."""

    record: Record
    additional: tuple[Record, ...] = ()


@dataclass(frozen=True, slots=True)
class InstanceAddress:
    """How clients reach an instance: an IP address or host name, and a port."""

    address: str
    port: int
    own: bool  # the instance's own address, not its node's


def port_named(instance: InstanceHealth, name: str) -> ServicePort | None:
    """Return the port with this name (case-insensitive), or None."""
    ports = instance.service.ports or ()
    return next((port for port in ports if port.name.lower() == name.lower()), None)


def place_of(instance: InstanceHealth, *, wan: bool, port_name: str = "") -> InstanceAddress:
    """Return the address and port of an instance. Without `port_name`, use the default port.

    `wan` selects the address for clients in other datacenters. The port registered with that
    address replaces the default port only.
    """
    service = instance.service
    outside = (service.tagged_addresses or {}).get(_WAN) if wan else None
    address, port = service.address, service.port
    if outside is not None and outside.address:
        address, port = outside.address, outside.port or port
    named = port_named(instance, port_name) if port_name else None
    if named is not None and not named.default:
        port = named.port
    if address:
        return InstanceAddress(address, port, own=True)
    return InstanceAddress(address_of(instance.node, wan=wan), port, own=False)


def address_of(node: Node, *, wan: bool) -> str:
    outside = (node.tagged_addresses or {}).get(_WAN, "") if wan else ""
    return outside or node.address


def ip_of(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return the parsed IP address, or None if `text` is not one (for example a host name)."""
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        return None


def address_record(owner: NameLabels, ttl: int, text: str) -> Record | None:
    """Return an A or AAAA record, or None if `text` is not an IP address."""
    ip = ip_of(text)
    if ip is None:
        return None
    return Record(owner, ttl, RdataType.A if ip.version == 4 else RdataType.AAAA, ip.packed)


def matches_type(record: Record, rdtype: int) -> bool:
    """Whether an address record has the requested type. TXT and ANY accept both families."""
    types = (RdataType.A, RdataType.AAAA, RdataType.CNAME)
    return rdtype not in types or record.rdtype == rdtype


def srv_record(owner: NameLabels, ttl: int, weight: int, port: int, target: NameLabels) -> Record:
    # The catalog accepts any integer; DNS has 16 bits.
    weight, port = (min(max(0, each), 0xFFFF) for each in (weight, port))
    data = _SRV.pack(1, weight, port) + name_bytes(target)
    return Record(owner, ttl, RdataType.SRV, data, target)


def name_record(owner: NameLabels, ttl: int, rdtype: int, target: NameLabels) -> Record:
    """Return a record whose data is a name: CNAME, NS or PTR."""
    return Record(owner, ttl, rdtype, name_bytes(target))


def soa_record(zone: NameLabels, soa: Soa, now_s: int) -> Record:
    """Return the SOA record. Its serial number is the time, since answers may change any time."""
    names = name_bytes((b"ns", *zone)) + name_bytes((b"hostmaster", *zone))
    times = [min(each, TTL_MAX) for each in (soa.refresh, soa.retry, soa.expire, soa.min_ttl)]
    data = names + _SOA.pack(now_s & 0xFFFFFFFF, *times)
    return Record(zone, times[3], RdataType.SOA, data)


def name_bytes(labels: Iterable[bytes]) -> bytes:
    return b"".join([bytes((len(label),)) + label for label in labels])


def name_size(labels: NameLabels) -> int:
    return sum(map(len, labels)) + len(labels)


def below(zone: NameLabels, *labels: bytes) -> NameLabels | None:
    """Return a name below a domain, or None if it is too long."""
    name = (*labels, *zone)
    return name if name_size(name) <= NAME_BYTES_MAX else None


def name_below(zone: NameLabels, name: str, kind: str, datacenter: str) -> NameLabels | None:
    """Return `NAME.KIND.DC.DOMAIN`, or None if a part is not a valid DNS name."""
    labels, home = labels_of(name), labels_of(datacenter)
    if labels is None or home is None:
        return None
    return below(zone, *labels, kind.encode(), *home)


def address_name(zone: NameLabels, text: str, datacenter: str) -> NameLabels | None:
    """Return `HEXADECIMAL.addr.DC.DOMAIN` for an IP address, or None for other texts."""
    ip = ip_of(text)
    return None if ip is None else name_below(zone, ip.packed.hex(), "addr", datacenter)


def meta_records(owner: NameLabels, ttl: int, meta: dict[str, str] | None) -> list[Record]:
    """Return a TXT record for each metadata pair, sorted by key."""
    return [
        Record(owner, ttl, RdataType.TXT, _txt_data(_txt_text(key, value)))
        for key, value in sorted((meta or {}).items())
    ]


def _txt_text(key: str, value: str) -> str:
    """Return `key=value`, with special characters in the key escaped (RFC 1464)."""
    if key.lower().startswith(_VALUE_ONLY_PREFIX):
        return value
    key = key.replace("`", "``").replace("=", "`=")
    key = _OUTER_BLANKS.sub(lambda blanks: "".join(f"`{each}" for each in blanks[0]), key)
    return f"{key}={value.replace('`', '``')}"


def _txt_data(text: str) -> bytes:
    """Split text into character strings. Each has a length byte, like the labels of a name."""
    raw = text.encode("utf-8", "replace")
    cuts = range(0, len(raw) or 1, _TXT_BYTES_MAX)
    return name_bytes(raw[at : at + _TXT_BYTES_MAX] for at in cuts)


def is_critical(instance: InstanceHealth) -> bool:
    return any(check.status == CRITICAL for check in instance.checks)


def weight_of(instance: InstanceHealth) -> int:
    """Return the SRV weight by the worst status of the instance's checks, including node checks."""
    weights = instance.service.weights
    if is_critical(instance):
        return 0
    if weights is None:
        return 1
    is_passing = all(check.status == PASSING for check in instance.checks)
    return weights.passing if is_passing else weights.warning


def distinct(records: Iterable[Record], limit: int | None = None) -> list[Record]:
    """Return up to `limit` distinct records in order. Instances on a node share an address."""
    found: dict[Record, None] = {}
    for record in records:
        if len(found) == limit:
            break
        found.setdefault(record)
    return list(found)
