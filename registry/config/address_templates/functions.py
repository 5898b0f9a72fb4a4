"""The functions of go-sockaddr, which choose addresses in a template.

Each raises `ValueError` for a wrong argument. The list of interfaces is the last argument, which a
pipeline fills in.
"""

import re
from collections.abc import Callable
from functools import cmp_to_key, partial
from itertools import groupby
from typing import Any, NamedTuple

from msgspec.structs import replace

from registry.config.address_templates.interfaces import Interface
from registry.config.address_templates.selectors import (
    DOCUMENTATION,
    is_forwardable,
    is_private,
    is_within,
    select,
    unknown,
)

Interfaces = list[Interface]


class Function(NamedTuple):
    call: Callable[..., Any]
    #: The type of each argument. A last `...` allows any number of further arguments.
    types: tuple[Any, ...] = ()


def address_functions(host: Interfaces) -> dict[str, Function]:
    """Return the functions by name, for a machine with the addresses `host`."""
    return {
        "GetAllInterfaces": Function(lambda: host),
        "GetDefaultInterfaces": Function(lambda: [item for item in host if item.is_default]),
        "GetPrivateInterfaces": Function(lambda: _usable(host, private=True)),
        "GetPublicInterfaces": Function(lambda: _usable(host, private=False)),
        "GetPrivateIP": Function(lambda: addresses(_usable(host, private=True)[:1])),
        "GetPublicIP": Function(lambda: addresses(_usable(host, private=False)[:1])),
        "GetPrivateIPs": Function(lambda: addresses(_forwardable(host, private=True))),
        "GetPublicIPs": Function(lambda: addresses(_forwardable(host, private=False))),
        "GetInterfaceIP": Function(lambda name: _best_address(_named(name, host)), (str,)),
        "GetInterfaceIPs": Function(lambda name: addresses(_named(name, host)), (str,)),
        "include": Function(partial(select, True), (str, str, list)),
        "exclude": Function(partial(select, False), (str, str, list)),
        "sort": Function(_sort, (str, list)),
        "limit": Function(_limit, (int, list)),
        "offset": Function(_offset, (int | str, list)),
        "unique": Function(_unique, (str, list)),
        "math": Function(_math, (str, str, list)),
        "join": Function(_join, (str, str, list)),
        "attr": Function(attribute, (str, list | Interface)),
        "Attr": Function(attribute, (str, list | Interface)),
    }


def addresses(items: Interfaces) -> str:
    return " ".join(item.address for item in items)


# Sources


def _forwardable(host: Interfaces, *, private: bool, order: str = "type,size") -> Interfaces:
    found = _sort(order, [item for item in host if is_forwardable(item)])
    return [item for item in found if is_private(item) == private]


def _usable(host: Interfaces, *, private: bool) -> Interfaces:
    up = [item for item in host if "up" in item.flags]
    return _forwardable(up, private=private, order="default,type,size")


def _named(pattern: str, host: Interfaces) -> Interfaces:
    return _sort("type,size", select(True, "name", pattern, host))


def _best_address(items: Interfaces) -> str:
    """Return the first forwardable address, or "".

    Unlike in go-sockaddr, an IPv4 address of a documentation network comes before IPv6, and
    loopback comes last. Small installations use such addresses.
    """
    forwardable = [item for item in items if is_forwardable(item)]
    ranked = [
        *(item for item in forwardable if item.version == 4),
        *(item for item in items if is_within(DOCUMENTATION, item)),
        *forwardable,
        *(item for item in items if item.ip.is_loopback),
    ]
    return addresses(ranked[:1])


# Order

_SORT_KEYS: dict[str, Callable[[Interface], Any]] = {
    "address": lambda item: int(item.ip),
    "default": lambda item: not item.is_default,
    "name": lambda item: item.name,
    "port": lambda item: 0,
    "private": lambda item: not is_private(item),
    "size": lambda item: item.prefix_length,
    "type": lambda item: item.version,
}

#: Go sorts up to this many items by insertion. In longer lists its order of ties is unspecified.
_INSERTION_MAX = 12


def _sort(by: str, items: Interfaces) -> Interfaces:
    keys = [word.strip().lower() for word in by.split(",")]
    for key in keys:
        if key.lstrip("+-") not in _SORT_KEYS:
            raise unknown("the sort key", key, _SORT_KEYS)
    if len(items) > _INSERTION_MAX:
        return sorted(items, key=cmp_to_key(partial(_compare, keys, like_go=False)))
    # Sort by insertion, like Go. The comparison is not transitive, so the algorithm matters.
    result: Interfaces = []
    for item in items:
        at = len(result)
        while at and _compare(keys, item, result[at - 1], like_go=True) < 0:
            at -= 1
        result.insert(at, item)
    return result


