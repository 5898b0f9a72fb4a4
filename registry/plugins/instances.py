"""The object that a plugin creates for one check or one watch, from `create` to `close`.

An object with plain functions lives in one thread. The agent validates many definitions that it
never runs, and those must hold neither a thread nor a connection. So the object is closed right
after the validation, and is created again at its first use. Only an async object without `close`
needs no second `create`.
"""

import asyncio
import inspect
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from registry.errors import ConfigError, Overloaded, PluginError, RegistryError
from registry.hooks import CheckType, WatchHandler
from registry.plugins.record import PluginRecord
from registry.plugins.results import is_async
from registry.plugins.settings import convert_settings
from registry.plugins.workers import Call, WorkerPool
from registry.runtime.exceptions import in_own_task, result_of

#: Time limit for creating one check or watch handler. The first call may import libraries.
CREATE_LIMIT_S = 10.0

#: How long closing waits for the object's last call. Closing may be what ends a call that hangs.
CLOSE_WAIT_S = 5.0

#: With this error, `create` refuses a definition. That is no failure of the plugin.
_REFUSAL = (ValueError,)


class StillHangs(RegistryError):
    """The object was not called, because an earlier call has timed out and has not ended."""


class Instance:
    """One object of a plugin, with its own worker threads.

    `given` is the value of the kind's key in `definition`, as it was written.
    """

    def __init__(
        self,
        kind: CheckType | WatchHandler,
        record: PluginRecord,
        hook: str,
        given: object,
        definition: Any,
    ) -> None:
        self._kind = kind
        self.record = record
        self.hook = hook
        self._given = given
        self._definition = definition
        self._threads = record.invoker.threads
        self.pool = self._threads.new_pool(hook)
        self._earlier_pools: list[WorkerPool] = []
        self._lock = threading.Lock()
        self._made: Any = None
        self._is_closed = False

    def validate_now(self) -> Any:
        """Call `create`, and return its object. It blocks, so it is for threads without a loop.

        Raises `ValueError` with one sentence if the plugin refuses the definition, fails, or takes
        longer than `CREATE_LIMIT_S`.
        """
        pool = self._threads.new_pool(self.hook)
        call = partial(
            self.record.invoker.call_now, limit_s=CREATE_LIMIT_S, allowed_errors=_REFUSAL
        )
        try:
            return call(self.hook, self._validate, pool, pool=pool)
        except PluginError as error:
            raise ValueError(str(error)) from error

    async def validate(self) -> Any:
        """Like `validate_now`, without blocking the agent's event loop."""
        call = partial(
            self.record.invoker.call_isolated,
            name=self._kind.key,
            limit_s=CREATE_LIMIT_S,
            allowed_errors=_REFUSAL,
        )
        pool = self._threads.new_pool(self.hook)
        try:
            return await call(self.hook, self._validate, pool, pool=pool)
        except PluginError as error:
            raise ValueError(str(error)) from error

    async def get(self) -> Any:
        """Return the object for its next call. Raises `StillHangs` or another `RegistryError`."""
        if any(each.overdue() for each in (self.pool, *self._earlier_pools)):
            blocked = self.record.invoker.diagnose_timeout(self.pool)
            raise StillHangs(
                blocked or "its last run still hangs; edit the definition to start afresh"
            )
        if self._made is not None:
            return self._made
        try:
            return await self.call(self._create, limit_s=CREATE_LIMIT_S, allowed_errors=_REFUSAL)
        except ValueError as error:
            raise RegistryError(str(error)) from error

    async def call(self, function: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Like `Invoker.call`, with this object's threads."""
        return await self.record.invoker.call(
            self.hook, function, *arguments, pool=self.pool, **options
        )

    def continue_from(self, earlier: Instance) -> None:
        """Make no call while a call of `earlier`, or of its predecessors, still hangs."""
        self._earlier_pools = [earlier.pool, *filter(WorkerPool.open_calls, earlier._earlier_pools)]

    def renewed(self) -> Instance:
        """Close the object in the background, and return an instance that creates a new object."""
        with self._lock:
            made, self._made, self._is_closed = self._made, None, True
        self._close_soon(made, self.pool)
        self._threads.release_thread(self.pool)
        return Instance(self._kind, self.record, self.hook, self._given, self._definition)

    def _new_object(self) -> Any:
        """Convert the settings and call the plugin's `create`. Runs in a worker thread."""
        kind = self._kind
        try:
            settings = convert_settings(self._given, kind.settings, kind.key)
        except ConfigError as error:
            raise ValueError(str(error)) from error
        made = kind.create(settings, self._definition)
        method = "run" if isinstance(kind, CheckType) else "__call__"
        if not callable(getattr(made, method, None)):
            raise TypeError(f"returned {type(made).__name__}, which has no method {method}")
        return made

    def _is_async(self, made: Any) -> bool:
        is_check = isinstance(self._kind, CheckType)
        return is_async(getattr(made, "follow", made.run) if is_check else made)

    def _validate(self, pool: WorkerPool) -> Any:
        pool.keep_idle(0)
        made = self._new_object()
        if self._is_async(made) and not hasattr(made, "close"):
            self._made = made
        self._close_soon(made, pool)
        return made

    def _create(self) -> Any:
        made = self._new_object()
        is_plain = not self._is_async(made)
        with self._lock:
            if self._is_closed:
                self._close_soon(made, self.pool)
                return made
            self._made = made
            if is_plain:
                self._threads.keep_thread(self.pool)
        return made

    def _close_soon(self, made: Any, pool: WorkerPool) -> None:
        if hasattr(made, "close"):
            ends = [each.ended for each in pool.open_calls()]
            queued = None if is_async(made.close) else pool.submit_last(made.close)
            with suppress(Overloaded):
                self._threads.submit_cleanup(partial(self._close, made, ends, queued))

    async def _close(self, made: Any, ends: list[Any], queued: Call | None) -> None:
        """Await the `close` that is `queued` in the object's thread, or use another thread.

        Runs on the plugin's event loop.
        """
        if ends:
            await asyncio.wait([*map(asyncio.wrap_future, ends)], timeout=CLOSE_WAIT_S)
        hangs = not all(each.done() for each in ends)

        async def close() -> None:
            if queued is None or (hangs and queued.cancel()):
                result = await asyncio.to_thread(made.close)
            else:
                await asyncio.wait((asyncio.wrap_future(queued.ended),))
                result = result_of(queued)
            if inspect.isawaitable(result):
                await result

        try:
            await in_own_task(close)
        except Exception as error:
            self.record.failed(self.hook, error)
