"""The threads of one plugin: one with an event loop, and pools of worker threads.

Python cannot stop code that blocks its thread. So a plugin never runs in the agent's thread: if it
hangs, it blocks only its own event loop or one of its workers, and the caller stops waiting at its
time limit.

Threads are started when they are needed, and idle workers end: an unused plugin has no thread.
Only a plain check or watch handler keeps its thread, as libraries like `sqlite3` require.
"""

import asyncio
import inspect
import logging
import os
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, override
from weakref import WeakSet

from registry.errors import Overloaded
from registry.plugins.stacks import place_of_task, place_of_thread
from registry.plugins.workers import Call, WorkerPool, exit_if_forked

logger = logging.getLogger("registry.plugins")

#: Most checks and watch handlers per plugin that keep a thread between their calls.
KEPT_MAX = 512

#: An event loop that has not passed on a cancellation within this time is blocked.
CANCEL_LIMIT_S = 1.0

#: Most worker threads per plugin, in all of its pools.
THREADS_MAX = KEPT_MAX + 1024

#: Most running or queued calls per plugin, so that calls cannot pile up behind a hanging plugin.
OUTSTANDING_MAX = 1024

#: The limit for calls that mostly wait, such as long polls. They do not count as outstanding.
WAITING_MAX = 8192

#: How long `close` waits for the plugin's event loop to end.
CLOSE_LIMIT_S = 2.0

#: The pool of the call that a task on a plugin's event loop belongs to.
_current_pool: ContextVar[WorkerPool] = ContextVar("current_pool")


class _PoolOfCall(ThreadPoolExecutor):
    """The executor of `asyncio.to_thread` in a plugin. asyncio insists on this base class."""

    def __init__(self, fallback: WorkerPool) -> None:
        super().__init__()
        self._fallback = fallback

    @override
    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        return (_current_pool.get(None) or self._fallback).submit(partial(fn, *args, **kwargs))


