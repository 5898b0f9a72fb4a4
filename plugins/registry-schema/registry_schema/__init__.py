"""Validates writes below prefixes of the KV store against a JSON Schema, and rejects invalid ones.

`schema` checks one value, `table` finds the schema of a key, and `following` loads schemas that are
stored in the KV store itself.
"""

from __future__ import annotations

import msgspec

from registry.hooks import KvValidator, PluginContext, hookimpl
from registry.plugin_api import Rule

from .following import WriteValidator
from .settings import Settings

__version__ = "0.1.0"

_validator = WriteValidator()


@hookimpl
def registry_settings() -> type[msgspec.Struct]:
    return Settings


@hookimpl
def registry_permissions(settings: Settings) -> list[Rule]:
    return [Rule("key", "read", prefix=settings.keys)] if settings.keys else []


@hookimpl
async def registry_start(context: PluginContext) -> None:
    _validator.begin(context)


@hookimpl
async def registry_settings_changed(context: PluginContext) -> None:
    _validator.begin(context)


@hookimpl
async def registry_stop(context: PluginContext) -> None:
    _validator.end()


@hookimpl
def registry_kv_validators() -> list[KvValidator]:
    return [KvValidator(name="schema", validate=_validator.validate)]
