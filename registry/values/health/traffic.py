"""Which instances of a service get a client's traffic: by health, weight and zone (traffic.md).

DNS, prepared queries and the health API share these rules. The agent that is asked applies them,
so the clients in all zones share one query at the servers.
"""

from collections.abc import Callable, Iterable, Mapping

from registry.values.catalog import (
    CRITICAL,
    PASSING,
    PREFER_ZONE_KEY,
    InstanceHealth,
    Locality,
    Node,
    Service,
    Weights,
    fold,
    percent_of,
)

#: The explanation that `registry why` gives for a healthy instance outside the preferred zone.
NOT_PREFERRED = "the service prefers the instances in the zone or region of this agent"

_NOWHERE = Locality()
_DEFAULT_WEIGHTS = Weights()


def stated_locality(locality: Locality | None, meta: Mapping[str, str] | None) -> Locality:
    """Return the locality. A missing zone is taken from the metadata `zone` of Spring Cloud."""
    locality = locality or _NOWHERE
    if locality.zone or not meta or "zone" not in meta:
        return locality
    return Locality(locality.region, meta["zone"])


def locality_of(node: Node, service: Service | None = None) -> Locality:
    """Return the region and zone of a node or instance. An instance inherits from its node.

    The `locality` field of the instance or of the node takes precedence over metadata.
    """
    host = stated_locality(node.locality, node.meta)
    if service is None:
        return host
    own = service.locality or _NOWHERE
    meta = service.meta
    if _regions_differ(own, host):
        return stated_locality(own, meta)
    if not (node.locality and node.locality.zone):
        own = stated_locality(own, meta)
    return Locality(own.region or host.region, own.zone or host.zone) if own else host


def is_healthy(instance: InstanceHealth, *, only_passing: bool = False) -> bool:
    for check in instance.checks:
        if check.status == CRITICAL or (only_passing and check.status != PASSING):
            return instance.fails_open
    return True


def weight_of(instance: InstanceHealth) -> int:
    """Return the instance's passing weight, or its warning weight if any check is not passing."""
    weights = instance.service.weights or _DEFAULT_WEIGHTS
    for check in instance.checks:
        if check.status != PASSING:
            return weights.warning
    return weights.passing


def in_weighted_order(
    instances: Iterable[InstanceHealth], random: Callable[[], float]
) -> list[InstanceHealth]:
    """Shuffle, so that the chance to be first follows the weights (Efraimidis, Spirakis 2006)."""

    def rank(instance: InstanceHealth) -> float:
        weight = weight_of(instance)
        return random() ** (1 / weight) if weight > 0 else -random()

    return sorted(instances, key=rank, reverse=True)


def zone_percent(instances: Iterable[InstanceHealth]) -> int | None:
    """Return the healthy share that a zone needs to be preferred, or None if no instance sets it.

    If the instances disagree, the highest value wins.
    """
    asked = (
        percent_of(meta, PREFER_ZONE_KEY)
        for each in instances
        if (meta := each.service.meta) and PREFER_ZONE_KEY in meta
    )
    return max((each for each in asked if each is not None), default=None)


def preferred(
    instances: Iterable[InstanceHealth], client: Locality, *, only_passing: bool = False
) -> list[InstanceHealth]:
    """Return the instances that a client should use. Pass the unhealthy instances too."""
    usable = list[InstanceHealth]()
    others = list[InstanceHealth]()
    for each in instances:
        (usable if is_healthy(each, only_passing=only_passing) else others).append(each)
    return nearest(usable, (locality_of(each.node, each.service) for each in others), client)


def nearest(
    usable: list[InstanceHealth], unusable: Iterable[Locality], client: Locality
) -> list[InstanceHealth]:
    """Return the usable instances in the client's zone, else in its region, else all of them.

    A zone or region is chosen only if enough of its instances are healthy, so `unusable` gives the
    localities of the unhealthy instances. A client without a region is assumed to be in the same
    region as the instances in its zone.
    """
    if not client or (percent := zone_percent(usable)) is None:
        return usable
    places = [*(locality_of(each.node, each.service) for each in usable), *unusable]
    zone = {each for each in set(places) if _is_same_zone(each, client)}
    regions = {fold(each.region) for each in (client, *zone) if each.region}
    region = zone | {each for each in set(places) if fold(each.region) in regions}
    for area in (zone, region):
        inside = [each for each, place in zip(usable, places, strict=False) if place in area]
        healthy = sum(weight_of(each) > 0 and not each.fails_open for each in inside)
        if healthy and healthy * 100 >= percent * sum(each in area for each in places):
            return inside
    return usable


def _is_same_zone(one: Locality, other: Locality) -> bool:
    """Whether both are in one zone. The region counts too, because zone names can repeat."""
    return one.zone != "" and fold(one.zone) == fold(other.zone) and not _regions_differ(one, other)


def _regions_differ(one: Locality, other: Locality) -> bool:
    return "" not in (one.region, other.region) and fold(one.region) != fold(other.region)
