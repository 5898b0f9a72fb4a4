"""Makes DNS records from nodes and service instances (dns.md).

Records and names are in wire format, so a response only has to join them.
"""

import re
import struct
from collections.abc import Iterable

import msgspec
from dns.rdataclass import IN
from dns.rdatatype import AAAA, CNAME, SOA, SRV, TXT, A

from registry.characters import fold
from registry.config.values import Soa
from registry.features.dns.names import domain_name, labels_of
from registry.values.catalog import InstanceHealth, Node, ServicePort
from registry.values.catalog import ip_of as ip_of

#: A name in wire format, without compression.
WireName = bytes

#: A placeholder for the owner of a record, meaning the name in the question. The response copies
#: the client's upper and lower case, so one cached record serves all spellings.
ASKED: WireName = b""

#: The fields between the owner and the data of a record: type, class, TTL and length of the data.
RECORD_FIELDS = struct.Struct("!HHIH")

#: Longest character string in a TXT record (RFC 1035, 3.3.14).
_TXT_BYTES_MAX = 255

#: Longest name, including a length byte per label (RFC 1035, 2.3.4).
NAME_BYTES_MAX = 255

#: Largest TTL of a record, in seconds (RFC 2181, section 8).
TTL_MAX = 2**31 - 1

#: For a metadata key with this prefix, the TXT record has only the value instead of `key=value`.
_VALUE_ONLY_PREFIX = "rfc1035-"

#: Name of the tagged address for clients in other datacenters.
_WAN = "wan"

#: Maps `(question type, address length in bytes)` to the IP family that the question needs, for the
#: two cases in which the address has the other family.
_OTHER_FAMILY: dict[tuple[int, int], str] = {(A, 16): "ipv4", (AAAA, 4): "ipv6"}

_OUTER_BLANKS = re.compile(r"\A[ \t]+|(?<![ \t])[ \t]+\Z")

_SRV_FIELDS = struct.Struct("!HHH")
_SOA_FIELDS = struct.Struct("!IIIII")


class Record(msgspec.Struct, frozen=True, gc=False, cache_hash=True):
    """An encoded DNS record. `body` has all fields after the owner name.

    If the record's data ends in a name, `target` is that name. Later names in a packet can be
    compressed by pointing to it.
    """

    owner: WireName
    rdtype: int
    body: bytes
    target: WireName = b""


class AnswerRecord(msgspec.Struct, frozen=True, gc=False, cache_hash=True):
    """A record of the answer section and its additional records. Truncation drops them together."""

    record: Record
    additional: tuple[Record, ...] = ()


class InstanceAddress(msgspec.Struct, frozen=True, gc=False):
    """How clients reach an instance: an IP address or host name, and a port."""

    address: str
    port: int
    own: bool  # False if the instance has no address and uses its node's


def port_named(instance: InstanceHealth, name: str) -> ServicePort | None:
    """Return the port with this name (case-insensitive), or None."""
    ports = instance.service.ports or ()
    return next((port for port in ports if fold(port.name) == fold(name)), None)


def place_of(instance: InstanceHealth, *, wan: bool, port_name: str = "") -> InstanceAddress:
    """Return the address and port of an instance. Without `port_name`, use the default port.

    `wan` selects the address for clients in other datacenters. The port registered with that
    address replaces the default port only.
    """
    service = instance.service
    outside = (service.tagged_addresses or {}).get(_WAN) if wan else None
    address = service.address
    port = service.port
    if outside is not None and outside.address:
        address = outside.address
        port = outside.port or port
    named = port_named(instance, port_name) if port_name else None
    if named is not None and not named.default:
        port = named.port
    if address:
        return InstanceAddress(address, port, own=True)
    return InstanceAddress(address_of(instance.node, wan=wan), port, own=False)


def address_of(node: Node, *, wan: bool, rdtype: int = SRV) -> str:
    tagged = node.tagged_addresses or {}
    address = (wan and tagged.get(_WAN)) or node.address
    for tag in _family_tags(address, rdtype, wan=wan) if tagged else ():
        if other := tagged.get(tag):
            return other
    return address


def host_of(instance: InstanceHealth, rdtype: int, *, wan: bool) -> str:
    """Return an instance's IPv4 address for an A record, or its IPv6 address for AAAA."""
    if not (tagged := instance.service.tagged_addresses):
        return instance.service.address or address_of(instance.node, wan=wan, rdtype=rdtype)
    place = place_of(instance, wan=wan)
    for tag in _family_tags(place.address, rdtype, wan=wan):
        if tag in tagged:
            return tagged[tag].address
    return place.address if place.own else address_of(instance.node, wan=wan, rdtype=rdtype)


def _family_tags(address: str, rdtype: int, *, wan: bool) -> tuple[str, ...]:
    """Return the tagged addresses to try if `address` has the wrong IP family for the question."""
    if rdtype != AAAA and ":" not in address:
        return ()
    family = _OTHER_FAMILY.get((rdtype, len(ip_of(address) or b"")))
    if family is None:
        return ()
    return (f"wan_{family}", f"lan_{family}") if wan else (f"lan_{family}",)


