"""The addresses of this machine's network interfaces."""

import ipaddress
import socket
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from itertools import product
from pathlib import Path
from typing import override

import msgspec

#: The flags of an interface: their names in psutil, and in templates.
_FLAGS = {
    "up": "up",
    "broadcast": "broadcast",
    "loopback": "loopback",
    "pointopoint": "pointtopoint",
    "multicast": "multicast",
    "running": "running",
}

_PRIVATE = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 fc00::/7"

#: Link-local, test and benchmark networks (RFC 6890), which small installations use as private
#: ones.
_SPECIAL = "169.254.0.0/16 192.0.0.0/24 192.0.2.0/24 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24"


class Interface(msgspec.Struct, frozen=True, kw_only=True):
    """One address of one network interface."""

    name: str
    address: str
    prefix_length: int = 32
    flags: tuple[str, ...] = ("up", "running")  # "running": it has a carrier
    is_default: bool = False  # the default route uses this interface

    @property
    def ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
        return ipaddress.ip_address(self.address)

    @property
    def network(self) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
        return ipaddress.ip_network((self.address, self.prefix_length), strict=False)

    @property
    def version(self) -> int:
        return 6 if ":" in self.address else 4

    @override
    def __str__(self) -> str:
        """The address with its prefix length, as in `10.0.0.1/24`. A /32 or /128 is omitted."""
        is_single = self.prefix_length == self.ip.max_prefixlen
        return self.address if is_single else f"{self.address}/{self.prefix_length}"


class HostInterfaces:
    """The addresses of this machine, read on first use.

    An agent whose addresses are configured therefore starts without loading psutil.
    """

    @cached_property
    def _found(self) -> list[Interface]:
        return host_interfaces()

    def __iter__(self) -> Iterator[Interface]:
        return iter(self._found)


def host_interfaces() -> list[Interface]:
    """Return the addresses of this machine, by the index of their interface, IPv4 first."""
    import psutil

    flags = {name: each.flags.split(",") for name, each in psutil.net_if_stats().items()}
    indexes = {name: index for index, name in socket.if_nameindex()}
    default = _default_interface()
    found = [
        Interface(
            name=(name := label.partition(":")[0]),  # "eth0:1" is an alias of eth0
            # Drop an IPv6 zone such as "%eth0".
            address=(address := entry.address.partition("%")[0]),
            prefix_length=_prefix_length(address, entry.netmask),
            flags=tuple(_FLAGS[flag] for flag in _FLAGS if flag in flags.get(name, ())),
            is_default=name == default,
        )
        for label, addresses in psutil.net_if_addrs().items()
        for entry in addresses
        if entry.family in (socket.AF_INET, socket.AF_INET6)
    ]
    return sorted(found, key=lambda item: (indexes.get(item.name, 0), item.version))


def private_ipv4(interfaces: Iterable[Interface]) -> list[str]:
    """Return the addresses that an agent bound to 0.0.0.0 may advertise.

    Special-purpose addresses count only if there are no private ones.
    """
    found = [item for item in interfaces if item.version == 4]
    ordinary = [item for item in found if _is_in(item, _PRIVATE)]
    special = [item for item in found if _is_in(item, _SPECIAL)]
    return _usable(ordinary, special)


def public_ipv6(interfaces: Iterable[Interface]) -> list[str]:
    """Return the addresses that an agent bound to :: may advertise."""
    others = f"{_PRIVATE} ::1/128 fe80::/10 ff00::/8"
    return _usable([item for item in interfaces if item.version == 6 and not _is_in(item, others)])


def _usable(*groups: list[Interface]) -> list[str]:
    """Return the addresses of the first group in which an interface has a carrier.

    While a host boots, its interfaces may be up without a carrier. Then the one with the default
    route is preferred, because an idle bridge such as `docker0` has no carrier either.
    """
    conditions: list[Callable[[Interface], bool]] = [
        lambda item: "running" in item.flags,
        lambda item: "up" in item.flags and item.is_default,
        lambda item: "up" in item.flags,
    ]
    for is_usable, group in product(conditions, groups):
        if addresses := [item.address for item in group if is_usable(item)]:
            return addresses
    return []


def _is_in(item: Interface, networks: str) -> bool:
    return any(item.ip in ipaddress.ip_network(text) for text in networks.split())


def _prefix_length(address: str, netmask: str | None) -> int:
    """Return the prefix length of a netmask such as "255.255.255.0" or "ffff:ffff::".

    Without a netmask it is that of a single address (32 or 128).
    """
    if not netmask:
        return ipaddress.ip_address(address).max_prefixlen
    return int(ipaddress.ip_address(netmask)).bit_count()


def _default_interface() -> str:
    """Return the interface of the default route, or "" if /proc does not show it."""
    try:
        lines = Path("/proc/net/route").read_text().splitlines()[1:]
    except OSError:
        return ""
    routes = [line.split() for line in lines]
    # Column 7 is the netmask. A VPN often adds 0.0.0.0/1, which is not the default route.
    return next((route[0] for route in routes if route[7:8] == ["00000000"]), "")
