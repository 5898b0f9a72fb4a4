"""Summaries of services: one row for each service, for any number of instances."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain, groupby
from typing import NamedTuple, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.state.acl.declarations import (
    any_token,
    unfiltered,
)
from registry.state.catalog.health import AllHealth, ServiceHealth
from registry.state.catalog.lookup import instance_topics
from registry.state.catalog.records import fold, service_topic
from registry.state.lists.pages import by_page, size_of_objects
from registry.state.lists.query import PagedList, paced
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.storage.throttled import through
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


class SumUpServices(PagedList[ServiceSummary], tag="health-summaries", frozen=True, kw_only=True):
    """Summaries by service name: `list[ServiceSummary]`. All services if `name` is ""."""

    name: str = ""

    filtered_by = ("node", "service")
    authorize = any_token
    visible = unfiltered

    @override
    def pages_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, list[ServiceSummary]]:
        queries: list[AllHealth | ServiceHealth] = [AllHealth()]
        if self.name:
            queries = [ServiceHealth(name=self.name, connect=each) for each in (False, True)]
        indexes, found = zip(*(it.pages_as(permissions, reader) for it in queries), strict=True)
        own, *proxies = (
            list(paced(reader, by_page(rows, sum_up, sum_up, size_of_objects))) for rows in found
        )
        # Of the proxies, it only counts that they exist.
        own += (Sums([], each.proxied) for sums in proxies for each in sums)
        return max(indexes), list(through(reader, joined_sums(own)))

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        if not self.name:
            return AllHealth().topics(reader)
        return (service_topic(self.name), *instance_topics(reader, self.name, connect=True))


class Sums(NamedTuple):
    """The summaries of some instances, in which `has_proxy` is not set yet."""

    summaries: list[ServiceSummary]
    proxied: set[str]  # the lower-case names of the services for which an instance is a proxy


def sum_up(instances: Iterable[InstanceHealth]) -> Sums:
    by_name: defaultdict[str, _Sum] = defaultdict(_Sum)
    proxied: set[str] = set()
    for each in instances:
        by_name[fold(each.service.name)].add(each)
        if each.service.kind == "connect-proxy":
            proxied.add(fold(_destination(each)))
    return Sums([each.summary() for each in by_name.values()], proxied)


def joined_sums(parts: list[Sums]) -> Iterator[ServiceSummary]:
    """Yield one summary for each service. The parts must be in the order of the services."""
    proxied = set[str]().union(*(each.proxied for each in parts))
    summaries = chain.from_iterable(each.summaries for each in parts)
    for name, own in groupby(summaries, lambda each: fold(each.name)):
        first, *others = own
        if others:
            first = _joined([first, *others])
        yield replace(first, has_proxy=True) if name in proxied else first


def _joined(parts: list[ServiceSummary]) -> ServiceSummary:
    def union(lists: Iterable[list[str]]) -> list[str]:
        return sorted(set[str]().union(*lists))

    return ServiceSummary(
        name=parts[0].name,
        kind=next((each.kind for each in parts if each.kind), ""),
        tags=union(each.tags for each in parts),
        nodes=union(each.nodes for each in parts),
        instances=sum(each.instances for each in parts),
        proxy_for=union(each.proxy_for for each in parts),
        has_proxy=False,
        passing=sum(each.passing for each in parts),
        warning=sum(each.warning for each in parts),
        critical=sum(each.critical for each in parts),
        sources=union(each.sources for each in parts),
    )


@dataclass(slots=True)
class _Sum:
    """Collects the summary of one service."""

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

    def summary(self) -> ServiceSummary:
        return ServiceSummary(
            name=self.name,
            kind=self.kind,
            tags=sorted(self.tags),
            nodes=sorted(self.nodes),
            instances=self.instances,
            proxy_for=sorted(self.proxy_for - {""}),
            has_proxy=False,
            passing=self.statuses["passing"],
            warning=self.statuses["warning"],
            critical=self.statuses["critical"],
            sources=sorted(self.sources - {""}),
        )


def _destination(each: InstanceHealth) -> str:
    return str((each.service.proxy or {}).get("DestinationServiceName", ""))
