"""A plugin that hands its context to the test."""

from typing import cast

from registry.hooks import PluginContext, hookimpl
from registry.plugins import Plugins


def mark_started(plugins: Plugins, hook: str) -> PluginContext:
    """Give the plugins of a hook an empty context and return it, in a test without an agent."""
    context = cast("PluginContext", object())
    for record in plugins.records(hook):
        record.set_context(context)
    return context


class ContextKeeper:
    """`context` is set once the agent has started."""

    context: PluginContext

    @hookimpl
    async def registry_start(self, context: PluginContext) -> None:
        self.context = context
