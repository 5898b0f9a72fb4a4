"""A simulated process is its event loop. So each callback, task and timer belongs to one process.

The loop has only the methods that agents use. Others raise `AttributeError`, which fails the run.
"""

import asyncio
import concurrent.futures
import traceback
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context, copy_context
from typing import Any, cast

from simulation.world.host import Host
from simulation.world.sockets import SocketCalls


class Callback:
    """Replaces `asyncio.Handle` and `asyncio.TimerHandle`."""

    # No `__init__`, to save a call: a run creates over 30,000 of these.
    __slots__ = ("arguments", "context", "function", "when_s")
    function: Any
    arguments: tuple[Any, ...]
    context: Context
    when_s: float

    def cancel(self) -> None:
        self.function = None
        self.arguments = ()

    def cancelled(self) -> bool:
        return self.function is None

    def when(self) -> float:
        return self.when_s


class _Task(asyncio.Task[Any]):
    """Sets of tasks must have the same order in a replay, so the hash is not the address."""

    def __init__(self, coroutine: Any, process: Process, **options: Any) -> None:
        self._number = process.scheduler.next_number()
        super().__init__(coroutine, loop=process.loop, **options)

    def __hash__(self) -> int:
        return self._number


class Process(SocketCalls):
    """Can be paused or killed between any two callbacks."""

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self.scheduler = host.scheduler
        self.time = host.monotonic
        self.loop = cast("asyncio.AbstractEventLoop", self)
        self.is_alive = True
        self.is_paused = False
        self._ready: deque[Callback] = deque()
        self._is_runnable = False
        # The tasks of a killed process must stay referenced, or Python would run their `finally`.
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._busy_until_s: dict[object, float] = {}  # by thread
        self.blocked_until_s = 0.0
        #: Called after the run.
        self.on_dispose: Callable[[], object] = lambda: None
        self._countdown = 0
        self._interruption: Callable[[], object] = lambda: None
        self.scheduler.processes.append(self)

    # -- for the scheduler and for faults ----------------------------------------------------

    def iterate(self) -> None:
        """Run the callbacks that are ready now."""
        ready = self._ready
        running.process = self
        cpu_s = self.host.cpu_s
        for _ in range(len(ready)):
            if self.is_paused:
                break
            callback = ready.popleft()
            if callback.function is not None:
                try:
                    callback.context.run(callback.function, *callback.arguments)
                except (Exception, asyncio.CancelledError) as error:
                    self.call_exception_handler({"message": "in a callback", "exception": error})
                self._countdown -= 1
                if not self._countdown:
                    self._interruption()
        running.process = None
        if took_s := self.host.cpu_s - cpu_s:
            self.scheduler.at(self.scheduler.now_s + took_s, self.scheduler.runnable.append, self)
        elif ready and not self.is_paused:
            self.scheduler.runnable.append(self)
        else:
            self._is_runnable = False

    def compute(self, seconds: float) -> None:
        """Let the running callback take CPU time. It delays the next iteration."""
        self.host.cpu_s += seconds

    def interrupt_after(self, callbacks: int, action: Callable[[], object]) -> None:
        """Call `action` after this many callbacks. It replaces an earlier action."""
        self._countdown = callbacks
        self._interruption = action

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        self.is_paused = not self.is_alive
        self.call_soon(lambda: None)

    def block_threads(self, seconds: float, *only: object) -> None:
        """Start no new job for this time: in these threads, or in all that have worked before."""
        until_s = self.scheduler.now_s + seconds
        self.blocked_until_s = max(self.blocked_until_s, until_s)
        for thread in only or [each for each in self._busy_until_s if each != "results"]:
            self._busy_until_s[thread] = max(self._busy_until_s.get(thread, 0), until_s)

    def kill(self) -> None:
        """Run no further code of this process, and close its sockets."""
        self.is_alive = False
        self.is_paused = True
        for each in list(self.descriptors):
            each.abort()

    def dispose(self) -> None:
        """Unwind the tasks after the run, so that their clean-up cannot disturb the next run."""
        self.kill()
        self.on_dispose()
        running.process = self
        for task in list(self._tasks):
            coroutine: Any = task.get_coro()
            for _ in range(20):  # each `await` in a `finally` resists once
                with suppress(Exception, BaseExceptionGroup, asyncio.CancelledError):
                    coroutine.close()
                    break
        running.process = None

    # -- callbacks and tasks -----------------------------------------------------------------

    def _enqueue(self, callback: Callback) -> None:
        if callback.function is not None:
            self._ready.append(callback)
            if not self._is_runnable:
                self._is_runnable = True
                self.scheduler.runnable.append(self)

    def call_soon(self, function: Any, *arguments: Any, context: Context | None = None) -> Callback:
        callback = Callback()
        callback.function = function
        callback.arguments = arguments
        callback.context = copy_context() if context is None else context
        self._enqueue(callback)
        return callback

    def call_later(self, delay_s: float, function: Any, *arguments: Any) -> Callback:
        true_s = self.scheduler.now_s + delay_s / self.host.clock_rate
        return self._call_at_true_time(true_s, function, arguments)

    def call_at(self, when_s: float, function: Any, *arguments: Any) -> Callback:
        return self.call_later(when_s - self.time(), function, *arguments)

    def _call_at_true_time(self, true_s: float, function: Any, arguments: Any) -> Callback:
        callback = Callback()
        host = self.host
        callback.function = function
        callback.arguments = arguments
        callback.context = copy_context()
        callback.when_s = host.first_uptime_s + true_s * host.clock_rate
        self.scheduler.at(true_s, self._enqueue, callback)
        return callback

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self.loop)

    def create_task[T](self, coroutine: Coroutine[Any, Any, T], **options: Any) -> asyncio.Task[T]:
        task = _Task(coroutine, self, **options)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def spawn[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a task without an owner. If it raises, the run fails."""
        task = self.create_task(coroutine)
        task.add_done_callback(lambda _: task.cancelled() or task.result())
        return task

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self.is_alive:
            lines = traceback.format_exception(context.get("exception"))
            self.scheduler.fail(
                "exception", f"{self.host.name}, {context['message']}\n{''.join(lines)}"
            )

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return False

    # -- threads -----------------------------------------------------------------------------

    def in_thread(self, thread: object, job: Any, *arguments: Any) -> Callback:
        """Run a job in one piece, at a random time after the earlier jobs of this thread."""
        begins_s = max(self.scheduler.now_s, self._busy_until_s.get(thread, 0))
        ends_s = begins_s + self.host.rng.random() * self.host.job_s_max
        self._busy_until_s[thread] = ends_s
        return self._call_at_true_time(ends_s, job, arguments)

    def call_soon_threadsafe(self, function: Any, *arguments: Any) -> Callback:
        """Takes time, too: a sync does not cover the writes just before its result arrives."""
        return self.in_thread("results", function, *arguments)

    def submit(self, thread: object, job: Any, *arguments: Any) -> concurrent.futures.Future[Any]:
        future: concurrent.futures.Future[Any] = concurrent.futures.Future()

        def work() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(job(*arguments))
                except Exception as error:
                    future.set_exception(error)

        self.in_thread(thread, work)
        return future

    def run_in_executor(self, executor: object, job: Any, *arguments: Any) -> asyncio.Future[Any]:
        return asyncio.wrap_future(self.submit(executor, job, *arguments), loop=self.loop)


class _Running:
    #: The process whose callback runs now.
    process: Process | None = None


running = _Running()


def current_process() -> Process:
    assert running.process is not None, "called by a simulated process"
    return running.process
