"""Threads of the operating system, also in a program that gevent has patched.

gevent turns `threading.Thread` into a greenlet, which is no place for the client's event loop.
Every request would see that loop as running, so Django would refuse to use its database. A greenlet
also survives a fork, and stands still while a request computes.

gevent may patch before or after this module is imported, so each function checks when it is called.
"""

import _thread
import asyncio
import signal
import sys
import threading
from _queue import SimpleQueue  # gevent replaces the class in `queue`
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, override

#: The most threads for blocking calls, such as health checks. Further calls wait for a thread.
HELPERS_MAX = 32

#: A reentrant mutex that gevent does not replace. Never switch greenlets while it is held.
Mutex = _thread.RLock


def _is_patched() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched("threading"))


def validate_no_eventlet() -> None:
    """Raise `RuntimeError` under eventlet, whose locks do not work across real threads."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher and patcher.is_monkey_patched("thread"):
        raise RuntimeError("SyncRegistry does not work under eventlet: use gevent or threads")


def original(name: str) -> Any:
    """Return a function of the module `_thread`, as it was before gevent's patch."""
    if _is_patched():
        return sys.modules["gevent.monkey"].get_original("_thread", name)
    return getattr(_thread, name)


def current_id() -> int:
    """Return the id of this thread, which all its greenlets share."""
    return int(original("get_ident")())


def start(function: Callable[[], None]) -> None:
    """Run `function` in a new thread, which does not keep the program from ending.

    Unlike `threading`, it takes no lock, so a signal handler may call it.
    """
    # The thread inherits the mask. Otherwise it would get a signal that the program has blocked,
    # as a Celery worker does while it holds the lock of its pool's queue.
    with _signals(blocked=True):
        original("start_new_thread")(function, ())


@contextmanager
def _signals(*, blocked: bool) -> Iterator[None]:
    """Block or unblock, in this thread, the signals that other processes send."""
    if not hasattr(signal, "pthread_sigmask"):
        yield
        return
    faults = {signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL}
    change = signal.SIG_BLOCK if blocked else signal.SIG_UNBLOCK
    former = signal.pthread_sigmask(change, signal.valid_signals() - faults)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, former)


class Event:
    """An event that any thread may set, once. Threads and greenlets may wait for it."""

    def __init__(self) -> None:
        self.is_set = False
        self._mutex = Mutex()
        self._wakers: set[Callable[[], None]] = set()

    def set(self) -> None:
        with self._mutex:
            self.is_set = True
            while self._wakers:
                self._wakers.pop()()

    def wait(self, limit_s: float | None = None) -> None:
        """Wait until the event is set, or for `limit_s`. Other greenlets run meanwhile."""
        gevent = sys.modules["gevent"] if _is_patched() else None
        # A signal handler may run in gevent's hub, which cannot switch to itself.
        if gevent is None or gevent.getcurrent() is gevent.get_hub():
            self.block(limit_s)
            return
        woken = threading.Event()
        with gevent.get_hub().loop.async_() as watcher:
            watcher.start(woken.set)
            with self._waking(watcher.send):
                if not self.is_set:
                    woken.wait(limit_s)

    def block(self, limit_s: float | None = None) -> None:
        """Like `wait`, but no other greenlet of this thread runs meanwhile."""
        lock = original("allocate_lock")()
        lock.acquire()
        with self._waking(lock.release):
            if not self.is_set:
                lock.acquire(timeout=-1 if limit_s is None else max(0, limit_s))

    @contextmanager
    def _waking(self, wake: Callable[[], None]) -> Iterator[None]:
        with self._mutex:
            self._wakers.add(wake)
        try:
            yield
        finally:
            with self._mutex:
                self._wakers.discard(wake)


class EventLoop(asyncio.SelectorEventLoop):
    """An event loop with its own threads for blocking calls.

    asyncio's executor would use greenlets under gevent. It also refuses work once the program
    exits, when the client may still have to resolve the agent's name to deregister.
    """

    def __init__(self) -> None:
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._helpers = 0
        self._unfinished = 0
        super().__init__()

    @override
    def run_in_executor(  # type: ignore[override]
        self, executor: object, function: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        future = self.create_future()
        job = partial(self._run_job, partial(function, *args), future)
        self._unfinished += 1
        if self._helpers < min(self._unfinished, HELPERS_MAX):
            try:
                start(self._help)
            except RuntimeError:  # no thread can start, as while the program exits
                job()
                return future
            self._helpers += 1
        self._jobs.put(job)
        return future

    @override
    def close(self) -> None:
        for _ in range(self._helpers):
            self._jobs.put(None)
        super().close()

    def _help(self) -> None:
        while job := self._jobs.get():
            job()

    def _run_job(self, function: Callable[[], Any], future: asyncio.Future[Any]) -> None:
        try:
            with _signals(blocked=False):  # a program that a check starts inherits the mask
                deliver = partial(future.set_result, function())
        except BaseException as error:
            deliver = partial(future.set_exception, error)
        with suppress(RuntimeError):  # the loop has closed
            self.call_soon_threadsafe(self._finish_job, future, deliver)

    def _finish_job(self, future: asyncio.Future[Any], deliver: Callable[[], None]) -> None:
        self._unfinished -= 1
        if not future.cancelled():
            deliver()


class Call[T]:
    """Runs an async function on the event loop of another thread.

    It replaces `asyncio.run_coroutine_threadsafe`, whose future has locks that gevent patches.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, function: Callable[[], Awaitable[T]]
    ) -> None:
        self.ended = Event()
        self._loop = loop
        self._function = function
        loop.call_soon_threadsafe(self._begin)

    def result(self) -> T:
        """Wait for the end, and return or raise what the function did."""
        self.ended.wait()
        return self._task.result()

    def cancel(self) -> None:
        with suppress(RuntimeError):  # the loop has closed, and has cancelled its tasks
            self._loop.call_soon_threadsafe(lambda: self._task.cancel())

    def _begin(self) -> None:
        self._task: asyncio.Task[T] = self._loop.create_task(self._run())
        self._task.add_done_callback(lambda _: self.ended.set())

    async def _run(self) -> T:
        return await self._function()
