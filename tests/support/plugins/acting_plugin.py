"""A plugin that declares the given permissions, and lends its API to the test."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from registry.hooks import PluginContext, hookimpl
from registry.plugin_api import Api, Rule

EVERYTHING = (
    Rule("key", "write"),
    Rule("service", "write"),
    Rule("node", "write"),
    Rule("session", "write"),
    Rule("acl", "write"),
)


class ActingPlugin:
    def __init__(self, *rules: Rule) -> None:
        self._rules = rules
        self._started: Future[tuple[PluginContext, asyncio.AbstractEventLoop]] = Future()

    @hookimpl
    def registry_permissions(self) -> tuple[Rule, ...]:
        return self._rules

    @hookimpl
    async def registry_start(self, context: PluginContext) -> None:
        self._started.set_result((context, asyncio.get_running_loop()))

    async def context(self) -> PluginContext:
        """Return the context as soon as the plugin has started."""
        return (await asyncio.wrap_future(self._started))[0]

    async def api(self) -> Api:
        return (await self.context()).api

    def run[T](self, work: Callable[[Api], Coroutine[Any, Any, T]]) -> asyncio.Future[T]:
        """Run `work` on the event loop of the plugin, which must have started."""
        context, loop = self._started.result(0)
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work(context.api), loop))
