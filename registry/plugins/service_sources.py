"""Runs the service sources of plugins, and passes their lists to the agent."""

import asyncio
import logging
from collections.abc import Collection, Coroutine, Mapping, Sequence
from functools import partial
from typing import Any, Protocol

from msgspec.structs import replace

from registry.errors import RegistryError, StorageError
from registry.hooks import PluginContext, ServiceSource, SourcedCheck, SourcedService
from registry.plugins.record import PluginRecord
from registry.plugins.results import WrongResult, checked
from registry.values.text.quote import quote

logger = logging.getLogger("registry.plugins")


HOOK = "registry_service_sources"

#: Most services that one source may list.
SERVICES_MAX = 4096

#: An error about skipped services lists at most this many, each cut to this many characters.
REPORTED_MAX = 5
REPORTED_CHARACTERS_MAX = 200

#: Time limit for a plugin's event loop to start a source.
START_LIMIT_S = 10.0


class ServiceLists(Protocol):
    """The services that each source has registered on this node. Use it on the agent's loop."""

    async def listed(self, source: str) -> list[SourcedService]: ...
    async def replace(
        self, source: str, services: Sequence[SourcedService], unchanged: Collection[str]
    ) -> list[str]:
        """Replace a source's services, except for the ids in `unchanged`, which stay as they are.

        Returns an error message for each skipped service. Raises `StorageError`.
        """
        ...

    async def keep_only(self, sources: Collection[str]) -> None:
        """Remove the services of all other sources, and ignore their further lists."""
        ...


class IsolatedSource(ServiceSource, frozen=True, kw_only=True):
    """A plugin's source. Its `name` is "PLUGIN/NAME"."""

    record: PluginRecord


def isolate_service_source(
    source: ServiceSource, record: PluginRecord, hook: str
) -> IsolatedSource:
    return IsolatedSource(name=f"{record.name}/{source.name}", watch=source.watch, record=record)


class SourceTasks:
    """Runs each source as a supervised task of its plugin. Create it on the agent's event loop."""

    def __init__(self, lists: ServiceLists) -> None:
        self._lists = lists
        self._agent_loop = asyncio.get_running_loop()
        self._tasks: dict[str, asyncio.Task[None]] = {}

    async def update(
        self, sources: Sequence[IsolatedSource], contexts: Mapping[PluginRecord, PluginContext]
    ) -> None:
        """Run these sources, if their plugins have started. Remove the services of all others."""
        names = {source.name for source in sources}
        for name in self._tasks.keys() - names:
            if not (task := self._tasks.pop(name)).done():
                task.get_loop().call_soon_threadsafe(task.cancel)
        try:
            await self._lists.keep_only(names)
        except StorageError as error:
            logger.error("cannot remove the services of former sources error=%s", error)
        for source in sources:
            if source.name not in self._tasks and source.record in contexts:
                await self._start(source, contexts[source.record])

    async def _start(self, source: IsolatedSource, context: PluginContext) -> None:
        async def start() -> None:
            follow = partial(self._follow, source, context)
            self._tasks[source.name] = context.tasks.supervise(follow, name=source.name)

        try:
            await source.record.invoker.call(HOOK, start, limit_s=START_LIMIT_S)
        except RegistryError:
            logger.warning("service source did not start source=%s", source.name)

    async def _follow(self, source: IsolatedSource, context: PluginContext) -> None:
        """Pass each list that the source yields to the agent. Runs on the plugin's event loop."""
        current = await self._on_agent_loop(self._lists.listed(source.name))
        async for services in source.watch(context, current):
            await self._on_agent_loop(self._replace(source, *_validated(services)))

    async def _replace(
        self,
        source: IsolatedSource,
        services: Sequence[SourcedService],
        invalid: Sequence[tuple[str, str]],
    ) -> None:
        errors = [f"service {quote(service_id)}: {error}" for service_id, error in invalid]
        errors += await self._lists.replace(source.name, services, [each for each, _ in invalid])
        if errors:
            named = "; ".join(each[:REPORTED_CHARACTERS_MAX] for each in errors[:REPORTED_MAX])
            more = "; …" if len(errors) > REPORTED_MAX else ""
            source.record.failed(HOOK, f"{len(errors)} skipped: {named}{more}")

    async def _on_agent_loop[T](self, work: Coroutine[Any, Any, T]) -> T:
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._agent_loop))


def _validated(services: object) -> tuple[list[SourcedService], list[tuple[str, str]]]:
    """Return copies of the valid services, and the id and error of each invalid service.

    Raises `TypeError` and `ValueError` if this is not a list of services.
    """
    if not isinstance(services, list | tuple):
        raise TypeError(f"returned {type(services).__name__}, expected a list of SourcedService")
    if len(services) > SERVICES_MAX:
        raise ValueError(f"returned {len(services)} services, at most {SERVICES_MAX}")
    valid = []
    invalid = []
    for each in services:
        try:
            service: SourcedService = checked(each, SourcedService)
            check = service.check and checked(service.check, SourcedCheck)
            valid.append(replace(service, tags=tuple(service.tags), check=check))
        except WrongResult as wrong:
            if not isinstance(each, SourcedService):
                raise
            invalid.append((str(each.service_id), str(wrong)))
    return valid, invalid