def _compare(keys: list[str], first: Interface, second: Interface, *, like_go: bool) -> int:
    """Return -1, 0 or 1. `like_go` compares IPv4 with IPv6 as go-sockaddr does."""
    for key in keys:
        name = key.lstrip("+-")
        one = _SORT_KEYS[name](first)
        other = _SORT_KEYS[name](second)
        if first.version != second.version:
            if name in ("address", "size"):
                one, other = (0, 0) if like_go else (first.version, second.version)
            elif name == "private" and like_go:
                other = True  # go-sockaddr treats the second address as public here
        if one != other:
            return -1 if (one < other) != key.startswith("-") else 1
    return 0


def _limit(count: int, items: Interfaces) -> Interfaces:
    if count < 0:
        raise ValueError(f"{count} is negative")
    return items[:count]


def _offset(given: int | str, items: Interfaces) -> Interfaces:
    if not re.fullmatch(r"[+-]?\d+", str(given)):
        raise ValueError(f'"{given}" is not a number')
    if abs(int(given)) > len(items):
        raise ValueError(f"{given} is beyond the {len(items)} addresses")
    return items[int(given) :]


def _unique(by: str, items: Interfaces) -> Interfaces:
    """Drop each item that has the same name or address as the item before it."""
    keys: dict[str, Callable[[Interface], str]] = {"address": str, "name": lambda item: item.name}
    if by.lower() not in keys:
        raise unknown("the attribute", by, keys)
    return [next(run) for _, run in groupby(items, keys[by.lower()])]


# Arithmetic


def _math(operation: str, value: str, items: Interfaces) -> Interfaces:
    known = {"address": _moved, "network": _moved_in_network, "mask": _masked}
    if (apply := known.get(operation.lower())) is None:
        raise unknown("the operation", operation, known)
    if not re.fullmatch(r"\d+" if apply is _masked else r"[+-]\d+", value):
        example = "24" if apply is _masked else "+1"
        raise ValueError(f'"{operation}" needs a number such as "{example}", not "{value}"')
    return [apply(item, int(value)) for item in items]


def _with_number(item: Interface, number: int) -> Interface:
    return replace(item, address=str(type(item.ip)(number % 2**item.ip.max_prefixlen)))


def _moved(item: Interface, distance: int) -> Interface:
    return _with_number(item, int(item.ip) + distance)


def _moved_in_network(item: Interface, distance: int) -> Interface:
    network = item.network
    return _with_number(item, int(network[distance % network.num_addresses]))


def _masked(item: Interface, bits: int) -> Interface:
    if bits > item.ip.max_prefixlen:
        raise ValueError(f"the mask {bits} is too long for {item.address}")
    address = str(replace(item, prefix_length=bits).network[0])
    return replace(item, address=address, prefix_length=min(bits, item.prefix_length))


# Attributes


def _usable_address(item: Interface, end: int) -> object:
    """Return the first (0) or last (-1) address, without the network's and broadcast address."""
    is_reserved = item.version == 4 and item.prefix_length < 31
    return item.network[(-2 if end else 1) if is_reserved else end]


_ATTRIBUTES: dict[str, Callable[[Interface], object]] = {
    "address": lambda item: item.address,
    "binary": lambda item: f"{item.ip:b}",
    "first_usable": partial(_usable_address, end=0),
    "flags": lambda item: "|".join(item.flags) or "0",
    "hex": lambda item: item.ip.packed.hex(),
    "host": lambda item: item.address,
    "last_usable": partial(_usable_address, end=-1),
    "mask_bits": lambda item: item.prefix_length,
    "name": lambda item: item.name,
    "netmask": lambda item: item.network.netmask,
    "network": lambda item: item.network[0],
    "octets": lambda item: " ".join(map(str, item.ip.packed)),
    "port": lambda item: 0,
    "size": lambda item: item.network.num_addresses,
    "string": str,
    "type": lambda item: f"IPv{item.version}",
}
_ATTRIBUTES_BY_VERSION = {
    4: _ATTRIBUTES | {"broadcast": lambda item: item.network[-1], "uint32": _SORT_KEYS["address"]},
    6: _ATTRIBUTES | {"uint128": _SORT_KEYS["address"]},
}


def attribute(name: str, item: Interface | Interfaces) -> str:
    """Return an attribute of `item`, or of the first item of a list; "" for an empty list."""
    if isinstance(item, list):
        return attribute(name, item[0]) if item else ""
    known = _ATTRIBUTES_BY_VERSION[item.version]
    if name.lower() not in known:
        raise unknown(f"for {item.address} the attribute", name, known)
    return str(known[name.lower()](item))


def _join(name: str, separator: str, items: Interfaces) -> str:
    return separator.join(attribute(name, item) for item in items)
