"""Finds the healthy instances of services, and keeps them in memory."""

import asyncio
import operator
import random
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import accumulate, count
from typing import NamedTuple
from weakref import WeakKeyDictionary

import httpx
import msgspec

from .changes import Changes, MemoryFeed
from .connection import Connection, Freshness, Watch, decode, path_of
from .environment import url_host
from .errors import NoInstance, RegistryError, Unavailable
from .tasks import Latest, Tasks
from .timing import Duration, seconds

#: The maximum number of services watched at once, besides those whose changes are being read. Each
#: watch needs a connection, and an agent limits the connections per address.
FOLLOWED_MAX = 64
#: The `wait` parameter of a blocking read. It is short so that an outage shows early. The agent's
#: cache answers, so the servers get no extra load.
WAIT_S = 10.0


class Instance(msgspec.Struct, frozen=True):
    """An instance that may get requests: no check of it is critical, or it `fails_open`."""

    id: str
    node: str
    address: str
    port: int
    tags: tuple[str, ...]
    meta: Mapping[str, str]
    weight: int
    #: The worst status of its checks: "passing", "warning" or "critical".
    status: str = "passing"
    #: True if the instance is unhealthy, but listed anyway because too few others are healthy.
    fails_open: bool = False

    def url(self, path: str = "", *, scheme: str = "http") -> str:
        """Return a URL such as `http://10.0.0.7:8000/path`."""
        base = f"{scheme}://{url_host(self.address)}:{self.port}"
        return f"{base}/{path.removeprefix('/')}" if path else base


class _Node(msgspec.Struct, rename="pascal"):
    node: str
    address: str


class _Weights(msgspec.Struct, rename="pascal"):
    passing: int = 1
    warning: int = 1


class _Check(msgspec.Struct, rename="pascal"):
    status: str


class _Service(msgspec.Struct, rename="pascal"):
    id: str = msgspec.field(name="ID")
    address: str = ""
    port: int = 0
    tags: tuple[str, ...] | None = None
    meta: dict[str, str] | None = None
    weights: _Weights | None = None


class _Row(msgspec.Struct, rename="pascal"):
    node: _Node
    service: _Service
    checks: list[_Check] | None = None
    fail_open: bool = False

    def instance(self) -> Instance:
        service = self.service
        weights = self.service.weights or _Weights()
        statuses = {check.status for check in self.checks or ()}
        status = next((each for each in ("critical", "warning") if each in statuses), "passing")
        return Instance(
            id=service.id,
            node=self.node.node,
            address=service.address or self.node.address,
            port=service.port,
            tags=service.tags or (),
            meta=service.meta or {},
            weight=weights.passing if status == "passing" else max(0, weights.warning),
            status=status,
            fails_open=self.fail_open,
        )


def _instances_of(response: httpx.Response) -> tuple[Instance, ...]:
    """Return the instances in a response that may get traffic.

    Critical instances are filtered out here, because a Consul agent ignores `?prefer`.
    """
    return tuple(
        each
        for each in (row.instance() for row in decode(response, list[_Row]))
        if each.status != "critical" or each.fails_open
    )


class Query(NamedTuple):
    name: str
    tag: str
    datacenter: str


@dataclass(slots=True)
class Followed:
    instances: Latest[tuple[Instance, ...]]
    freshness: Freshness
    task: asyncio.Task[None]
    last_use: int
    #: The instances of the last `pick`, with the running sums of their weights.
    weighed: tuple[tuple[Instance, ...], Sequence[int]] = (), ()

    def pick(self) -> Instance | None:
        """Return a random instance, by weight, or None if there is none. Any thread may call."""
        if not (instances := self.instances.value):
            return None
        weighed, sums = self.weighed
        if weighed is not instances:
            sums = list(accumulate(instance.weight for instance in instances))
            self.weighed = instances, sums
        return random.choices(instances, cum_weights=sums if sums[-1] else None)[0]


