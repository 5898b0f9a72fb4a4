"""Validates writes below prefixes of the KV store against a JSON Schema, and rejects invalid ones.

`schema` checks one value, `table` finds the schema of a key, and `following` loads schemas that are
stored in the KV store itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

import msgspec

from registry.hooks import KvValidator, KvWrite, PluginContext, hookimpl
from registry.plugin_api import Rule

from .settings import Settings

if TYPE_CHECKING:
    from .following import WriteValidator

__version__ = "0.1.0"

#: The plugin has one event loop per agent; several agents may share a process.
_validators: WeakKeyDictionary[asyncio.AbstractEventLoop, WriteValidator] = WeakKeyDictionary()


def _validator() -> WriteValidator:
    from .following import WriteValidator  # late: only agents with settings need it

    loop = asyncio.get_running_loop()
    if loop not in _validators:
        _validators[loop] = WriteValidator()
    return _validators[loop]


async def _validate(writes: Sequence[KvWrite]) -> None:
    await _validator().validate(writes)


@hookimpl
def registry_settings() -> type[msgspec.Struct]:
    return Settings


@hookimpl
def registry_permissions(settings: Settings) -> list[Rule]:
    return [Rule("key", "read", prefix=settings.keys)] if settings.keys else []


@hookimpl
async def registry_start(context: PluginContext) -> None:
    _validator().begin(context)


@hookimpl
async def registry_settings_changed(context: PluginContext) -> None:
    _validator().begin(context)


@hookimpl
def registry_kv_validators() -> list[KvValidator]:
    return [KvValidator(name="schema", validate=_validate)]