def make_record(
    owner: WireName, ttl: int, rdtype: int, data: bytes = b"", target: WireName = b""
) -> Record:
    """Return a record whose data is `data`, followed by the name `target`. `ttl` is in seconds."""
    fields = RECORD_FIELDS.pack(rdtype, IN, ttl, len(data) + len(target))
    return Record(owner, rdtype, fields + data + target, target)


def address_record(owner: WireName, ttl: int, text: str) -> Record | None:
    """Return an A or AAAA record, or None if `text` is not an IP address."""
    ip = ip_of(text)
    if ip is None:
        return None
    return make_record(owner, ttl, A if len(ip) == 4 else AAAA, ip)


def matches_type(record: Record, rdtype: int) -> bool:
    """Whether an address record has the requested type. TXT and ANY accept both families."""
    types = (A, AAAA, CNAME)
    return rdtype not in types or record.rdtype == rdtype


def srv_record(owner: WireName, ttl: int, weight: int, port: int, target: WireName) -> Record:
    # The catalog accepts any integer; DNS has 16 bits.
    data = _SRV_FIELDS.pack(1, min(max(0, weight), 0xFFFF), min(max(0, port), 0xFFFF))
    return make_record(owner, ttl, SRV, data, target)


def name_record(owner: WireName, ttl: int, rdtype: int, target: WireName) -> Record:
    """Return a record whose data is a name: CNAME, NS or PTR."""
    return make_record(owner, ttl, rdtype, target=target)


def soa_record(zone: WireName, soa: Soa, now_s: int) -> Record:
    """Return the SOA record. Its serial number is the time, since answers may change any time."""
    names = name_bytes([b"ns"]) + zone + name_bytes([b"hostmaster"]) + zone
    times = [min(each, TTL_MAX) for each in (soa.refresh, soa.retry, soa.expire, soa.min_ttl)]
    data = names + _SOA_FIELDS.pack(now_s & 0xFFFFFFFF, *times)
    return make_record(zone, times[3], SOA, data)


def with_serial(soa: Record, now_s: int) -> Record:
    """Return an SOA record with another time as its serial number."""
    _, *times = _SOA_FIELDS.unpack(soa.body[-_SOA_FIELDS.size :])
    body = soa.body[: -_SOA_FIELDS.size] + _SOA_FIELDS.pack(now_s & 0xFFFFFFFF, *times)
    return Record(soa.owner, soa.rdtype, body)


def name_bytes(labels: Iterable[bytes]) -> bytes:
    return b"".join([len(label).to_bytes() + label for label in labels])


def below(zone: WireName, *labels: bytes) -> WireName | None:
    """Prepend `labels` to the domain `zone`. Return None if the resulting name is too long."""
    name = name_bytes(labels) + zone
    return name if len(name) <= NAME_BYTES_MAX else None


def name_below(zone: WireName, name: str, kind: str, datacenter: str) -> WireName | None:
    """Return `NAME.KIND.DC.DOMAIN`, or None if a part is not a valid DNS name."""
    labels = labels_of(name)
    home = labels_of(datacenter)
    if labels is None or home is None:
        return None
    return below(zone, *labels, kind.encode(), *home)


def host_name(text: str) -> WireName | None:
    """Encode a host name in wire format. Return None if it is empty or invalid."""
    try:
        return name_bytes(domain_name(text).labels) if text else None
    except ValueError:
        return None


def address_name(zone: WireName, text: str, datacenter: str) -> WireName | None:
    """Return `HEXADECIMAL.addr.DC.DOMAIN` for an IP address, or None for other texts."""
    ip = ip_of(text)
    return None if ip is None else name_below(zone, ip.hex(), "addr", datacenter)


def meta_records(owner: WireName, ttl: int, meta: dict[str, str] | None) -> list[Record]:
    """Return a TXT record for each metadata pair, sorted by key."""
    return [
        make_record(owner, ttl, TXT, _txt_data(_txt_text(key, value)))
        for key, value in sorted((meta or {}).items())
    ]


def _txt_text(key: str, value: str) -> str:
    """Return `key=value`, with special characters in the key escaped (RFC 1464)."""
    if fold(key).startswith(_VALUE_ONLY_PREFIX):
        return value
    key = key.replace("`", "``").replace("=", "`=")
    key = _OUTER_BLANKS.sub(lambda blanks: "".join(f"`{each}" for each in blanks[0]), key)
    return f"{key}={value.replace('`', '``')}"


def _txt_data(text: str) -> bytes:
    """Split text into character strings. Each has a length byte, like the labels of a name."""
    raw = text.encode("utf-8", "replace")
    cuts = range(0, len(raw) or 1, _TXT_BYTES_MAX)
    return name_bytes(raw[at : at + _TXT_BYTES_MAX] for at in cuts)