class PluginThreads:
    """The threads of one plugin. `submit` and `submit_async` may be called from any thread."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._lock = threading.Lock()
        #: The number of calls that have not ended, including those whose caller stopped waiting.
        self.outstanding = 0
        #: The number of open long polls and similar calls. They do not count as `outstanding`.
        self.waiting = 0
        self._slots = threading.Semaphore(THREADS_MAX)
        self._pools: dict[str, WorkerPool] = {}
        self._pools_lock = threading.Lock()
        self._all_pools: WeakSet[WorkerPool] = WeakSet()
        self._kept: set[WorkerPool] = set()
        self._has_logged_limit = False
        self._cleanups: set[Future[Any]] = set()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._loop_thread: threading.Thread | None = None
        self._tasks: set[asyncio.Task[Any]] = set()

    def new_pool(self, hook: str) -> WorkerPool:
        pool = WorkerPool(self.name, hook, self._slots)
        with self._pools_lock:
            self._all_pools.add(pool)
        return pool

    def keep_thread(self, pool: WorkerPool) -> None:
        """Keep the pool's thread until `release_thread`, unless `KEPT_MAX` threads are kept."""
        with self._pools_lock:
            if len(self._kept) < KEPT_MAX:
                self._kept.add(pool)
            elif not self._has_logged_limit:
                self._has_logged_limit = True
                logger.warning(
                    "plugin has more than %d checks and watches, so the further ones get a new "
                    "thread for each run: plugin=%s",
                    KEPT_MAX,
                    self.name,
                )
        pool.keep_idle(None if pool in self._kept else 0)

    def release_thread(self, pool: WorkerPool) -> None:
        """End the pool's threads as soon as they are idle."""
        self._kept.discard(pool)
        pool.keep_idle(0)

    def blocked_at(self, pool: WorkerPool) -> str:
        """Return `FILE:LINE` of the code that blocks the event loop for a call of `pool`, or "".

        The loop is blocked if a call has timed out before it began, or cannot even be cancelled.
        """
        is_blocked = any(
            call.began_at is None or seconds > CANCEL_LIMIT_S
            for call, seconds in pool.overdue().items()
            if call.is_async and call.cancelled_task is None
        )
        return place_of_thread(sys._current_frames().get(self._loop_id)) if is_blocked else ""

    def overdue(self) -> list[dict[str, Any]]:
        """Describe each call that runs on although its caller has stopped waiting."""
        calls = [(pool, *each) for pool in self._live_pools() for each in pool.overdue().items()]
        frames = sys._current_frames() if calls else {}

        def place(call: Call) -> str:
            if call.cancelled_task is not None:
                return place_of_task(call.cancelled_task)
            return place_of_thread(frames.get(self._loop_id if call.is_async else call.thread_id))

        return [
            {"Hook": pool.hook, "Seconds": round(seconds, 1), "Place": place(call)}
            for pool, call, seconds in calls
        ]

    @property
    def _loop_id(self) -> int:
        thread = self._loop_thread
        return (thread.ident or 0) if thread else 0

    def _live_pools(self) -> list[WorkerPool]:
        with self._pools_lock:
            return list(self._all_pools)

    def pool_of(self, hook: str = "") -> WorkerPool:
        """The pool that the calls of one hook share."""
        return self._pools.get(hook) or self._pools.setdefault(hook, self.new_pool(hook))

    def submit(
        self, function: Callable[..., Any], *arguments: Any, pool: WorkerPool | None = None
    ) -> Call:
        """Run a function in a worker thread. Raises `Overloaded` if too many calls are open."""
        self._reserve_call()
        try:
            call = (pool or self.pool_of()).submit(lambda: function(*arguments))
        except Overloaded:
            self._ended()
            raise
        call.ended.add_done_callback(lambda _: self._ended())
        return call

    def submit_cleanup(self, function: Callable[[], Any]) -> None:
        """Like `submit_async`, for a call that gets a moment to finish when the threads end."""
        # A reload may close hundreds of objects. Their idle threads would use up `THREADS_MAX`.
        pool = self.new_pool("close")
        pool.keep_idle(0)
        future = self.submit_async(function, waits=True, pool=pool)
        self._cleanups.add(future)
        future.add_done_callback(self._cleanups.discard)

    def submit_async(
        self,
        function: Callable[..., Any],
        *arguments: Any,
        waits: bool = False,
        pool: WorkerPool | None = None,
    ) -> Call:
        """Call a function on the plugin's event loop, and await its result if it is awaitable.

        Cancelling the future cancels the call. Raises `Overloaded` like `submit`. With `waits`, the
        limit is `WAITING_MAX`. `pool` runs what the function passes to `asyncio.to_thread`.
        """
        loop = self.loop()
        self._reserve_call(waits)
        workers = pool or self.pool_of()
        future = workers.new_call(is_async=True)

        def start() -> None:
            _current_pool.set(workers)
            task = loop.create_task(_awaited(future, function, arguments))
            self._tasks.add(task)  # the event loop keeps only weak references to tasks
            task.add_done_callback(self._tasks.discard)
            task.add_done_callback(lambda _: self._ended(waits))
            task.add_done_callback(lambda task: _hand_over(task, future))
            future.add_done_callback(lambda _: pass_on_cancellation(task))

        def pass_on_cancellation(task: asyncio.Task[Any]) -> None:
            if future.cancelled():
                with suppress(RuntimeError):  # the loop is closed
                    loop.call_soon_threadsafe(cancel, task)

        def cancel(task: asyncio.Task[Any]) -> None:
            future.cancelled_task = task
            task.cancel()

        loop.call_soon_threadsafe(start)
        return future

    def loop(self) -> asyncio.AbstractEventLoop:
        """The plugin's running event loop; started if necessary."""
        with self._lock:
            if self._loop is None:
                started: Future[asyncio.AbstractEventLoop] = Future()
                self._loop_thread = threading.Thread(
                    target=self._serve, args=(started,), name=f"plugin-{self.name}", daemon=True
                )
                self._loop_thread.start()
                self._loop = started.result()
            return self._loop

    def close(self) -> None:
        """End the threads. Waits at most `CLOSE_LIMIT_S` for the event loop to end."""
        thread = self.begin_close()
        if thread is not None:
            thread.join(CLOSE_LIMIT_S)

    def begin_close(self) -> threading.Thread | None:
        """Tell the threads to end. Returns the thread of the event loop, which can be joined."""
        with self._lock:
            loop, self._loop = self._loop, None
            thread, self._loop_thread = self._loop_thread, None
        for pool in self._live_pools():
            self.release_thread(pool)
        if loop is None:
            return None
        with suppress(RuntimeError):  # the loop has ended meanwhile
            loop.call_soon_threadsafe(loop.stop)
        return thread

    def _reserve_call(self, waits: bool = False) -> None:
        with self._lock:
            count = self.waiting if waits else self.outstanding
            if count >= (WAITING_MAX if waits else OUTSTANDING_MAX):
                raise Overloaded(f"plugin {self.name} has {count} calls that have not ended")
            self._count(1, waits)

    def _ended(self, waits: bool = False) -> None:
        with self._lock:
            self._count(-1, waits)

    def _count(self, calls: int, waits: bool) -> None:
        if waits:
            self.waiting += calls
        else:
            self.outstanding += calls

    def _serve(self, started: Future[asyncio.AbstractEventLoop]) -> None:
        pid = os.getpid()
        with asyncio.Runner() as runner:
            loop = runner.get_loop()
            loop.set_default_executor(_PoolOfCall(self.pool_of()))
            loop.set_exception_handler(partial(_report_or_exit, pid))
            loop.call_soon(started.set_result, loop)
            # Only `begin_close` ends the loop. The plugin could stop it too, with `loop.stop()` or
            # with `sys.exit()` in one of its tasks, which then has that exception as its result.
            while self._loop_thread is threading.current_thread():
                try:
                    loop.run_forever()
                except (SystemExit, KeyboardInterrupt) as error:
                    exit_if_forked(pid, error)
            if cleanups := [asyncio.wrap_future(each, loop=loop) for each in list(self._cleanups)]:
                runner.run(asyncio.wait(cleanups, timeout=CLOSE_LIMIT_S / 2))


def _report_or_exit(pid: int, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Report an error of the event loop, or end the fork in which it has happened.

    asyncio does not let a task end in a fork. It raises another error while it handles the
    task's own, which is usually `SystemExit`.
    """
    if error := context.get("exception"):
        exit_if_forked(pid, error.__context__ or error)
    loop.default_exception_handler(context)


async def _awaited(call: Call, function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    call.begin()
    result = function(*arguments)
    return await result if inspect.isawaitable(result) else result


def _hand_over(task: asyncio.Task[Any], call: Call) -> None:
    call.complete(task.result)
    call.ended.set_result(None)
