"""IP addresses in wire form: 4 or 16 bytes. Other agents compare them byte for byte."""

import ipaddress
from functools import lru_cache
from typing import TypeAlias

from registry.errors import RemoteProtocolError
from registry.values.catalog import format_address as format_address

#: IP address as text, and port.
Address: TypeAlias = tuple[str, int]


@lru_cache(maxsize=4096)
def pack_ip(text: str) -> bytes:
    """Convert an IP address to bytes, IPv4-mapped IPv6 to 4 bytes. Raises `ValueError`."""
    address = ipaddress.ip_address(text)
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
        return address.ipv4_mapped.packed
    return address.packed


@lru_cache(maxsize=4096)
def unpack_ip(raw: bytes) -> str:
    """Return the address as text, IPv4-mapped IPv6 as IPv4. Raises `RemoteProtocolError`."""
    try:
        address = ipaddress.ip_address(raw)
    except ValueError as error:
        raise RemoteProtocolError(f"not an IP address: {raw.hex() or 'empty'}") from error
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
        return str(address.ipv4_mapped)
    return str(address)


def parse_address(text: str) -> Address:
    """Parse `IP:port` or `[IPv6]:port`. Raises `ValueError`."""
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdigit() or int(port) > 65535:
        raise ValueError(f"{text!r} is not an IP address with a port")
    return str(ipaddress.ip_address(host.removeprefix("[").removesuffix("]"))), int(port)
