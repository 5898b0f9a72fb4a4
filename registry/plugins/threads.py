"""The threads of one plugin: one with an event loop, and a few worker threads.

Python cannot stop code that blocks its thread. So a plugin never runs in the agent's thread: if it
hangs, it blocks only its own event loop or one of its workers, and the caller stops waiting at its
time limit. The threads are daemons, because a hanging plugin must not keep the process from ending.
`concurrent.futures.ThreadPoolExecutor` joins its threads at exit, so it cannot be used here.

Threads are started when they are needed, and idle workers end: an unused plugin has no thread.
"""

from __future__ import annotations

import asyncio
import inspect
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

from registry.errors import Overloaded

#: Worker threads per plugin. Several, so that one hanging call does not delay the others.
WORKERS_MAX = 4

#: A worker ends after this time without a call.
IDLE_S = 1.0

#: Most running or queued calls per plugin, so that calls cannot pile up behind a hanging plugin.
OUTSTANDING_MAX = 1024

#: The limit for calls that mostly wait, such as long polls. They do not count as outstanding.
WAITING_MAX = 8192

#: How long `close` waits for the plugin's event loop to end.
CLOSE_LIMIT_S = 2.0


class PluginThreads:
    """The threads of one plugin. `submit` and `submit_async` may be called from any thread."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._lock = threading.Lock()
        #: The number of calls that have not ended, including those whose caller stopped waiting.
        self.outstanding = 0
        #: The number of open long polls and similar calls. They do not count as `outstanding`.
        self.waiting = 0
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._workers = 0
        #: Idle workers minus queued calls. It is negative if calls wait for a worker.
        self._idle = 0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._loop_thread: threading.Thread | None = None
        self._tasks: set[asyncio.Task[Any]] = set()

    def submit(self, function: Callable[..., Any], *arguments: Any) -> Future[Any]:
        """Run a function in a worker thread. Raises `Overloaded` if too many calls are open."""
        self._admit()
        future: Future[Any] = Future()
        with self._lock:
            if self._idle > 0 or self._workers == WORKERS_MAX:
                self._idle -= 1
            else:
                self._workers += 1
                name = f"plugin-{self.name}-{self._workers}"
                threading.Thread(target=self._work, name=name, daemon=True).start()
        self._jobs.put(partial(_run, future, function, arguments))
        return future

    def submit_async(
        self, function: Callable[..., Any], *arguments: Any, waits: bool = False
    ) -> Future[Any]:
        """Call a function on the plugin's event loop, and await its result if it is awaitable.

        Cancelling the future cancels the call. Raises `Overloaded` like `submit`. With `waits`, the
        limit is `WAITING_MAX`.
        """
        loop = self.loop()
        self._admit(waits)
        future: Future[Any] = Future()

        def start() -> None:
            task = loop.create_task(_awaited(function, arguments))
            self._tasks.add(task)  # the event loop keeps only weak references to tasks
            task.add_done_callback(self._tasks.discard)
            task.add_done_callback(lambda _: self._ended(waits))
            task.add_done_callback(lambda task: self._hand_over(task, future))
            future.add_done_callback(lambda _: pass_on_cancellation(task))

        def pass_on_cancellation(task: asyncio.Task[Any]) -> None:
            if future.cancelled():
                with suppress(RuntimeError):  # the loop is closed
                    loop.call_soon_threadsafe(task.cancel)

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
            loop, thread, self._loop = self._loop, self._loop_thread, None
            workers, self._workers, self._idle = self._workers, 0, 0
        for _ in range(workers):
            self._jobs.put(None)
        if loop is None:
            return None
        loop.call_soon_threadsafe(loop.stop)
        return thread

    def _admit(self, waits: bool = False) -> None:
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

    def _hand_over(self, task: asyncio.Task[Any], future: Future[Any]) -> None:
        if not future.set_running_or_notify_cancel():
            return  # the caller has cancelled
        if task.cancelled():
            future.set_exception(RuntimeError("the call was cancelled by the plugin itself"))
        elif (error := task.exception()) is not None:
            future.set_exception(error)
        else:
            future.set_result(task.result())

    def _work(self) -> None:
        while (job := self._next_job()) is not None:
            job()
            self._ended()
            with self._lock:
                self._idle += 1

    def _next_job(self) -> Callable[[], None] | None:
        """Wait for the next call. Returns None if this worker should exit."""
        while True:
            with suppress(queue.Empty):
                return self._jobs.get(timeout=IDLE_S)
            with self._lock:
                if self._idle > 0:  # if not, `submit` has just queued a call for this worker
                    self._idle -= 1
                    self._workers -= 1
                    return None

    def _serve(self, started: Future[asyncio.AbstractEventLoop]) -> None:
        with asyncio.Runner() as runner:
            loop = runner.get_loop()
            loop.call_soon(started.set_result, loop)
            loop.run_forever()


def _run(future: Future[Any], function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
    if not future.set_running_or_notify_cancel():
        return
    try:
        result = function(*arguments)
    except BaseException as error:
        future.set_exception(error)
    else:
        future.set_result(result)


async def _awaited(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    try:
        result = function(*arguments)
        return await result if inspect.isawaitable(result) else result
    except (SystemExit, KeyboardInterrupt) as wish:
        # Convert the exception, which would otherwise end the plugin's event loop.
        raise RuntimeError(f"{type(wish).__name__}: {wish}") from wish
