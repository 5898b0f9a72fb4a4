"""Finds the healthy instances of services, and keeps them in memory."""

from __future__ import annotations

import asyncio
import random
from collections import OrderedDict
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

import httpx
import msgspec

from .connection import Connection, Watch, decode, path_of
from .errors import NoInstance, RegistryError, Unavailable
from .tasks import Latest, Tasks
from .timing import Duration, seconds

#: Each followed service needs a connection, and an agent allows 200 for each address.
FOLLOWED_MAX = 64


class Instance(msgspec.Struct, frozen=True):
    """A healthy instance of a service."""

    id: str
    node: str
    address: str
    port: int
    tags: tuple[str, ...]
    meta: Mapping[str, str]
    weight: int

    def url(self, path: str = "", *, scheme: str = "http") -> str:
        """Return a URL such as `http://10.0.0.7:8000/path`."""
        host = f"[{self.address}]" if ":" in self.address else self.address
        base = f"{scheme}://{host}:{self.port}"
        return f"{base}/{path.removeprefix('/')}" if path else base


class _Node(msgspec.Struct, rename="pascal"):
    node: str
    address: str


class _Weights(msgspec.Struct, rename="pascal"):
    passing: int = 1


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

    def instance(self) -> Instance:
        service = self.service
        return Instance(
            id=service.id,
            node=self.node.node,
            address=service.address or self.node.address,
            port=service.port,
            tags=service.tags or (),
            meta=service.meta or {},
            weight=max(1, service.weights.passing) if service.weights else 1,
        )


def _instances_of(response: httpx.Response) -> tuple[Instance, ...]:
    return tuple(row.instance() for row in decode(response, list[_Row]))


class Query(NamedTuple):
    name: str
    tag: str
    datacenter: str


class _Followed(NamedTuple):
    instances: Latest[tuple[Instance, ...]]
    task: asyncio.Task[None]


class Catalog:
    """Follows the services that were used last."""

    def __init__(self, connection: Connection, tasks: Tasks) -> None:
        self._connection, self._tasks = connection, tasks
        self._followed: OrderedDict[Query, _Followed] = OrderedDict()
        self._inherited: dict[Query, tuple[Instance, ...]] = {}

    def after_fork(self) -> None:
        """Follow each service anew at its next use. The parent's instances serve in an outage."""
        self._inherited |= {query: each.instances.value for query, each in self._followed.items()}
        self._followed.clear()

    async def instances(self, query: Query) -> Latest[tuple[Instance, ...]]:
        self._connection.validate_process()
        if query not in self._followed:
            await self._follow(query)
        self._followed.move_to_end(query)
        return self._followed[query].instances

    async def _follow(self, query: Query) -> None:
        # With `stale`, any server answers, also while there is no leader.
        wanted = {"passing": "", "stale": "", "tag": query.tag or None}
        wanted["dc"] = query.datacenter or None
        watch = Watch(self._connection, path_of("/v1/health/service", query.name), wanted)
        known = self._inherited.get(query)
        try:
            instances = Latest(_instances_of(await watch.first(retries=known is None)))
        except Unavailable:
            if known is None:
                raise
            instances = Latest(known)
        self._inherited.pop(query, None)
        if query in self._followed:
            return  # another caller was faster
        self._followed[query] = _Followed(instances, self._tasks.start(_update(instances, watch)))
        if len(self._followed) > FOLLOWED_MAX:
            _, oldest = self._followed.popitem(last=False)
            oldest.task.cancel()
            oldest.instances.set(oldest.instances.value)  # a waiting `pick` follows it anew


async def _update(instances: Latest[tuple[Instance, ...]], watch: Watch) -> None:
    while True:
        with suppress(RegistryError):  # the watch logs it, and the last list stays in use
            instances.set(_instances_of(await watch.next()))


class Discovery:
    """The healthy instances of a service.

    Only the first call asks the agent, and raises `Unavailable` or `Refused`. Later calls answer
    from memory, during an outage with the last known instances.
    """

    def __init__(self, catalog: Catalog, query: Query) -> None:
        self._catalog, self._query = catalog, query

    async def instances(self) -> tuple[Instance, ...]:
        """Return the instances whose checks all pass."""
        return (await self._catalog.instances(self._query)).value

    async def pick(self, *, wait: Duration = 0) -> Instance:
        """Return a random instance, by weight. Raises `NoInstance` if there is none for `wait`."""
        wait_s, found = seconds(wait), await self._catalog.instances(self._query)
        if not found.value:
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    while not found.value:
                        await found.replaced()
                        found = await self._catalog.instances(self._query)
        if not found.value:
            tag = f" with the tag {self._query.tag}" if self._query.tag else ""
            raise NoInstance(f"the service {self._query.name} has no healthy instance{tag}")
        return random.choices(found.value, [each.weight for each in found.value])[0]
