"""Checks that the configuration entries of services are consistent.

Entries lead from one service to others: a router to the destinations of its routes, a splitter to
the services of its splits, a resolver to its redirect and failover targets. All services that can
be reached from one service form its discovery chain:

    router -> splitter -> splitter … -> resolver -> resolver (redirect, failover)

All services of a chain must have the same protocol, the chain must have no cycle, and only
protocols that consist of requests allow routing and splitting. An entry that breaks the chain of
any service is refused. This module finds such errors, with the texts of Consul's API. Chains have
no other use here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from registry.values.proxy_settings import Settings
from registry.values.quote import quote

#: Returns the settings of an entry by kind and name, or None if it does not exist.
FindEntry = Callable[[str, str], Settings | None]

_ROUTED_PROTOCOLS: Final = ("http", "http2", "grpc")
#: The datacenter name used in all chains. It appears in error texts.
_DATACENTER: Final = "dc1"
_NAMESPACE: Final = "default"


class ChainError(ValueError):
    """A service has no valid discovery chain."""


class _Target(NamedTuple):
    """A service, or a subset of its instances."""

    service: str
    subset: str = ""
    namespace: str = _NAMESPACE
    datacenter: str = _DATACENTER

    @property
    def id(self) -> str:
        subset = f"{self.subset}." if self.subset else ""
        return f"{subset}{self.service}.{self.namespace}.{self.datacenter}"

    def redirected(self, to: Settings, datacenter: str = "") -> _Target:
        """The target of a redirect or failover. The subset is kept within the same service."""
        service = text_field(to, "Service") or self.service
        kept = self.subset if service == self.service else ""
        return _Target(
            service,
            text_field(to, "ServiceSubset") or kept,
            text_field(to, "Namespace") or self.namespace,
            datacenter or text_field(to, "Datacenter") or self.datacenter,
        )


# A snapshot of 0.x may have invalid entries. A value of the wrong type counts as missing.


def text_field(settings: Settings, field: str) -> str:
    value = settings.get(field)
    return value if isinstance(value, str) else ""


def object_field(settings: Settings, field: str) -> Settings:
    value = settings.get(field)
    return value if isinstance(value, dict) else {}


def object_list_field(settings: Settings, field: str) -> list[Settings]:
    value = settings.get(field)
    return [each for each in value if isinstance(each, dict)] if isinstance(value, list) else []


def destination_services(kind: str, name: str, settings: Settings) -> set[str]:
    """The names of the services that an entry leads to."""
    found: list[Settings] = []
    if kind == "service-router":
        routes = object_list_field(settings, "Routes")
        found = [{"Service": name}, *(object_field(route, "Destination") for route in routes)]
    elif kind == "service-splitter":
        found = object_list_field(settings, "Splits")
    elif kind == "service-resolver":
        failover = object_field(settings, "Failover")
        found = [
            object_field(settings, "Redirect"),
            *(object_field(failover, each) for each in failover),
        ]
    return {text_field(each, "Service") for each in found} - {""}


def protocol_of(lookup: FindEntry, service: str) -> str:
    """The protocol of a service: from its own defaults, else from `proxy-defaults`, else "tcp"."""
    defaults = lookup("service-defaults", service)
    if defaults is not None:
        protocol = text_field(defaults, "Protocol")
    else:
        config = object_field(lookup("proxy-defaults", "global") or {}, "Config")
        protocol = str(config.get("protocol") or "")
    return (protocol or "tcp").lower()


def validate_listeners(lookup: FindEntry, gateway: Settings) -> None:
    """Raises `ChainError` if a service of an ingress gateway lacks the protocol of its listener."""
    for listener in object_list_field(gateway, "Listeners"):
        wanted = text_field(listener, "Protocol")
        for service in object_list_field(listener, "Services"):
            name = text_field(service, "Name")
            if name != "*" and (spoken := protocol_of(lookup, name)) != wanted:
                raise ChainError(
                    f"service {quote(name)} has protocol {quote(spoken)}, "
                    f"which does not match defined listener protocol {quote(wanted)}"
                )


def validate_chain(lookup: FindEntry, service: str) -> None:
    """Raises `ChainError` if the discovery chain of a service is invalid."""
    if not service:
        raise ChainError("serviceName is required")
    _ChainValidator(lookup, service).validate()


class _ChainValidator:
    """Follows one discovery chain. Collects its protocol and the edges between its nodes."""

    def __init__(self, lookup: FindEntry, service: str) -> None:
        self._lookup = lookup
        self._service = service
        self._protocol = ""
        self._is_routed = False
        self._next: dict[str, list[str]] = {}
        #: Splitter nodes whose splits are still to follow, with their services. A list instead of
        #: recursion, because a chain can be as long as the number of services.
        self._splitters: list[tuple[str, str]] = []

    def validate(self) -> None:
        start = self._route()
        while self._splitters:
            self._follow_splits(*self._splitters.pop())
        self._validate_no_cycle(start)
        if self._is_routed and self._protocol not in _ROUTED_PROTOCOLS:
            raise ChainError(
                f"discovery chain {quote(self._service)} uses a protocol {quote(self._protocol)} "
                "that does not permit advanced routing or splitting behavior"
            )

    def _add_protocol(self, service: str) -> None:
        protocol = protocol_of(self._lookup, service)
        self._protocol = self._protocol or protocol
        if protocol != self._protocol:
            raise ChainError(
                f"discovery chain {quote(self._service)} uses inconsistent protocols; "
                f"service {quote(service)} has {quote(protocol)} "
                f"which is not {quote(self._protocol)}"
            )

    def _route(self) -> str:
        """Add the router, if there is one, and return the first node of the chain."""
        router = self._lookup("service-router", self._service)
        if router is None:
            return self._split_or_resolve(self._service, {})
        self._is_routed = True
        self._add_protocol(self._service)
        node = f"router:{self._service}.{_NAMESPACE}"
        routes = object_list_field(router, "Routes")
        destinations = [*(object_field(route, "Destination") for route in routes), {}]
        self._next[node] = [
            self._split_or_resolve(text_field(to, "Service") or self._service, to)
            for to in destinations
        ]
        return node

    def _split_or_resolve(self, service: str, to: Settings) -> str:
        """The node for a service: its splitter, or its resolver if it has no splitter or if `to`
        selects a subset."""
        target = _target(service, to)
        if target != _Target(service) or self._lookup("service-splitter", service) is None:
            return self._resolve(target)
        node = f"splitter:{service}.{_NAMESPACE}"
        if node not in self._next:
            self._next[node] = []
            self._splitters.append((node, service))
            self._is_routed = True
        return node

    def _follow_splits(self, node: str, service: str) -> None:
        splitter = self._lookup("service-splitter", service) or {}
        for split in object_list_field(splitter, "Splits"):
            to = text_field(split, "Service") or service
            stays = to == service  # a part of the same service is not split again
            led = self._resolve(_target(to, split)) if stays else self._split_or_resolve(to, split)
            self._next[node].append(led)

    def _resolve(self, target: _Target, *, is_failover: bool = False) -> str:
        seen: dict[str, None] = {}
        while True:
            node = f"resolver:{target.id}"
            if node in self._next:
                return node
            self._add_protocol(target.service)
            if target.id in seen:
                circle = " -> ".join([*seen, target.id])
                raise ChainError(f"detected circular resolver redirect: [{circle}]")
            seen[target.id] = None
            resolver = self._lookup("service-resolver", target.service) or {}
            redirected = target.redirected(object_field(resolver, "Redirect"))
            if redirected == target and not target.subset:
                redirected = target._replace(subset=text_field(resolver, "DefaultSubset"))
            if redirected == target:
                break
            target = redirected
        _validate_subset(target, resolver)
        self._validate_external_service(target, resolver)
        if not is_failover:
            self._next[node] = []
            for there in _failover_targets(target, resolver):
                self._resolve(there, is_failover=True)
        return node

    def _validate_external_service(self, target: _Target, resolver: Settings) -> None:
        """Raises `ChainError` for an external service with redirects, subsets or failover."""
        defaults = self._lookup("service-defaults", target.service) or {}
        if not text_field(defaults, "ExternalSNI"):
            return
        for field, what in _NOT_OF_EXTERNAL.items():
            if resolver.get(field):
                raise ChainError(
                    f"service {quote(target.service)} has an external SNI set; "
                    f"cannot define {what} for external services"
                )

    def _validate_no_cycle(self, start: str) -> None:
        """Depth-first search. A node that is already on the current path closes a cycle."""
        way: dict[str, Iterator[str]] = {start: reversed(self._next[start])}
        done: set[str] = set()
        while way:
            node, below = next(reversed(way.items()))
            following = next(below, None)
            if following is None:
                del way[node]
                done.add(node)
            elif following in way:
                circle = " -> ".join([*way, following])
                raise ChainError(f"detected circular reference: [{circle}]")
            elif following not in done:
                way[following] = reversed(self._next[following])


#: Resolver fields that an external service cannot have, and their names in error texts.
_NOT_OF_EXTERNAL: Final = {"Redirect": "redirects", "Subsets": "subsets", "Failover": "failover"}


def _target(service: str, to: Settings) -> _Target:
    namespace = text_field(to, "Namespace") or _NAMESPACE
    return _Target(service, text_field(to, "ServiceSubset"), namespace)


def _validate_subset(target: _Target, resolver: Settings) -> None:
    if target.subset and target.subset not in object_field(resolver, "Subsets"):
        raise ChainError(
            f"service {quote(target.service)} does not have a subset named {quote(target.subset)}"
        )


def _failover_targets(target: _Target, resolver: Settings) -> Iterator[_Target]:
    failover = object_field(resolver, "Failover")
    applies = target.subset if target.subset in failover else "*"
    to = object_field(failover, applies)
    datacenters = to.get("Datacenters")
    for datacenter in datacenters if isinstance(datacenters, list) and datacenters else ("",):
        there = target.redirected(to, str(datacenter))
        if there != target:
            yield there
