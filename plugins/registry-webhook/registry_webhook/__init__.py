"""Sends every change in the registry to a URL, in order, signed, and at least once."""

from __future__ import annotations

from registry.hooks import ChangeSink, PluginContext, hookimpl
from registry.plugin_api import Rule

from .sending import Webhook
from .settings import Settings

__version__ = "0.1.0"

_webhook = Webhook()


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions(settings: Settings) -> list[Rule]:
    return settings.rules()


@hookimpl
async def registry_start(context: PluginContext) -> None:
    await _webhook.configure(context)


@hookimpl
async def registry_settings_changed(context: PluginContext) -> None:
    await _webhook.configure(context)


@hookimpl
async def registry_stop() -> None:
    await _webhook.stop()


@hookimpl
def registry_change_sinks() -> list[ChangeSink]:
    return [ChangeSink(name="webhook", deliver=_webhook.deliver)]
