"""The conditions of `include` and `exclude` in address templates."""

import ipaddress
from collections.abc import Callable, Iterable
from functools import lru_cache, partial

from registry.config.address_templates.interfaces import Interface
from registry.state.regexp import Pattern

Condition = Callable[[Interface], bool]

DOCUMENTATION = "192.0.2.0/24 198.51.100.0/24 203.0.113.0/24"
_RFC_1918 = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16"

#: The networks that go-sockaddr assigns to each RFC. Its 2001::/16 is wider than in the RFCs.
RFC_NETWORKS = {
    "919": "255.255.255.255/32",
    "1112": "224.0.0.0/4",
    "1122": "0.0.0.0/8 127.0.0.0/8",
    "1918": _RFC_1918,
    "2544": "198.18.0.0/15",
    "2765": "::ffff:0:0/96",
    "2928": "2001::/16",
    "3056": "2002::/16",
    "3068": "192.88.99.0/24 2002:c058:6301::/120",
    "3171": "224.0.0.0/4",
    "3330": f"{_RFC_1918} 0.0.0.0/8 127.0.0.0/8 169.254.0.0/16 192.0.2.0/24 192.88.99.0/24"
    " 198.18.0.0/15 224.0.0.0/3",
    "3849": "2001:db8::/32",
    "3927": "169.254.0.0/16",
    "4038": "::ffff:0:0/96",
    "4193": "fc00::/7",
    "4291": "::/96 ::ffff:0:0/96 fe80::/9 ff00::/8",
    "4380": "2001::/32",
    "4773": "2001::/23",
    "4843": "2001:10::/28",
    "5180": "2001:200::/48",
    "5735": f"{DOCUMENTATION} 198.18.0.0/15",
    "5737": DOCUMENTATION,
    "6052": "64:ff9b::/96",
    "6333": "192.0.0.0/29",
    "6598": "100.64.0.0/10",
    "6666": "100::/64",
    "6890": f"{_RFC_1918} {DOCUMENTATION} 0.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16"
    " 192.0.0.0/24 192.88.99.0/24 198.18.0.0/15 240.0.0.0/4 ::/127 64:ff9b::/96 ::ffff:0:0/96"
    " 100::/64 2001::/16 2002::/16 fc00::/7 fe80::/10",
    "7335": "192.0.0.0/29",
}

#: Routers do not forward these networks (RFC 6890).
_NOT_FORWARDABLE = (
    f"{DOCUMENTATION} 0.0.0.0/8 127.0.0.0/8 169.254.0.0/16 192.0.0.0/24 240.0.0.0/4 ::/127"
    " ::ffff:0:0/96 2001:db8::/32 2001:10::/28 fe80::/10"
)


@lru_cache(maxsize=64)
def _networks(text: str) -> list[ipaddress.IPv4Network | ipaddress.IPv6Network]:
    if not text.split():
        raise ValueError("the network is empty")
    return [ipaddress.ip_network(word, strict=False) for word in text.split()]


def is_within(networks: str, item: Interface) -> bool:
    """Whether the network of `item` lies within any of the space-separated `networks`."""
    ip = item.ip
    return any(ip in each and item.prefix_length >= each.prefixlen for each in _networks(networks))


def is_forwardable(item: Interface) -> bool:
    return not is_within(_NOT_FORWARDABLE, item)


def is_private(item: Interface) -> bool:
    return is_within(RFC_NETWORKS["6890"], item)


def _is_global_unicast(item: Interface) -> bool:
    ip = item.ip
    return not (ip.is_unspecified or ip.is_loopback or ip.is_link_local or ip.is_multicast)


#: Maps each flag that a template can select to its name in `Interface.flags`. "down" maps to "",
#: because in go-sockaddr it matches every interface.
_INTERFACE_FLAGS = {
    "broadcast": "broadcast",
    "down": "",
    "loopback": "loopback",
    "multicast": "multicast",
    "point-to-point": "pointtopoint",
    "up": "up",
}
_ADDRESS_FLAGS: dict[str, Condition] = {
    "forwardable": is_forwardable,
    "global unicast": _is_global_unicast,
    "interface-local multicast": partial(is_within, "ff01::/16"),
    "link-local multicast": partial(is_within, "224.0.0.0/24 ff02::/16"),
    "link-local unicast": lambda item: item.ip.is_link_local,
    "loopback": lambda item: item.ip.is_loopback,
    "multicast": lambda item: item.ip.is_multicast,
    "unspecified": lambda item: item.ip.is_unspecified,
}
_VERSIONS = {"ip": (4, 6), "ipv4": (4,), "ipv6": (6,), "unix": ()}


def unknown(what: str, name: str, known: Iterable[str]) -> ValueError:
    return ValueError(f'{what} "{name}" is not supported; use one of {", ".join(known)}')


def _flags(value: str) -> Condition:
    """Match an item that has all the listed interface flags, or any listed address flag."""
    names = value.lower().split("|")
    for name in names:
        if name not in _INTERFACE_FLAGS | _ADDRESS_FLAGS:
            raise unknown("the flag", name, _INTERFACE_FLAGS | _ADDRESS_FLAGS)
    required = {_INTERFACE_FLAGS[name] for name in names if name in _INTERFACE_FLAGS}
    of_address = [_ADDRESS_FLAGS[name] for name in names if name in _ADDRESS_FLAGS]
    return lambda item: (
        (bool(required) and required <= {"", *item.flags}) or any(has(item) for has in of_address)
    )


def _pattern(text_of: Callable[[Interface], str], value: str) -> Condition:
    pattern = Pattern(value)
    return lambda item: pattern.found_in(text_of(item))


def _network(value: str) -> Condition:
    _networks(value)  # validate now, even if there is no address to compare
    return partial(is_within, value)


def _rfc(value: str) -> Condition:
    if value not in RFC_NETWORKS:
        raise unknown("the RFC", value, RFC_NETWORKS)
    return partial(is_within, RFC_NETWORKS[value])


def _size(value: str) -> Condition:
    if not value.isdecimal() or int(value) > 128:
        raise ValueError(f'the size "{value}" is not a prefix length')
    return lambda item: item.prefix_length == int(value)


def _type(value: str) -> Condition:
    if value.lower() not in _VERSIONS:
        raise unknown("the type", value, _VERSIONS)
    return lambda item: item.version in _VERSIONS[value.lower()]


_SELECTORS: dict[str, Callable[[str], Condition]] = {
    "address": partial(_pattern, str),
    "flag": _flags,
    "flags": _flags,
    "name": partial(_pattern, lambda item: item.name),
    "network": _network,
    "port": partial(_pattern, lambda item: "0"),
    "rfc": _rfc,
    "rfcs": _rfc,
    "size": _size,
    "type": _type,
}


def select(keeps: bool, by: str, value: str, items: list[Interface]) -> list[Interface]:
    """Implement `include` (`keeps` is True) and `exclude`: filter `items` by the selector `by`.

    Alternatives of networks, RFCs and types ("A|B") are applied one by one, and the results are
    concatenated. So excluding "A|B" keeps what is not in A, and also what is not in B.
    """
    if (make := _SELECTORS.get(by.lower())) is None:
        raise unknown("the selector", by, _SELECTORS)
    values = value.split("|") if make in (_network, _rfc, _type) else [value]
    conditions = [make(each) for each in values]
    if make is _type:
        return [item for item in items for has in conditions if has(item) == keeps]
    return [item for has in conditions for item in items if has(item) == keeps]
