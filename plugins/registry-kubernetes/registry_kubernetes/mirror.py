"""Keeps the plugin's instances in the catalog equal to the endpoints in Kubernetes.

A change in Kubernetes costs one write for each instance that it affects. In addition, the plugin
regularly compares its node in the catalog with the wanted state. This finds differences for which
no event arrives: endpoints that vanished under an earlier leader, and writes by others, such as a
deposed leader.
"""

import asyncio
import random
from contextlib import aclosing
from functools import partial
from itertools import batched
from typing import Any

from lightkube.resources.discovery_v1 import EndpointSlice
from msgspec.structs import replace

from registry.errors import Rejected, Unavailable
from registry.hooks import PluginContext
from registry.plugin_api import Backoff, Check, Node, Service, as_registered, task_group

from . import resources
from .instances import Instance, Instances, Key
from .names import NAMESPACE_KEY, Choice, kept_choices
from .settings import ALL_NAMESPACES, Settings
from .templates import OWNER, SOURCE
from .watcher import Watcher

#: The maximum number of concurrent catalog writes. Concurrent writes can share a log commit.
WRITES_MAX = 32
#: The minimum time between two comparisons with the catalog, since each reads all instances.
COMPARISON_PAUSE_S = 10.0


class Mirror:
    """Copies Kubernetes endpoints to the catalog.

    A new leader or new settings get a new `Mirror`.
    """

    def __init__(self, context: PluginContext[Settings], kept: set[Choice]) -> None:
        settings = context.settings
        self._context = context
        self._api = context.api
        # No client uses the node's address, because each instance has its own.
        self._node = Node(node=settings.node, address="127.0.0.1", meta=SOURCE | OWNER)
        self._wanted = Instances(settings, kept)
        self.names = self._wanted.names
        self._registered: dict[str, Instance] = {}
        self._foreign_ids: set[str] = set()
        self._sources = {
            (kind, namespace): apply
            for kind, apply in (
                (resources.Service, self._set_service),
                (EndpointSlice, self._set_slice),
            )
            for namespace in settings.namespaces
        }
        self._unlisted = set(self._sources)
        self._has_work = asyncio.Event()
        self._is_comparison_due = True

    async def run(self) -> None:
        async with task_group() as group:
            for source, apply in self._sources.items():
                watcher = Watcher(self._context, *source, apply, partial(self._listed, source))
                group.create_task(watcher.run())
            group.create_task(self._watch_catalog())
            group.create_task(self._write_changes())

    def _set_service(self, key: Key, service: Any) -> None:
        for warning in self._wanted.set_service(key, service):
            self._context.logger.warning("Service %s/%s: %s", *key, warning)
        self._has_work.set()

    def _set_slice(self, key: Key, given: Any) -> None:
        self._wanted.set_slice(key, given)
        self._has_work.set()

    def _listed(self, source: tuple[type, str]) -> None:
        if source in self._unlisted:
            self._unlisted.remove(source)
            if self._is_listed(source[1]):
                self._request_comparison()

    def _is_listed(self, namespace: str) -> bool:
        """Whether Services and slices are fully listed, so that a missing object is really gone."""
        return not any(
            (kind, each) in self._unlisted
            for kind in (resources.Service, EndpointSlice)
            for each in (namespace, ALL_NAMESPACES)
        )

    def _request_comparison(self) -> None:
        self._is_comparison_due = True
        self._has_work.set()

    async def _watch_catalog(self) -> None:
        """Request a comparison with the catalog whenever a check of the plugin's node changes.

        A comparison also follows when the blocking read times out, which catches all other changes.
        """
        checks = self._api.health.node(self._node.node)
        index = 0
        while True:
            try:
                index = (await checks.fetch(index=index)).index
            except Unavailable:
                index = 0
            self._request_comparison()
            await asyncio.sleep(COMPARISON_PAUSE_S)

    async def _write_changes(self) -> None:
        failures = 0
        is_first_round = True
        while True:
            await self._has_work.wait()
            try:
                if self._is_comparison_due:
                    self._is_comparison_due = False
                    await self._compare()
                await self._write_batch()
                if is_first_round and not (self._unlisted or self._wanted.changed):
                    await self._empty_former_nodes()
                    is_first_round = False
                failures = 0
            except Unavailable:  # the writes may or may not have happened
                failures += 1
                self._request_comparison()
                await asyncio.sleep(Backoff(0.1, 1.0).pause_s(failures, random.Random()))
            if not (self._wanted.changed or self._is_comparison_due):
                self._has_work.clear()

    async def _write_batch(self) -> None:
        """Write the latest changes first, so that a failing pod does not wait for a long import."""
        changed = self._wanted.changed
        async with task_group() as group:
            for _ in range(min(WRITES_MAX, len(changed))):
                group.create_task(self._write(changed.popitem()[0]))

    async def _write(self, instance_id: str) -> None:
        wanted = self._wanted.get(instance_id)
        registered = self._registered.get(instance_id)
        if wanted == registered:
            return
        if wanted is None:
            assert registered is not None
            if self._is_listed((registered.service.meta or {}).get(NAMESPACE_KEY, "")):
                await self._deregister(instance_id)
            return
        try:
            await self._register(wanted)
        except Rejected as error:
            self._context.logger.warning(
                "an endpoint is not mirrored: id=%s error=%s", instance_id, error
            )
            if registered:  # remove the old version, whose health would no longer be updated
                await self._deregister(instance_id)

    async def _deregister(self, instance_id: str) -> None:
        await self._api.catalog.deregister(self._node.node, service_id=instance_id)
        del self._registered[instance_id]

    async def _register(self, instance: Instance) -> None:
        service = instance.service
        if service.id.lower() in self._foreign_ids:
            raise Rejected("somebody else has registered an instance with this id")
        check = Check(
            check_id=_check_id(service),
            name="Kubernetes readiness",
            service_id=service.id,
            status=instance.status,
            output=instance.output,
        )
        await self._api.catalog.register(self._node, service, [check], skip_node_update=True)
        self._registered[service.id] = instance

    async def _compare(self) -> None:
        """Read what is registered, and mark each instance that differs as changed."""
        await self._wait_for_node()
        services = list(map(as_registered, await self._api.catalog.node_services(self._node.node)))
        checks = {each.check_id: each for each in await self._api.health.node(self._node.node)}
        self._foreign_ids = {each.id.lower() for each in services if not _is_own(each)}
        self._registered = {
            each.id: _as_instance(each, checks.get(_check_id(each), Check()))
            for each in filter(_is_own, services)
        }
        differing = [
            each
            for each in {*self._registered, *self._wanted}
            if self._wanted.get(each) != self._registered.get(each)
        ]
        self._wanted.changed = dict.fromkeys(differing) | self._wanted.changed

    async def _wait_for_node(self) -> None:
        """Wait while the node belongs to somebody else, such as an agent."""
        name = self._node.node
        is_reported = False
        async with aclosing(self._api.catalog.nodes().watch()) as lists:
            async for nodes in lists:
                if all(_is_own(each) for each in nodes if each.node.lower() == name.lower()):
                    return
                if not is_reported:
                    self._context.logger.error(
                        "somebody else has registered the node %s; change the setting node", name
                    )
                    is_reported = True

    async def _empty_former_nodes(self) -> None:
        """Remove the instances from nodes that the setting `node` named earlier."""
        catalog = self._api.catalog
        for node in await catalog.nodes(node_meta=OWNER):
            if node.node.lower() == self._node.node.lower():
                continue
            services = await catalog.node_services(node.node)
            own = [each.id for each in services if _is_own(each)]
            # Remove the instances before the node: thousands in one command would stall the
            # servers.
            for part in batched(own, WRITES_MAX, strict=False):
                async with task_group() as group:
                    for each in part:
                        group.create_task(catalog.deregister(node.node, service_id=each))
            if len(own) == len(services):
                await catalog.deregister(node.node)


async def start_mirror(context: PluginContext[Settings]) -> Mirror:
    """Return a mirror that knows the names which are already in the catalog."""
    failures = 0
    while True:
        try:
            services = await context.api.catalog.node_services(context.settings.node)
            return Mirror(context, await kept_choices(context, filter(_is_own, services)))
        except Unavailable:
            failures += 1
            await asyncio.sleep(Backoff(0.1, 1.0).pause_s(failures, random.Random()))


def _is_own(record: Node | Service) -> bool:
    return OWNER.items() <= (record.meta or {}).items()


def _check_id(service: Service) -> str:
    return f"kubernetes:{service.id}"


def _as_instance(service: Service, check: Check) -> Instance:
    """Convert a catalog record to an `Instance`, without the fields that the catalog adds."""
    bare = replace(service, node="", create_index=0, modify_index=0)
    return Instance(bare, check.status, check.output)