class Catalog:
    """Keeps the instances of the most recently used services up to date."""

    def __init__(self, connection: Connection, tasks: Tasks) -> None:
        self._connection = connection
        self._tasks = tasks
        self._followed: dict[Query, Followed] = {}
        self._uses = count()
        self._inherited: dict[Query, tuple[Instance, ...]] = {}
        self._readers = WeakKeyDictionary[object, Query]()  # the feeds that are in use

    def after_fork(self) -> None:
        """Restart each watch at its next use. Keep the parent's instances in case of an outage."""
        self._inherited |= {query: each.instances.value for query, each in self._followed.items()}
        self._followed.clear()

    def in_memory(self, query: Query) -> Followed | None:
        """Return the service if it is followed, and count that as a use. Any thread may call."""
        self._connection.validate_process()
        if followed := self._followed.get(query):
            followed.last_use = next(self._uses)
        return followed

    async def followed(self, query: Query) -> Followed:
        while not (followed := self.in_memory(query)):
            await self._follow(query)
        return followed

    async def instances(self, query: Query) -> Latest[tuple[Instance, ...]]:
        return (await self.followed(query)).instances

    def changes(self, query: Query) -> Changes[tuple[Instance, ...]]:
        """Return an iterator. While it exists, the service stays followed. Any thread may call."""
        feed = MemoryFeed(partial(self.instances, query), partial(self.error, query), operator.eq)
        self._readers[feed] = query
        return Changes(self._connection, feed)

    def error(self, query: Query) -> str:
        followed = self._followed.get(query)
        return followed.freshness.error if followed else "the service is not followed yet"

    async def _follow(self, query: Query) -> None:
        # With `prefer` and a name in lower case, the read shares the agent's cached view with DNS.
        # So even the first read can succeed without servers.
        wanted = {"cached": "", "stale": "", "dc": query.datacenter or None}
        wanted |= {"prefer": "_agent", "tag": query.tag or None}
        # Only the servers fold other letters, because versions of Python disagree about some.
        path = path_of("/v1/health/service", query.name.encode().lower().decode())
        watch = Watch(self._connection, path, wanted, (), Freshness(self._connection, WAIT_S))
        known = self._inherited.get(query)
        try:
            instances = Latest(_instances_of(await watch.first(retries=known is None)))
        except Unavailable as error:
            if known is None:
                raise
            instances = Latest(known)
            watch.freshness.failed(error)
        self._inherited.pop(query, None)
        if query in self._followed:
            return  # a concurrent call has already started a watch
        task = self._tasks.start(_update(instances, watch))
        self._followed[query] = Followed(instances, watch.freshness, task, next(self._uses))
        unread = self._followed.keys() - set(self._readers.values())
        by_use = sorted(unread, key=lambda other: self._followed[other].last_use)
        for oldest in by_use[:-FOLLOWED_MAX]:
            self._followed.pop(oldest).task.cancel()


async def _update(instances: Latest[tuple[Instance, ...]], watch: Watch) -> None:
    while True:
        try:
            instances.set(_instances_of(await watch.next()))
        except RegistryError as error:  # the last list stays in use
            watch.freshness.failed(error)


class Discovery:
    """The healthy instances of a service.

    Only the first call asks the agent, and raises `Unavailable` or `Refused`. Later calls answer
    from memory, during an outage with the last known instances.
    """

    def __init__(self, catalog: Catalog, query: Query) -> None:
        self._catalog = catalog
        self._query = query

    @property
    def error(self) -> str:
        """Why the instances may be out of date, such as an outage; "" if they are current."""
        return self._catalog.error(self._query)

    async def instances(self) -> tuple[Instance, ...]:
        """Return the instances that DNS returns, which include those with a warning."""
        return (await self._catalog.instances(self._query)).value

    def changes(self) -> Changes[tuple[Instance, ...]]:
        """Yield `instances()` now and after each change. A slow reader skips to the newest one."""
        return self._catalog.changes(self._query)

    async def pick(self, *, wait: Duration = 0) -> Instance:
        """Return a random instance, by weight. Raises `NoInstance` if none appears in `wait`."""
        wait_s = seconds(wait)
        followed = await self._catalog.followed(self._query)
        if not (instance := followed.pick()):
            changes = self.changes()  # it keeps the service followed
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    while not (instance := followed.pick()):
                        await anext(changes)
        if not instance:
            tag = f" with the tag {self._query.tag}" if self._query.tag else ""
            doubt = f", as far as is known: {self.error}" if self.error else ""
            raise NoInstance(f"the service {self._query.name} has no healthy instance{tag}{doubt}")
        return instance

    def _in_memory(self) -> Followed | None:
        return self._catalog.in_memory(self._query)
