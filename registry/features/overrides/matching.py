"""Finds the instances of a target, and combines the overrides of an instance."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache, partial
from typing import Final

from registry.features.overrides.storage import get_override, targets_of
from registry.state.catalog.records import SERVICES, get_node, instances_of, services_of_node
from registry.storage.store import Reader
from registry.values.catalog import SERVERS_SERVICE_ID, Adjustment, Node, Service, fold
from registry.values.overrides import Override, Target
from registry.values.traffic import locality_of

#: Spring's load balancer reads the weight only from this key of the metadata.
_WEIGHT_KEY: Final = "weight"


class Matcher:
    """It reads each node and override once, so they must not change while it is used."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._node = cache(partial(get_node, reader))
        self._override = cache(partial(get_override, reader))

    def instances(self, target: Target) -> Iterator[Service]:
        found: Iterable[Service]
        if target.node:
            found = services_of_node(self._reader, target.node)
        elif target.service:
            found = instances_of(self._reader, target.service)
        else:
            found = SERVICES.scan(self._reader)
        if target.service_id:  # saves the lookup of most nodes
            found = (each for each in found if fold(each.id) == fold(target.service_id))
        return (it for it in found if not _is_server(it) and target.covers(*self._names(it)))

    def targets(self, service: Service) -> list[Target]:
        return [] if _is_server(service) else targets_of(*self._names(service))

    def adjustment(self, service: Service) -> Adjustment | None:
        overrides = list(filter(None, map(self._override, self.targets(service))))
        return _combined(overrides) if overrides else None

    def _names(self, service: Service) -> tuple[str, str, str, str]:
        node = self._node(service.node) or Node(node=service.node)
        zone = locality_of(node, service).zone
        return service.name, service.id, service.node, zone


def _is_server(service: Service) -> bool:
    """Agents find the servers by this service, also those in a drained zone."""
    return service.id == service.name == SERVERS_SERVICE_ID


def _combined(overrides: Sequence[Override]) -> Adjustment:
    """A later override wins for the weight, for each tag and for each key. Any drain drains."""
    drain, label, weight, meta = "", "", None, dict[str, str]()
    tags: dict[str, tuple[str, bool]] = {}
    for each in overrides:
        if each.drained:
            label = each.drain_label
            drain = ": ".join(filter(None, (f"drained ({each.target})", label or each.reason)))
        if each.weight is not None:
            weight, meta[_WEIGHT_KEY] = each.weight, str(each.weight)
        meta |= each.meta
        tags |= {fold(tag): (tag, True) for tag in each.add_tags}
        tags |= {fold(tag): (tag, False) for tag in each.remove_tags}
    added = tuple(tag for tag, is_added in tags.values() if is_added)
    removed = tuple(tag for tag, is_added in tags.values() if not is_added)
    return Adjustment(drain, weight, added, removed, meta, label)
