"""Address templates in the configuration, such as `{{ GetPrivateIP }}`.

The agent expands them when it starts. The language is the part of go-sockaddr that configurations
use: a source of interface addresses, then filters, joined by `|`. Text outside the braces is kept,
so one key may hold several templates.

    {{ GetAllInterfaces | include "network" "10.0.0.0/8" | exclude "name" "br-" | attr "address" }}

All functions work on a list of `Interface`; only `host_interfaces` reads the machine.
"""

from __future__ import annotations

import ipaddress
import re
import shlex
import socket
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import msgspec

#: Networks reserved by an RFC, by RFC number.
RFC_NETWORKS = {
    "1918": ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"),
    "6598": ("100.64.0.0/10",),
    "4193": ("fc00::/7",),
    "3927": ("169.254.0.0/16",),
    "4291": ("fe80::/10",),
}
#: RFCs whose networks count as private.
PRIVATE_RFCS = ("1918", "6598", "4193")


#: Link-local, test and benchmark networks (RFC 6890), which small installations use as private
#: ones.
SPECIAL_NETWORKS = (
    "169.254.0.0/16",
    "192.0.0.0/24",
    "192.0.2.0/24",
    "198.18.0.0/15",
    "198.51.100.0/24",
    "203.0.113.0/24",
)


class Interface(msgspec.Struct, frozen=True, kw_only=True):
    """One address of one network interface."""

    name: str
    address: str
    prefix_length: int = 32
    is_up: bool = True
    is_default: bool = False  # the default route uses this interface

    @property
    def ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
        return ipaddress.ip_address(self.address)

    @property
    def kind(self) -> str:
        return f"ipv{self.ip.version}"

    @property
    def is_private(self) -> bool:
        return any(self.is_in(RFC_NETWORKS[number]) for number in PRIVATE_RFCS)

    @property
    def is_forwardable(self) -> bool:
        return not (self.ip.is_loopback or self.ip.is_link_local or self.ip.is_multicast)

    @property
    def is_public(self) -> bool:
        return self.is_up and self.is_forwardable and not self.is_private

    def is_in(self, networks: Iterable[str]) -> bool:
        return any(self.ip in ipaddress.ip_network(text, strict=False) for text in networks)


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
    """Return the addresses of this machine, in the order of the operating system."""
    import psutil

    statistics, default = psutil.net_if_stats(), _default_interface()
    return [
        Interface(
            name=name,
            address=(address := entry.address.partition("%")[0]),  # without the zone of IPv6
            prefix_length=_prefix_length(address, entry.netmask),
            is_up=name in statistics and statistics[name].isup,
            is_default=name == default,
        )
        for name, addresses in psutil.net_if_addrs().items()
        for entry in addresses
        if entry.family in (socket.AF_INET, socket.AF_INET6)
    ]


def expand(text: str, interfaces: Iterable[Interface]) -> str:
    """Return `text` with its templates expanded. Raises `ValueError` if a template is invalid."""
    return re.sub(r"\{\{(.*?)\}\}", lambda match: _evaluate(match.group(1), interfaces), text)


def private_ipv4(interfaces: Iterable[Interface]) -> list[str]:
    """Return the addresses that an agent bound to 0.0.0.0 may advertise.

    Special-purpose addresses count only if there are no private ones.
    """
    found = [item for item in interfaces if item.is_up and item.kind == "ipv4"]
    ordinary = [item.address for item in found if item.is_private]
    return ordinary or [item.address for item in found if item.is_in(SPECIAL_NETWORKS)]


def public_ipv6(interfaces: Iterable[Interface]) -> list[str]:
    return [item.address for item in interfaces if item.is_public and item.kind == "ipv6"]


def _evaluate(template: str, interfaces: Iterable[Interface]) -> str:
    try:
        steps = [shlex.split(step) for step in _split_pipe(template)]
    except ValueError:
        raise ValueError(f"template {{{{{template}}}}}: a quote is not closed") from None
    if not steps or not all(steps):
        raise ValueError(f"template {{{{{template}}}}}: a step is empty")
    (source, *arguments), *filters = steps
    if source not in _SOURCES:
        known = ", ".join(_SOURCES)
        raise ValueError(f'template: no function "{source}"; there are {known}')
    selected = _selected(_SOURCES[source], list(interfaces), arguments)
    # Sources such as GetPrivateIP return text, which no filter accepts.
    value: list[Interface] | str = selected
    if not source.endswith("Interfaces"):
        value = _addresses(selected if source.endswith("IPs") else selected[:1])
    for name, *filter_arguments in filters:
        value = _filtered(value, name, filter_arguments)
    return value if isinstance(value, str) else _addresses(value)


def _split_pipe(template: str) -> list[str]:
    """Split at each `|` outside quotes; "up|forwardable" stays whole."""
    return re.findall(r"(?:\"[^\"]*\"|'[^']*'|[^|])+", template)


def _addresses(interfaces: list[Interface]) -> str:
    return " ".join(item.address for item in interfaces)


