"""The gauges for the size and the health of the state. It counts again only what has changed."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from heapq import nsmallest
from itertools import chain, groupby
from operator import attrgetter
from typing import Final, NamedTuple, override

import msgspec

from registry.agent.telemetry.metrics import Labels
from registry.state import kv
from registry.state.catalog.queries import is_billable
from registry.state.catalog.records import INSTANCES, NODES
from registry.state.catalog.sources import Health
from registry.state.lists.kept import pages_of, pieces_of
from registry.state.lists.pages import encode
from registry.state.lists.sources import Pair, Source
from registry.storage.store import Reader
from registry.storage.throttled import through
from registry.values.catalog import CRITICAL, PASSING, WARNING, InstanceHealth, fold
from registry.values.health.capacity import URGENCY, CheckPast, check_state, instance_state

INSTANCES_GAUGE: Final = "catalog.instances"

#: Most services that get their own `catalog.instances` gauges. The least healthy come first.
SERVICES_MAX = 500


class StateGauge(NamedTuple):
    name: str
    value: float
    labels: Mapping[str, str] = {}


class _Service(msgspec.Struct, frozen=True, array_like=True):
    """Some instances of a service. `states` counts them as `registry health` evaluates them."""

    spellings: list[str]
    billable: int
    states: dict[str, int]

    @property
    def instances(self) -> int:
        return sum(self.states.values())

    @property
    def healthy_share(self) -> float:
        return (self.states.get(PASSING, 0) + self.states.get(WARNING, 0)) / self.instances


class _ServiceCounts(Source[_Service], frozen=True):
    item = _Service

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[_Service]:
        health = Health(self.prefix)
        rows = health.decode(encode(health.read(reader, pairs)))
        return [_counted(own) for _, own in groupby(rows, lambda row: fold(row.service.name))]


class _RowCount(Source[None], frozen=True):
    """Pages without items: only their number of stored rows is needed."""

    rows_max = 1024

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[None]:
        return []


class StateCounts:
    """The counts of one server's state. Only one measurement may run at a time."""

    def __init__(self, datacenter: str = "") -> None:
        #: The series of `INSTANCES_GAUGE`. A new object whenever a count of a service has changed.
        self.instances: dict[Labels, float] = {}
        self._label = "datacenter", datacenter
        self._pieces: list[bytes] | None = None
        self._of_services: list[StateGauge] = []

    def measure(self, reader: Reader) -> Iterator[StateGauge]:
        source = _ServiceCounts(INSTANCES.prefix)
        if (pieces := list(pieces_of(reader, source))) != self._pieces:
            parts = through(reader, chain.from_iterable(map(source.decode, pieces)))
            groups = groupby(parts, lambda each: fold(each.spellings[0]))
            self._count([_joined(list(own)) for _, own in groups])
            self._pieces = pieces
        yield StateGauge("state.nodes", _row_count(reader, NODES.prefix))
        yield StateGauge("state.kv_entries", _row_count(reader, kv.ENTRIES))
        yield from self._of_services

    def _count(self, services: list[_Service]) -> None:
        down = sum(CRITICAL in each.states and not each.healthy_share for each in services)
        self._of_services = [
            StateGauge("state.services", sum(len(each.spellings) for each in services)),
            StateGauge("state.service_instances", sum(each.instances for each in services)),
            StateGauge("state.billable_service_instances", sum(it.billable for it in services)),
            StateGauge("catalog.services_down", down),
        ]
        worst = nsmallest(SERVICES_MAX, services, attrgetter("healthy_share"))  # then by name
        self.instances = {
            (self._label, ("service", it.spellings[0]), ("state", status)): it.states.get(status, 0)
            for it in worst
            for status in URGENCY
        }


def _row_count(reader: Reader, table: bytes) -> int:
    return sum(page.rows for page in pages_of(reader, _RowCount(table)))


def _counted(rows: Iterable[InstanceHealth]) -> _Service:
    spellings: dict[str, None] = {}
    states = Counter[str]()
    billable = 0
    for row in rows:
        spellings[row.service.name] = None
        billable += is_billable(row.service)
        failing = [check_state(it, CheckPast()) for it in row.checks if it.status != PASSING]
        states[instance_state("", "", "", "", failing).status if failing else PASSING] += 1
    return _Service(list(spellings), billable, dict(states))


def _joined(parts: list[_Service]) -> _Service:
    if len(parts) == 1:
        return parts[0]
    states = Counter[str]()
    for each in parts:
        states.update(each.states)
    spellings = dict.fromkeys(chain.from_iterable(each.spellings for each in parts))
    return _Service(list(spellings), sum(each.billable for each in parts), dict(states))
