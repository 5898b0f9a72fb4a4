"""Pools of worker threads for a plugin's blocking calls.

Each check, each watch and each other hook has its own pool, so a call that hangs delays only its
own kind. The threads are daemons, because a hanging plugin must not keep the process from ending.
`concurrent.futures.ThreadPoolExecutor` joins its threads at exit, so its threads cannot be used.
"""

import asyncio
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, override

from registry.errors import Overloaded

#: Threads of one pool, as in asyncio's largest default pool.
WORKERS_MAX = 32

#: A worker ends after this time without a call.
IDLE_S = 1.0


class Call(Future[Any]):
    """The result of a call. The call may run on after `cancel`, until `ended` is done."""

    def __init__(self, *, is_async: bool) -> None:
        super().__init__()
        self.is_async = is_async
        self.ended: Future[None] = Future()
        #: When the function began, and when its caller stopped waiting, by `time.monotonic`.
        self.began_at: float | None = None
        self.abandoned_at: float | None = None
        #: The thread in which the function began.
        self.thread_id = 0
        #: The task of an async call, once the event loop has passed the cancellation on to it.
        self.cancelled_task: asyncio.Task[Any] | None = None

    def begin(self) -> None:
        self.began_at = time.monotonic()
        self.thread_id = threading.get_ident()

    @override
    def cancel(self) -> bool:
        if self.abandoned_at is None and not self.done():
            self.abandoned_at = time.monotonic()
        return super().cancel()

    def complete(self, function: Callable[[], Any]) -> None:
        """Unless the call is cancelled, run a function, and keep its result or what it raises."""
        if not self.set_running_or_notify_cancel():
            return
        pid = os.getpid()
        try:
            result = function()
        except BaseException as error:
            exit_if_forked(pid, error)
            self.set_exception(error)
        else:
            self.set_result(result)


def exit_if_forked(pid: int, error: BaseException) -> None:
    """End a child that a plugin has forked from process `pid`, so that `sys.exit` works there."""
    if os.getpid() != pid:
        code = error.code or 0 if isinstance(error, SystemExit) else 1
        os._exit(code if isinstance(code, int) else 1)


class WorkerPool:
    """Starts threads when they are needed, and knows its open calls. For any thread.

    Each thread takes one of `slots`, which all pools of a plugin share.
    """

    def __init__(self, name: str, hook: str, slots: threading.Semaphore) -> None:
        self.hook = hook
        #: The moving average of the time that a call takes once it has begun.
        self.mean_s = 0.0
        self._idle_s: float | None = IDLE_S
        self._name = name
        self._slots = slots
        self._changed = threading.Condition()
        self._queued: dict[Call, Callable[[], Any]] = {}
        self._open: set[Call] = set()
        self._workers = 0
        #: The number of threads that are inside a call.
        self.busy = 0

    def open_calls(self) -> list[Call]:
        """Return the calls that have not ended, including those whose caller stopped waiting."""
        return list(self._open)

    def overdue(self) -> dict[Call, float]:
        """Return the open calls whose caller has stopped waiting, and the seconds since then."""
        now = time.monotonic()
        return {
            it: now - it.abandoned_at for it in self.open_calls() if it.abandoned_at is not None
        }

    @property
    def is_stuck(self) -> bool:
        """Whether every thread that the pool may have is in an overdue call."""
        return len(self.overdue()) >= WORKERS_MAX

    def new_call(self, *, is_async: bool = False) -> Call:
        """Return a call that counts as open until the caller completes its `ended`."""
        call = Call(is_async=is_async)
        self._open.add(call)
        call.ended.add_done_callback(lambda _: self._ended(call))
        return call

    def submit(self, function: Callable[[], Any]) -> Call:
        """Run a function in a worker. Raises `Overloaded` if the plugin has too many threads."""
        with self._changed:
            if self._workers <= self.busy + len(self._queued) and self._workers < WORKERS_MAX:
                self._start_worker()
            return self._enqueue(function)

    def submit_last(self, function: Callable[[], Any]) -> Call | None:
        """If one thread does all the work of this pool, run a function there after that work."""
        with self._changed:
            if self._workers != 1 or any(each.is_async for each in self.open_calls()):
                return None
            return self._enqueue(function)

    def keep_idle(self, seconds: float | None) -> None:
        """Set how long a thread waits for a further call. None keeps one thread for ever."""
        with self._changed:
            self._idle_s = seconds
            self._changed.notify_all()

    def _enqueue(self, function: Callable[[], Any]) -> Call:
        call = self.new_call()
        call.add_done_callback(lambda _: self._drop_if_queued(call))
        self._queued[call] = function
        self._changed.notify()
        return call

    def _ended(self, call: Call) -> None:
        self._open.discard(call)
        if call.began_at is not None:
            self.mean_s += (time.monotonic() - call.began_at - self.mean_s) / WORKERS_MAX

    def _start_worker(self) -> None:
        if not self._slots.acquire(blocking=False):
            raise Overloaded(f"plugin {self._name} has too many calls that block")
        name = f"plugin-{self._name}-{self._workers + 1}"
        try:
            threading.Thread(target=self._work, name=name, daemon=True).start()
        except RuntimeError as error:
            self._slots.release()
            raise Overloaded(f"the host refuses another thread for plugin {self._name}") from error
        self._workers += 1

    def _drop_if_queued(self, call: Call) -> None:
        """Forget a cancelled call, so that calls cannot pile up behind hanging workers."""
        with self._changed:
            was_queued = self._queued.pop(call, None) is not None
        if was_queued:
            call.ended.set_result(None)

    def _work(self) -> None:
        while job := self._next_job():
            call, function = job
            call.begin()
            call.complete(function)
            with self._changed:
                self.busy -= 1
            call.ended.set_result(None)
        self._slots.release()

    def _next_job(self) -> tuple[Call, Callable[[], Any]] | None:
        """Wait for the next call. Returns None if this worker should exit."""
        with self._changed:
            while not self._queued and self._idle_s is None and self._workers == 1:
                self._changed.wait()
            if not self._queued and self._idle_s:
                self._changed.wait(self._idle_s)
            if not self._queued:
                self._workers -= 1
                return None
            self.busy += 1
            call = next(iter(self._queued))
            return call, self._queued.pop(call)
