"""Sends every change in the registry to a URL, in order, signed, and at least once."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from registry.hooks import Change, ChangeSink, PluginContext, hookimpl
from registry.plugin_api import Rule

from .settings import Settings

if TYPE_CHECKING:
    from .sending import Webhook

__version__ = "0.9.0"


async def _deliver(context: PluginContext, changes: Sequence[Change]) -> None:
    await context.state.deliver(changes)


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions(settings: Settings) -> list[Rule]:
    return settings.rules()


@hookimpl
async def registry_start(context: PluginContext) -> Webhook:
    from .sending import Webhook  # late: only agents with settings load httpx

    return Webhook(context)


@hookimpl
async def registry_settings_changed(context: PluginContext) -> None:
    await context.state.configure()


@hookimpl
async def registry_stop(context: PluginContext) -> None:
    await context.state.stop()


@hookimpl
def registry_change_sinks() -> list[ChangeSink]:
    return [ChangeSink(name="webhook", deliver=_deliver)]
