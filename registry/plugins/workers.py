"""Pools of worker threads for a plugin's blocking calls.

Each check, each watch and each other hook has its own pool, so a call that hangs delays only its
own kind. The threads are daemons, because a hanging plugin must not keep the process from ending.
`concurrent.futures.ThreadPoolExecutor` joins its threads at exit, so its threads cannot be used.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from registry.errors import Overloaded

#: Threads of one pool, as in asyncio's largest default pool.
WORKERS_MAX = 32

#: A worker ends after this time without a call.
IDLE_S = 1.0


class Call(Future[Any]):
    """The result of a call. The call may run on after `cancel`, until `ended` is done."""

    def __init__(self) -> None:
        super().__init__()
        self.ended: Future[None] = Future()
        self.is_abandoned = False

    def cancel(self) -> bool:
        self.is_abandoned = self.is_abandoned or not self.done()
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

    Each thread takes one of `slots`, which all pools of a plugin share. Without `keeps_idle`, a
    thread ends as soon as no call is queued.
    """

    def __init__(self, name: str, slots: threading.Semaphore, *, keeps_idle: bool = True) -> None:
        self._keeps_idle = keeps_idle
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

    def new_call(self) -> Call:
        """Return a call that counts as open until the caller completes its `ended`."""
        call = Call()
        self._open.add(call)
        call.ended.add_done_callback(lambda _: self._open.discard(call))
        return call

    def submit(self, function: Callable[[], Any]) -> Call:
        """Run a function in a worker. Raises `Overloaded` if the plugin has too many threads."""
        with self._changed:
            if self._workers <= self.busy + len(self._queued) and self._workers < WORKERS_MAX:
                self._start_worker()
            call = self.new_call()
            self._queued[call] = function
            self._changed.notify()
        call.add_done_callback(lambda _: self._drop_if_queued(call))
        return call

    def end_idle_workers(self) -> None:
        with self._changed:
            self._changed.notify_all()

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
            call.complete(function)
            with self._changed:
                self.busy -= 1
            call.ended.set_result(None)
        self._slots.release()

    def _next_job(self) -> tuple[Call, Callable[[], Any]] | None:
        """Wait for the next call. Returns None if this worker should exit."""
        with self._changed:
            if self._keeps_idle and not self._queued:
                self._changed.wait(IDLE_S)
            if not self._queued:
                self._workers -= 1
                return None
            self.busy += 1
            call = next(iter(self._queued))
            return call, self._queued.pop(call)
