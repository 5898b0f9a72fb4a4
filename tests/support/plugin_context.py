"""A plugin that hands its context to the test."""

from __future__ import annotations

from registry.hooks import PluginContext, hookimpl


class ContextKeeper:
    """`context` is set once the agent has started."""

    context: PluginContext

    @hookimpl
    async def registry_start(self, context: PluginContext) -> None:
        self.context = context
