"""Drains and weights, with which an operator overrides what agents register for instances.

`registry.features.steering` stores them, and combines those of an instance into one `Adjustment`.
The functions here apply it to the instance's record, and take it off again.
"""

from typing import Final, override

import msgspec
from msgspec.structs import astuple, replace

from registry.values.catalog import (
    CRITICAL,
    SERVICE_MAINTENANCE_PREFIX,
    Adjusted,
    Adjustment,
    Check,
    Service,
    Weights,
    fold,
)
from registry.values.fields.bounds import TimeMs

#: A drain shows as a check whose id is this prefix plus the instance's id. With this prefix,
#: clients treat the drain as maintenance mode.
DRAIN_PREFIX: Final = SERVICE_MAINTENANCE_PREFIX + "_drain:"

#: Names the services that a refused drain would leave without a healthy instance, percent-encoded.
#: The command line and the web UI then offer to force the drain.
ENDANGERED_HEADER: Final = "X-Registry-Endangered"

#: Spring's load balancer reads the weight only from this key of the metadata.
_WEIGHT_KEY: Final = "weight"


class Target(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """Selects the instances that match all non-empty fields, ignoring case."""

    service: str = ""
    service_id: str = ""
    node: str = ""
    zone: str = ""

    def covers(self, service: str, service_id: str, node: str, zone: str) -> bool:
        pairs = zip(astuple(self), (service, service_id, node, zone), strict=True)
        return all(not wanted or fold(wanted) == fold(name) for wanted, name in pairs)

    @override
    def __str__(self) -> str:
        pairs = zip(("service", "instance", "node", "zone"), astuple(self), strict=True)
        return ", ".join(f"{kind} {name}" for kind, name in pairs if name)


class Drain(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """Keeps instances out of discovery until the Unix time `expires_ms`, or for ever if 0."""

    target: Target
    #: Names the program that set the drain, as in "eureka:DOWN", so that a program ends only its
    #: own drains. "" if an operator set it.
    label: str = ""
    reason: str = ""
    expires_ms: TimeMs = 0


def is_drain_id(check_id: str) -> bool:
    return fold(check_id).startswith(DRAIN_PREFIX)


def is_drain(check: Check) -> bool:
    return is_drain_id(check.check_id)


def adjustment_of(service: Service | None) -> Adjustment | None:
    """Return what drains and weights do to this instance, or None."""
    return service.adjusted.by if service and service.adjusted else None


def drain_check(service: Service) -> Check | None:
    """The check that takes a drained instance out of discovery; None for other instances."""
    if (by := adjustment_of(service)) is None or not by.drain:
        return None
    return Check(
        check_id=DRAIN_PREFIX + service.id,
        name="Drained",
        node=service.node,
        status=CRITICAL,
        notes=by.drain,
        service_id=service.id,
        service_name=service.name,
        service_tags=service.tags,
        type="maintenance",
    )


def as_registered(service: Service) -> Service:
    """Return the instance as it was registered, without the effects of drains and weights."""
    if (was := service.adjusted) is None:
        return service
    return replace(service, meta=was.meta, weights=was.weights, adjusted=None)


def adjusted(service: Service, by: Adjustment | None) -> Service:
    """Return the service with the drain or weight `by` in place of any earlier adjustment."""
    service = as_registered(service)
    if by is None:
        return service
    meta = service.meta
    weights = service.weights
    if by.weight is not None:
        meta = (meta or {}) | {_WEIGHT_KEY: str(by.weight)}
        weights = Weights(by.weight, min(by.weight, (weights or Weights()).warning))
    registered = Adjusted(by, service.meta, service.weights)
    return replace(service, meta=meta, weights=weights, adjusted=registered)
