"""The gauges for the size and the health of the state. It counts again only what has changed."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from heapq import nsmallest
from itertools import chain, groupby
from typing import Final, NamedTuple

from registry.agent.telemetry.metrics import Labels
from registry.state import kv
from registry.state.catalog.health import health_of
from registry.state.catalog.queries import is_billable
from registry.state.catalog.records import INSTANCES, NODES, instances_of, service_topic
from registry.state.recent_changes import ROWS_MAX, RecentChanges
from registry.state.tables import rows_under
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL, PASSING, WARNING, InstanceHealth, fold
from registry.values.health.capacity import URGENCY, CheckPast, check_state, instance_state

INSTANCES_GAUGE: Final = "catalog.instances"

#: Most services that get their own `catalog.instances` gauges. The least healthy come first.
SERVICES_MAX = 500


class StateGauge(NamedTuple):
    name: str
    value: float
    labels: Mapping[str, str] = {}


class _Service(NamedTuple):
    """`states` counts the instances as `registry health` judges them."""

    name: str
    spellings: int
    billable: int
    states: Counter[str]

    @property
    def healthy_share(self) -> float:
        return (self.states[PASSING] + self.states[WARNING]) / self.states.total()


class StateCounts:
    """The counts of one server's state. Only one measurement may run at a time."""

    def __init__(self, datacenter: str = "") -> None:
        #: The series of `INSTANCES_GAUGE`. A new object whenever a service was counted again.
        self.instances: dict[Labels, float] = {}
        self._label = "datacenter", datacenter
        self._index: int | None = None
        self._services: dict[str, _Service] = {}
        self._keys_index = -1
        self._keys = 0

    def measure_at(
        self, index: int, recent: RecentChanges
    ) -> Callable[[Reader], Iterator[StateGauge]]:
        """Return a function that measures a snapshot of the present state, in any thread."""
        changed = None
        if self._index is not None and self._index <= index:
            changed = recent.names_after(self._index, (service_topic(""),), ROWS_MAX)
        return partial(self._measure, index, changed)

    def _measure(
        self, index: int, changed: set[str] | None, reader: Reader
    ) -> Iterator[StateGauge]:
        self._index = None  # an interrupted count is incomplete
        if changed is None or changed:
            self._count_services(changed, reader)
        if (keys_index := kv.table_index(reader)) != self._keys_index or changed is None:
            self._keys = sum(1 for _ in rows_under(reader, kv.ENTRIES))
            self._keys_index = keys_index
        self._index = index
        services = self._services.values()
        yield StateGauge("state.nodes", sum(1 for _ in rows_under(reader, NODES.key())))
        yield StateGauge("state.services", sum(each.spellings for each in services))
        yield StateGauge("state.service_instances", sum(each.states.total() for each in services))
        yield StateGauge("state.billable_service_instances", sum(it.billable for it in services))
        yield StateGauge("state.kv_entries", self._keys)
        down = (each for each in services if each.states[CRITICAL] and not each.healthy_share)
        yield StateGauge("catalog.services_down", sum(1 for _ in down))

    def _count_services(self, changed: set[str] | None, reader: Reader) -> None:
        """Count the services with these folded names, or all."""
        for name in list(self._services) if changed is None else changed:
            self._services.pop(name, None)
        named = chain.from_iterable(instances_of(reader, name) for name in changed or ())
        rows = health_of(reader, INSTANCES.scan(reader) if changed is None else named)
        for name, own in groupby(rows, lambda row: fold(row.service.name)):
            self._services[name] = _counted(own)
        services = self._services.values()
        worst = nsmallest(SERVICES_MAX, services, lambda it: (it.healthy_share, fold(it.name)))
        self.instances = {
            (self._label, ("service", each.name), ("state", status)): each.states[status]
            for each in worst
            for status in URGENCY
        }


def _counted(rows: Iterable[InstanceHealth]) -> _Service:
    spellings: dict[str, None] = {}
    states = Counter[str]()
    billable = 0
    for row in rows:
        spellings[row.service.name] = None
        billable += is_billable(row.service)
        failing = [check_state(it, CheckPast()) for it in row.checks if it.status != PASSING]
        states[instance_state("", "", "", "", failing).status if failing else PASSING] += 1
    return _Service(next(iter(spellings)), len(spellings), billable, states)