#: The functions that begin a template, and the interfaces that they select.
_SOURCES = {
    "GetAllInterfaces": "all",
    "GetDefaultInterfaces": "default",
    "GetPrivateInterfaces": "private",
    "GetPublicInterfaces": "public",
    "GetPrivateIP": "private",
    "GetPrivateIPs": "private",
    "GetPublicIP": "public",
    "GetPublicIPs": "public",
    "GetInterfaceIP": "named",
    "GetInterfaceIPs": "named",
}


def _selected(which: str, items: list[Interface], arguments: list[str]) -> list[Interface]:
    usable = [item for item in items if item.is_up and item.is_forwardable]
    match which:
        case "all":
            return items
        case "default":
            return [item for item in usable if item.is_default]
        case "private":
            found = [item for item in usable if item.is_private]
        case "public":
            found = [item for item in usable if item.is_public]
        case _:
            name = _argument(arguments, 0, "GetInterfaceIP")
            named = [item for item in items if item.name == name]
            found = [item for item in named if item.is_forwardable] or named
    return _sorted(found, "default,type")


def _filtered(items: list[Interface] | str, name: str, given: list[str]) -> list[Interface] | str:
    """Apply the filter `name` with the `given` arguments. "join" and "attr" return text."""
    argument = partial(_argument, given, name=name)
    if not isinstance(items, str):
        match name:
            case "include" | "exclude":
                by, value = argument(0), argument(1)
                return [item for item in items if _matches(item, by, value) == (name == "include")]
            case "sort":
                return _sorted(items, argument(0))
            case "limit":
                return items[: _number(argument(0), name)]
            case "offset":
                return items[_number(argument(0), name) :]
            case "unique":
                return _unique(items, given[0] if given else "address")
            case "join":
                by, separator = argument(0), argument(1)
                return separator.join(_attribute(item, by) for item in items)
            case "attr":
                return _attribute(items[0], argument(0)) if items else ""
    raise ValueError(f'template: "{name}" cannot be used here')


def _argument(arguments: list[str], number: int, name: str) -> str:
    if number >= len(arguments):
        raise ValueError(f'template: "{name}" needs {number + 1} argument(s)')
    return arguments[number]


def _matches(item: Interface, by: str, value: str) -> bool:
    try:
        if by in ("name", "address"):
            return re.search(value, getattr(item, by)) is not None
        if by == "network":
            return item.is_in([value])
        if by == "size":
            return item.prefix_length == int(value)
    except (ValueError, re.error) as error:
        raise ValueError(f'template: {by} "{value}": {error}') from None
    if by == "type":
        return value == item.kind or value == "ip"
    if by == "rfc":
        return any(item.is_in(RFC_NETWORKS.get(number, ())) for number in value.split("|"))
    if by in ("flag", "flags"):
        return all(_has_flag(item, flag) for flag in value.split("|"))
    raise ValueError(f'template: cannot include or exclude by "{by}"')


def _has_flag(item: Interface, flag: str) -> bool:
    known = {
        "up": item.is_up,
        "forwardable": item.is_forwardable,
        "loopback": item.ip.is_loopback,
        "multicast": item.ip.is_multicast,
        "global unicast": item.ip.is_global,
        "link-local unicast": item.ip.is_link_local,
    }
    if flag not in known:
        raise ValueError(f'template: unknown flag "{flag}"')
    return known[flag]


_SORT_KEYS: dict[str, Callable[[Interface], Any]] = {
    "name": lambda item: item.name,
    "address": lambda item: (item.ip.version, int(item.ip)),
    "size": lambda item: -item.prefix_length,
    "type": lambda item: item.kind,
    "default": lambda item: not item.is_default,
    "private": lambda item: not item.is_private,
}


def _sorted(items: list[Interface], by: str) -> list[Interface]:
    for part in reversed(by.split(",")):
        key = part.strip().lstrip("+-")
        if key not in _SORT_KEYS:
            raise ValueError(f'template: cannot sort by "{key}"')
        items = sorted(items, key=_SORT_KEYS[key], reverse=part.strip().startswith("-"))
    return items


def _number(text: str, name: str) -> int:
    if not text.isdecimal() or not text.isascii() or len(text) > 9:
        raise ValueError(f'template: "{name}" needs a number, not "{text}"')
    return int(text)


def _unique(items: list[Interface], by: str) -> list[Interface]:
    seen: dict[str, Interface] = {}
    for item in items:
        seen.setdefault(_attribute(item, by), item)
    return list(seen.values())


def _attribute(item: Interface, by: str) -> str:
    known = {
        "address": item.address,
        "name": item.name,
        "type": item.kind,
        "size": str(item.prefix_length),
        "network": str(ipaddress.ip_network(f"{item.address}/{item.prefix_length}", strict=False)),
    }
    if by not in known:
        raise ValueError(f'template: an interface has no "{by}"')
    return known[by]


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
    return next((route[0] for route in routes if len(route) > 2 and route[1] == "00000000"), "")
