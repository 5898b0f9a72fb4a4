"""Summaries of services: one row for each service, for any number of instances."""

from collections import Counter, defaultdict
from collections.abc import Generator, Iterable, Iterator
from dataclasses import dataclass, field
from typing import override

import msgspec

from registry.acl.permissions import Permissions
from registry.state.acl.declarations import (
    any_token,
    unfiltered,
)
from registry.state.base import Listing, Rows
from registry.state.catalog.health import AllHealth, ServiceHealth
from registry.state.catalog.lookup import instance_topics
from registry.state.catalog.records import fold, service_topic
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.catalog import InstanceHealth

#: The metadata key that names the external system that registered a service.
_EXTERNAL_SOURCE = "external-source"


class ServiceSummary(msgspec.Struct, frozen=True, gc=False):
    """A summary of one service. `name` is spelled as in its first instance; lists are sorted."""

    name: str
    kind: str
    tags: list[str]
    nodes: list[str]
    instances: int
    proxy_for: list[str]
    has_proxy: bool  # a mesh proxy for this service is registered
    #: Numbers of checks. Checks of a node are counted once for each instance on it.
    passing: int
    warning: int
    critical: int
    sources: list[str]


class SumUpServices(Listing[ServiceSummary], tag="health-summaries", frozen=True, kw_only=True):
    """Summaries by service name: `list[ServiceSummary]`. All services if `name` is ""."""

    name: str = ""

    filtered_by = ("node", "service")
    authorize = any_token
    visible = unfiltered

    @override
    def rows_as(
        self, permissions: Permissions, reader: Reader
    ) -> Generator[ServiceSummary, None, int]:
        if not self.name:
            rows = Rows(AllHealth().rows_as(permissions, reader))
            yield from sum_up(rows)
            return rows.index
        index, instances = ServiceHealth(name=self.name).run_as(permissions, reader)
        proxies_index, proxies = ServiceHealth(name=self.name, connect=True).run_as(
            permissions, reader
        )
        name = fold(self.name)
        others = (each for each in proxies if fold(each.service.name) != name)
        yield from (each for each in sum_up([*instances, *others]) if fold(each.name) == name)
        return max(index, proxies_index)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        if not self.name:
            return AllHealth().topics(reader)
        return (service_topic(self.name), *instance_topics(reader, self.name, connect=True))


def sum_up(instances: Iterable[InstanceHealth]) -> Iterator[ServiceSummary]:
    """Group the instances by service, and yield one summary per service, sorted by name."""
    by_name: defaultdict[str, _Sum] = defaultdict(_Sum)
    proxied: set[str] = set()
    for each in instances:
        by_name[fold(each.service.name)].add(each)
        if each.service.kind == "connect-proxy":
            proxied.add(fold(_destination(each)))
    for name in sorted(by_name):
        yield by_name.pop(name).summary(has_proxy=name in proxied)


@dataclass(slots=True)
class _Sum:
    """Collects the summary of one service.

    It does not keep the instances, because there may be very many.
    """

    name: str = ""
    kind: str = ""
    instances: int = 0
    tags: set[str] = field(default_factory=set)
    nodes: set[str] = field(default_factory=set)
    sources: set[str] = field(default_factory=set)
    proxy_for: set[str] = field(default_factory=set)
    statuses: Counter[str] = field(default_factory=Counter)

    def add(self, each: InstanceHealth) -> None:
        service = each.service
        self.name = self.name or service.name
        self.kind = self.kind or service.kind
        self.instances += 1
        self.tags.update(service.tags or ())
        self.nodes.add(each.node.node)
        self.sources.add((service.meta or {}).get(_EXTERNAL_SOURCE, ""))
        self.proxy_for.add(_destination(each))
        for check in each.checks:
            self.statuses[check.status] += 1

    def summary(self, *, has_proxy: bool) -> ServiceSummary:
        return ServiceSummary(
            name=self.name,
            kind=self.kind,
            tags=sorted(self.tags),
            nodes=sorted(self.nodes),
            instances=self.instances,
            proxy_for=sorted(self.proxy_for - {""}),
            has_proxy=has_proxy,
            passing=self.statuses["passing"],
            warning=self.statuses["warning"],
            critical=self.statuses["critical"],
            sources=sorted(self.sources - {""}),
        )


def _destination(each: InstanceHealth) -> str:
    return str((each.service.proxy or {}).get("DestinationServiceName", ""))
