"""Runs watches: waits for results, and calls the handler when a result has changed.

The next read starts after the handler has returned. Handlers of one watch therefore never overlap,
and changes during a call are merged into the next result.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from copy import copy
from typing import Any

import msgspec

from registry.agent.clock import pause
from registry.agent.facade import AgentFacade
from registry.agent.watches.handlers import HttpHandler, make_handler
from registry.agent.watches.sources import results
from registry.config.definitions import WatchDefinition
from registry.errors import RegistryError
from registry.server.standing_tasks import StandingTasks
from registry.watch_views import retry_pause_s

logger = logging.getLogger("registry.agent")

#: Converts a value of a source to the API's JSON. The first argument is the type of the watch.
Render = Callable[[str, Any], bytes]


class Watch(msgspec.Struct, frozen=True, eq=False):
    """A valid watch with its handler."""

    definition: WatchDefinition
    handle: Callable[[int, bytes], Awaitable[None]]


class Watches:
    """All watches of an agent. `render` comes from the HTTP layer.

    Use: call `replace(definitions)` at any time, also before `run`; `await run()` in a task.
    """

    def __init__(self, facade: AgentFacade, render: Render) -> None:
        self._facade = facade
        self._render = render
        self._tasks = StandingTasks(self._follow)
        self._watches: list[Watch] = []
        self._default_token = facade.tokens.default
        facade.tokens.listeners.append(self._use_default_token)

    def replace(self, definitions: Iterable[WatchDefinition]) -> None:
        """Replace all watches. Each new one calls its handler with the current state.

        Raises `ConfigError` if a definition is invalid; then the old watches keep running.
        """
        self._start(self.prepare(definitions))

    def _use_default_token(self) -> None:
        """Restart the watches without a token of their own if the default token has changed."""
        if self._default_token != self._facade.tokens.default:
            self._default_token = self._facade.tokens.default
            self._start([each if each.definition.token else copy(each) for each in self._watches])

    def _start(self, watches: list[Watch]) -> None:
        self._watches = watches
        self._tasks.replace({str(number): watch for number, watch in enumerate(watches)})

    def prepare(self, definitions: Iterable[WatchDefinition]) -> list[Watch]:
        """Create watches without running them. Raises `ConfigError`."""
        made: list[Watch] = []
        for each in definitions:
            handle = make_handler(each, self._facade.datacenter, self._facade.plugins)
            if handle is None:
                text = "watch ignored, the service mesh is not supported: type=%s"
                logger.warning(text, each.type)
                continue
            if isinstance(handle, HttpHandler):
                handle.clients = self._facade.local.http_clients
            made.append(Watch(each, handle))
        return made

    async def run(self) -> None:
        """Run the watches until cancelled."""
        await self._tasks.run()

    async def _follow(self, watch: Watch) -> None:
        kind, failures, last = watch.definition.type, 0, None
        while True:
            try:
                async for index, value in results(watch.definition, self._facade):
                    data, failures = self._render(kind, value), 0
                    if data != last:
                        last = data
                        await self._call_handler(watch, index, data)
            except RegistryError as problem:
                failures += 1
                seconds = retry_pause_s(failures)
                logger.error("Watch errored: type=%s error=%s retry=%ds", kind, problem, seconds)
                await pause(self._facade.local.clock, seconds)

    async def _call_handler(self, watch: Watch, index: int, data: bytes) -> None:
        try:
            await watch.handle(index, data)
        # The handler may belong to a plugin; its failure must not stop the watch.
        except RegistryError as problem:
            logger.error("watch handler failed: type=%s error=%s", watch.definition.type, problem)
        except Exception:
            logger.exception("watch handler failed: type=%s", watch.definition.type)
