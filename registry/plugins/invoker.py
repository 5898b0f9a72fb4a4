"""Calls a plugin's functions in its threads, within limits of time and number."""

import asyncio
import inspect
import logging
import math
import time
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import AbstractContextManager, suppress
from functools import partial
from pathlib import PurePath
from typing import Any, Protocol

import msgspec

from registry.errors import Overloaded, PluginError, RegistryError
from registry.plugins.results import WrongResult, close_coroutine, is_async
from registry.plugins.threads import OUTSTANDING_MAX, WAITING_MAX, PluginThreads
from registry.plugins.workers import WORKERS_MAX, Call, WorkerPool
from registry.runtime import start_state
from registry.runtime.exceptions import message_of, result_of, with_message
from registry.runtime.fairness.budget import Budget
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.supervisor import RECOVERY_S, current_supervisor

logger = logging.getLogger("registry.plugins")

#: A function is paused after this many timeouts in a row, so that its callers need not wait.
TIMEOUTS_MAX = 2
#: How long the pause lasts. It is short, because a paused validator refuses writes.
PAUSE_S = 5.0

#: How many of a plugin's open calls are kept free of clients' requests, for its other hooks.
RESERVED_CALLS = OUTSTANDING_MAX // 4

#: How many requests the routes of one plugin serve at once. The limit is shared fairly among
#: clients.
REQUESTS_MAX = OUTSTANDING_MAX // 2
#: How many long polls the routes of one plugin serve at once, at about 80 KiB each. The other half
#: of `WAITING_MAX` is for cancelled calls that the plugin has not ended yet.
POLLS_MAX = WAITING_MAX // 2

#: How many calls may wait for a function whose wait is bounded. A quick function soon clears them.
QUEUED_MAX = 4096
#: The same limit for all functions together that take more than `SLOW_S`. A client agent forwards
#: about 250 calls of one address at once, and must have room for calls that need no such function.
QUEUED_IF_SLOW_MAX = 96
SLOW_S = 0.1

_ErrorTypes = tuple[type[Exception], ...]


class Recording(Protocol):
    """The part of a `PluginRecord` that counts calls and keeps failures."""

    def failed(self, hook: str, error: BaseException | str) -> PluginError: ...

    def count(self, metric: str, hook: str) -> None: ...

    def counted(self, hook: str) -> AbstractContextManager[object, None]: ...


class TooBusy(RegistryError):
    """A function was not called, because too many calls wait for it. That is no failure."""


class NoAnswer(PluginError):
    """A function has timed out, or was not called because it is paused."""


class Breaker(msgspec.Struct):
    """A circuit breaker: pauses one function that keeps timing out.

    `TIMEOUTS_MAX` timeouts in a row open it for `PAUSE_S`. Then one call passes as a trial. Any
    answer closes the breaker. An exception is an answer too, because a caller's input can cause it,
    and must not affect other callers. Times come from `time.monotonic` and are passed in.
    """

    timeouts: int = 0
    open_until: float = 0.0

    def allows_call(self, now: float, limit_s: float) -> bool:
        """Return whether a call may start. A trial keeps further calls out for its `limit_s`."""
        if now < self.open_until:
            return False
        if self.timeouts >= TIMEOUTS_MAX:
            self.open_until = now + limit_s
        return True

    def answered(self) -> None:
        self.timeouts = 0
        self.open_until = 0.0

    def timed_out(self, now: float) -> None:
        self.timeouts += 1
        if self.timeouts >= TIMEOUTS_MAX:
            self.open_until = now + PAUSE_S

    def was_open_since(self, since: float) -> bool:
        """Whether the function was paused after this time, and has not answered again."""
        return self.timeouts >= TIMEOUTS_MAX and self.open_until > since


class Bulkhead:
    """The threads, the queue and the circuit breaker that one function has for itself."""

    def __init__(self, pool: WorkerPool, slow: set[Bulkhead]) -> None:
        """`slow` is shared by all plugins. It has the bulkheads whose slow function had a queue."""
        self.pool = pool
        self._slow = slow
        self.breaker = Breaker()
        #: When `acquire` last raised `TooBusy`, by `time.monotonic`.
        self.refused_at = -math.inf
        self._slots = asyncio.Semaphore(WORKERS_MAX)
        self._queue = Budget(QUEUED_MAX, f"calls that wait for {pool.hook}")

    async def acquire(self, wait_s: float | None) -> None:
        """Wait for a slot. With `wait_s`, raise `TooBusy` after that time or if too many wait."""
        if wait_s is None or not self._slots.locked():
            await self._slots.acquire()
            return
        self._queue.total = self._queued_max()
        try:
            await self._queue.run(current_caller.get(), 1, self._slots.acquire, wait_s)
        except Overloaded as error:
            self.refused_at = time.monotonic()
            raise TooBusy(str(error)) from None

    def release(self) -> None:
        self._slots.release()

    def _queued_max(self) -> int:
        if self.pool.mean_s <= SLOW_S:
            self._slow.discard(self)
            return QUEUED_MAX
        self._slow.add(self)
        return QUEUED_IF_SLOW_MAX // sum(each._slots.locked() for each in self._slow)


