"""Finds the instances that a drain or weight applies to, and the reverse."""

from collections.abc import Iterable, Iterator
from functools import cache, partial

from registry.features.steering.storage import get_drain, get_weight, targets_of
from registry.state.catalog.records import SERVICES, get_node, instances_of, services_of_node
from registry.storage.store import Reader
from registry.values.catalog import SERVERS_SERVICE_ID, Adjustment, Node, Service, fold
from registry.values.health.traffic import locality_of
from registry.values.steering import Drain, Target


class Matcher:
    """Matches instances with drains and weights.

    It caches the drains and weights, so create a new matcher after changing any.
    """

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._node = cache(partial(get_node, reader))
        self._drain = cache(partial(get_drain, reader))
        self._weight = cache(partial(get_weight, reader))

    def instances(self, target: Target) -> Iterator[Service]:
        found: Iterable[Service]
        if target.node:
            found = services_of_node(self._reader, target.node)
        elif target.service:
            found = instances_of(self._reader, target.service)
        else:
            found = SERVICES.scan(self._reader)
        if target.service_id:  # filter by id first, which avoids most node lookups
            found = (each for each in found if fold(each.id) == fold(target.service_id))
        return (it for it in found if not _is_server(it) and target.covers(*self._names(it)))

    def targets(self, service: Service) -> list[Target]:
        return [] if _is_server(service) else targets_of(*self._names(service))

    def drains(self, service: Service) -> list[Drain]:
        """The drains that cover an instance, the most specific last."""
        return list(filter(None, map(self._drain, self.targets(service))))

    def weight(self, service: Service) -> int | None:
        """Return the most specific weight that an operator has set for an instance, or None."""
        found = filter(None, map(self._weight, reversed(self.targets(service))))
        return next((each.weight for each in found), None)

    def adjustment(self, service: Service) -> Adjustment | None:
        drains = self.drains(service)
        weight = self.weight(service)
        if not drains:
            return None if weight is None else Adjustment(weight=weight)
        last = drains[-1]
        text = ": ".join(filter(None, (f"drained ({last.target})", last.label or last.reason)))
        return Adjustment(text, last.label, weight)

    def _names(self, service: Service) -> tuple[str, str, str, str]:
        node = self._node(service.node) or Node(node=service.node)
        zone = locality_of(node, service).zone
        return service.name, service.id, service.node, zone


def _is_server(service: Service) -> bool:
    """Whether this is the servers' own service, which must stay visible even in a drained zone."""
    return service.id == service.name == SERVERS_SERVICE_ID
