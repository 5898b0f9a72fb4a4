"""The object that a plugin creates for one check or one watch, from `create` to `close`.

The agent validates many definitions that it never runs. So an object with a method `close` is
closed right after the validation, and is created again at its first use.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from registry.errors import ConfigError, Overloaded, PluginError, RegistryError
from registry.hooks import CheckType, WatchHandler
from registry.plugins.record import PluginRecord
from registry.plugins.settings import convert_settings
from registry.runtime.exceptions import in_own_task

#: Time limit for creating one check or watch handler. The first call may import libraries.
CREATE_LIMIT_S = 10.0

#: How long closing waits for the object's last call. Closing may be what ends a call that hangs.
CLOSE_WAIT_S = 5.0


class StillHangs(RegistryError):
    """The object was not called, because an earlier call has timed out and has not ended."""


class Factory(msgspec.Struct, frozen=True):
    """A plugin's `create` function, whose result must be an object that has `method`."""

    kind: CheckType | WatchHandler
    method: str
    record: PluginRecord
    hook: str

    def try_create(self, given: object, definition: Any) -> Any:
        """Convert the settings and call `create`. Returns an error instead of raising it.

        Otherwise one client's invalid definitions would count as failures of the plugin.
        """
        try:
            settings = convert_settings(given, self.kind.settings, self.kind.key)
        except ConfigError as error:
            return ValueError(str(error))
        except Exception as error:  # from the plugin's `__post_init__`
            return error
        try:
            made = self.kind.create(settings, definition)
        except Exception as error:
            return error
        if not callable(getattr(made, self.method, None)):
            return TypeError(f"returned {type(made).__name__}, which has no method {self.method}")
        return made


class Instance:
    """One object of a plugin, with its own worker threads."""

    def __init__(self, factory: Factory, given: object, definition: Any) -> None:
        self._factory = factory
        self._arguments = given, definition
        self.record = factory.record
        self.hook = factory.hook
        self.pool = factory.record.threads.new_pool()
        self._lock = threading.Lock()
        self._made: Any = None
        self._is_closed = False

    def validate_now(self) -> Any:
        """Call `create`, and return its object. It blocks, so it is for threads without a loop.

        Raises `ValueError` with one sentence if the plugin refuses the definition, fails, or takes
        longer than `CREATE_LIMIT_S`.
        """
        try:
            made = self.record.call_now(self.hook, self._validate, limit_s=CREATE_LIMIT_S)
        except PluginError as error:
            raise ValueError(str(error)) from error
        return self._checked(made)

    async def validate(self) -> Any:
        """Like `validate_now`, without blocking the agent's event loop."""
        call = partial(self.record.call_isolated, name=self._factory.kind.key)
        try:
            made = await call(self.hook, self._validate, limit_s=CREATE_LIMIT_S)
        except PluginError as error:
            raise ValueError(str(error)) from error
        return self._checked(made)

    async def get(self) -> Any:
        """Return the object for its next call. Raises `StillHangs` or another `RegistryError`."""
        if any(each.is_abandoned for each in self.pool.open_calls()):
            raise StillHangs("its last run still hangs; edit the definition to start afresh")
        if self._made is not None:
            return self._made
        try:
            return self._checked(await self.call(self._create, limit_s=CREATE_LIMIT_S))
        except ValueError as error:
            raise RegistryError(str(error)) from error

    async def call(self, function: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Like `PluginRecord.call`, with this object's threads."""
        return await self.record.call(self.hook, function, *arguments, pool=self.pool, **options)

    def renewed(self) -> Instance:
        """Close the object in the background, and return an instance that creates a new object."""
        with self._lock:
            made, self._made, self._is_closed = self._made, None, True
        self._close_soon(made)
        return Instance(self._factory, *self._arguments)

    def _validate(self) -> Any:
        made = self._factory.try_create(*self._arguments)
        if hasattr(made, "close"):
            self._close_soon(made)
        elif not isinstance(made, Exception):
            self._made = made
        return made

    def _create(self) -> Any:
        made = self._factory.try_create(*self._arguments)
        with self._lock:
            if self._is_closed:
                self._close_soon(made)
            elif not isinstance(made, Exception):
                self._made = made
        return made

    def _checked(self, made: Any) -> Any:
        if isinstance(made, ValueError):
            raise made
        if isinstance(made, Exception):
            raise ValueError(str(self.record.failed(self.hook, made))) from made
        return made

    def _close_soon(self, made: Any) -> None:
        if hasattr(made, "close"):
            ends = [each.ended for each in self.pool.open_calls()]
            with suppress(Overloaded):
                self.record.threads.submit_cleanup(partial(self._close, made, ends))

    async def _close(self, made: Any, ends: list[Any]) -> None:
        """Runs on the plugin's event loop."""
        if ends:
            await asyncio.wait([*map(asyncio.wrap_future, ends)], timeout=CLOSE_WAIT_S)

        async def close() -> None:
            if inspect.isawaitable(result := await asyncio.to_thread(made.close)):
                await result

        try:
            await in_own_task(close)
        except Exception as error:
            self.record.failed(self.hook, error)
