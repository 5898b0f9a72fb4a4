"""Runs the front ends of a plugin as supervised tasks on that plugin's event loop."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from registry.errors import RegistryError
from registry.hooks import FrontEnd, FrontEndServer, PluginContext
from registry.plugins.record import PluginRecord
from registry.runtime.exceptions import in_own_task

#: Time limits for a front end to start (or reconfigure), to drain, and to stop.
START_LIMIT_S, DRAIN_LIMIT_S, STOP_LIMIT_S = 10.0, 5.0, 5.0


class _Serving:
    """The server of one front end, created anew after each failure. Runs on the plugin's loop."""

    def __init__(self, front_end: FrontEnd) -> None:
        self._front_end = front_end
        self._task: asyncio.Task[None] | None = None
        #: None while the server is not started.
        self._server: FrontEndServer | None = None

    async def start(self, context: PluginContext) -> None:
        """Return after the first attempt to start, whether it succeeded or not."""
        tried = asyncio.Event()
        self._task = context.tasks.supervise(
            lambda: self._serve(context, tried), name=self._front_end.name
        )
        await tried.wait()

    async def configure(self, context: PluginContext) -> None:
        if self._server is not None:
            self._server.configure(context)

    async def drain(self) -> None:
        if self._server is not None:
            await self._server.drain()

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait((self._task,))

    async def _serve(self, context: PluginContext, tried: asyncio.Event) -> None:
        server = None
        try:
            server = self._front_end.create(context)
            await server.start()
            self._server = server
            tried.set()
            await server.run()
            await asyncio.Event().wait()  # keep the server up even if its `run` has returned
        finally:
            self._server = None
            tried.set()
            if server is not None:
                # As a task, so that its failure is reported also while this one is cancelled.
                stopping = in_own_task(lambda: server.stop())
                await asyncio.wait(
                    (context.tasks.create_task(stopping, name=self._front_end.name),)
                )


class IsolatedFrontEnd(FrontEnd, frozen=True, kw_only=True, eq=False):
    """A plugin's front end. Its methods raise nothing; failures are recorded."""

    record: PluginRecord
    hook: str
    serving: _Serving

    async def start(self) -> None:
        await self._call(self.serving.start, self.record.context, limit_s=START_LIMIT_S)

    async def configure(self) -> None:
        await self._call(self.serving.configure, self.record.context, limit_s=START_LIMIT_S)

    async def stop(self) -> None:
        await self._call(self.serving.drain, limit_s=DRAIN_LIMIT_S)
        await self._call(self.serving.stop, limit_s=STOP_LIMIT_S)

    async def _call(self, function: Callable[..., Any], *arguments: Any, limit_s: float) -> None:
        with suppress(RegistryError):
            await self.record.invoker.call(self.hook, function, *arguments, limit_s=limit_s)


def isolate_front_end(given: FrontEnd, record: PluginRecord, hook: str) -> IsolatedFrontEnd:
    return IsolatedFrontEnd(
        name=given.name, create=given.create, record=record, hook=hook, serving=_Serving(given)
    )