class Invoker:
    """Calls the functions of one plugin, and tells its record of each call and failure."""

    def __init__(
        self, name: str, record: Recording, slow: set[Bulkhead], *, is_builtin: bool
    ) -> None:
        self.name = name
        self.threads = PluginThreads(name)
        self._record = record
        self._slow = slow
        self._is_builtin = is_builtin
        #: By the hook and the name of the function.
        self._bulkheads: dict[tuple[str, str], Bulkhead] = {}
        self._requests = Budget(REQUESTS_MAX, "requests to a plugin")
        self._waiting = Budget(POLLS_MAX, "waiting requests")
        self._is_blocked = False

    def _result(
        self,
        hook: str,
        call: Call,
        limit_s: float | None,
        allowed_errors: _ErrorTypes,
        redact: Callable[[str], str] | None,
    ) -> Any:
        """Return the result of a call, or raise its error. A call that still runs has timed out."""
        if call.cancel() or not call.done():
            timeout = TimeoutError(timeout_text(limit_s or 0.0))
            raise self._record.failed(hook, timeout) from timeout
        try:
            return result_of(call)
        except WrongResult as wrong:
            raise self._record.failed(hook, str(wrong)) from None
        except allowed_errors:
            raise
        except Exception as raised:
            error = with_message(raised, redact(message_of(raised))) if redact else raised
        raise self._record.failed(hook, error) from error

    def call_now(
        self,
        hook: str,
        function: Callable[..., Any],
        *arguments: Any,
        limit_s: float,
        allowed_errors: _ErrorTypes = (),
        redact: Callable[[str], str] | None = None,
        pool: WorkerPool | None = None,
    ) -> Any:
        """Like `call`, but it blocks: for code without an event loop, or in a thread that may wait.

        Built-in features run in the calling thread.
        """
        with self._record.counted(hook):
            if self._is_builtin:
                try:
                    return function(*arguments)
                except RegistryError:
                    raise
                except Exception as error:
                    raise self._record.failed(hook, error) from error
            workers = pool or self.threads.pool_of(hook)
            with start_state.keeping_relative_paths():
                call = self.threads.submit(function, *arguments, pool=workers)
                wait((call,), limit_s)
            return self._result(hook, call, limit_s, allowed_errors, redact)

    async def call(
        self,
        hook: str,
        function: Callable[..., Any],
        *arguments: Any,
        limit_s: float | None,
        allowed_errors: _ErrorTypes = (),
        redact: Callable[[str], str] | None = None,
        waits: bool = False,
        pool: WorkerPool | None = None,
    ) -> Any:
        """Run a function of the plugin and await its result on the agent's event loop.

        An async function runs on the plugin's event loop, any other one in a worker thread. If that
        returns a coroutine, as a lambda around an async function does, the coroutine then runs on
        the plugin's event loop, with a time limit of its own.

        Whatever the function raises is recorded, and raised as a `PluginError`, except for the
        `allowed_errors` of the hook's contract. `redact` removes secrets from the message of a
        failure. Raises `Overloaded` if the plugin has too many calls.

        With `limit_s` None, the caller sets the time limit by cancelling. An async function that
        `waits` counts towards `WAITING_MAX` instead of `OUTSTANDING_MAX`. Without `pool`, the call
        shares the worker threads of its hook.
        """
        workers = pool or self.threads.pool_of(hook)

        async def result_within(call: Call) -> Any:
            try:
                await asyncio.wait((asyncio.wrap_future(call.ended),), timeout=limit_s)
            except asyncio.CancelledError:
                call.cancel()
                raise
            if call.cancel():
                self.diagnose_timeout(workers)
            return self._result(hook, call, limit_s, allowed_errors, redact)

        with self._record.counted(hook):
            on_loop = partial(self.threads.submit_async, waits=waits, pool=workers)
            submit = on_loop if is_async(function) else partial(self.threads.submit, pool=workers)
            last = first = submit(function, *arguments)
            try:
                result = await result_within(first)
                if inspect.iscoroutine(result):
                    last = on_loop(lambda: result)
                    return await result_within(last)
                return result
            except BaseException:
                last.ended.add_done_callback(lambda _: _close_coroutine_of(first))
                raise

    async def call_for_client(
        self,
        hook: str,
        function: Callable[..., Any],
        *arguments: Any,
        waits: bool = False,
        **options: Any,
    ) -> Any:
        """Like `call`, for a client's request. Raises `Overloaded` if the client has too many."""
        call = partial(self.call, hook, function, *arguments, waits=waits, **options)
        if waits:
            return await self._waiting.run(current_caller.get(), 1, call)
        # Cancelled requests may still be running. Refuse new requests early enough to leave room
        # for the plugin's other hooks.
        if self.threads.outstanding >= OUTSTANDING_MAX - RESERVED_CALLS:
            raise Overloaded(f"plugin {self.name} is busy; retry later")
        return await self._requests.run(current_caller.get(), 1, call)

    async def call_isolated(
        self,
        hook: str,
        function: Callable[..., Any],
        *arguments: Any,
        name: str,
        limit_s: float,
        allowed_errors: _ErrorTypes = (),
        redact: Callable[[str], str] | None = None,
        wait_s: float | None = None,
        pool: WorkerPool | None = None,
    ) -> Any:
        """Like `call`, with a circuit breaker and worker threads for this function alone.

        `name` tells the function from the others of its hook. Raises `NoAnswer` after `limit_s`,
        and at once while the breaker is open.

        `limit_s` starts when the call gets a slot, so a burst of calls cannot pause a function that
        works. Nobody waits long behind calls that hang, because those open the breaker. With
        `wait_s`, the wait for a slot is bounded, and the excess gets `TooBusy`.
        """
        bulkhead = self.bulkhead(hook, name)
        breaker = bulkhead.breaker
        pool = pool or bulkhead.pool
        call = partial(
            self.call, hook, limit_s=None, allowed_errors=allowed_errors, redact=redact, pool=pool
        )
        await bulkhead.acquire(wait_s)
        if not breaker.allows_call(time.monotonic(), limit_s):
            bulkhead.release()
            raise NoAnswer(self.name, hook, "it keeps timing out and is paused for a while")
        try:
            async with asyncio.timeout(limit_s):
                result = await call(function, *arguments)
        except TimeoutError:  # `call` turns the function's own TimeoutError into a PluginError
            self.diagnose_timeout(pool)
            raise self._timed_out(hook, name, limit_s) from None
        except Overloaded as error:  # usually the function has not run, so it is no answer
            self._record.failed(hook, str(error))
            raise
        except Exception:
            breaker.answered()
            raise
        finally:
            bulkhead.release()
        breaker.answered()
        return result

    def bulkhead(self, hook: str, name: str) -> Bulkhead:
        """The bulkhead of a function that `call_isolated` calls."""
        if (hook, name) not in self._bulkheads:
            pool = self.threads.pool_of(f"{hook} {name}")
            self._bulkheads[hook, name] = Bulkhead(pool, self._slow)
        return self._bulkheads[hook, name]

    def _timed_out(self, hook: str, name: str, limit_s: float) -> NoAnswer:
        failure = self._record.failed(hook, TimeoutError(timeout_text(limit_s)))
        breaker = self.bulkhead(hook, name).breaker
        breaker.timed_out(time.monotonic())
        if breaker.timeouts == TIMEOUTS_MAX:
            text = "plugin function keeps timing out and is paused plugin=%s hook=%s name=%s"
            logger.warning(text, self.name, hook, name)
            self._record.count("plugin.breaker_opened", hook)
        return NoAnswer(self.name, hook, failure.reason)

    def diagnose_timeout(self, pool: WorkerPool) -> str:
        """After a timeout in `pool`, report and describe a blocked event loop, or return ""."""
        if not (place := self.threads.blocked_at(pool)):
            return ""
        text = (
            f"The event loop of plugin {self.name} is blocked at {place}. "
            "Code that blocks belongs in a plain `def`, not in `async def`"
        )
        if not self._is_blocked:
            self._record.failed("event loop", text)
            self._warn_while_blocked(place)
        return text

    def _warn_while_blocked(self, place: str) -> None:
        """Have `registry status` warn, until shortly after the plugin's event loop runs again."""
        agent_loop = asyncio.get_running_loop()
        supervisor = current_supervisor()
        key = object()

        def runs_again() -> None:
            self._is_blocked = False
            forget = partial(agent_loop.call_later, RECOVERY_S, supervisor.forget, key)
            with suppress(RuntimeError):  # the agent has stopped
                agent_loop.call_soon_threadsafe(forget)

        self._is_blocked = True
        # Anybody may read this, so it has no directory.
        problem = f"event loop blocked at {PurePath(place).name}"
        supervisor.note_failing(key, f"plugin {self.name}", problem)
        self.threads.loop().call_soon_threadsafe(runs_again)

    def report(self) -> dict[str, Any]:
        """The open calls and the paused functions, for `GET /v1/agent/plugins`."""
        now = time.monotonic()
        return {
            "Outstanding": self.threads.outstanding,
            "Overdue": self.threads.overdue(),
            "LeftAlone": {
                hook: round(each.breaker.open_until - now, 1)
                for (hook, _), each in self._bulkheads.items()
                if each.breaker.was_open_since(now)
            },
        }


def _close_coroutine_of(call: Call) -> None:
    """If the caller left before the call's coroutine began, Python would warn about it."""
    if not call.cancelled() and call.exception() is None and inspect.iscoroutine(call.result()):
        close_coroutine(call.result())


def hidden(message: str) -> str:
    """The `redact` of a function that receives secrets."""
    return "(its text is hidden, because it may quote a secret)"


def timeout_text(limit_s: float) -> str:
    return f"took longer than {limit_s:g} s"
