"""An event loop in a thread, through which synchronous code uses async objects."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, contextmanager
from typing import ParamSpec, TypeVar

from . import forks
from .connection import CLEANUP_S
from .errors import Closed

P = ParamSpec("P")
T = TypeVar("T")


class _LoopThread:
    """A running event loop in a new thread."""

    def __init__(self) -> None:
        self._started: Future[asyncio.AbstractEventLoop] = Future()
        self._stop = asyncio.Event()
        self._thread = threading.Thread(
            target=lambda: asyncio.run(self._run()), name="registry-client", daemon=True
        )
        self._thread.start()
        self.loop, self.pid = self._started.result(), os.getpid()

    async def _run(self) -> None:
        loop = forks.loops[threading.get_ident()] = asyncio.get_running_loop()
        self._started.set_result(loop)
        await self._stop.wait()
        del forks.loops[threading.get_ident()]

    def stop(self) -> None:
        self.loop.call_soon_threadsafe(self._stop.set)
        self._thread.join()


class Portal:
    """Runs coroutines for any thread, between `open` and `close`.

    In the child of a fork, it starts a new thread at its first use, and runs `after_fork` first.
    """

    def __init__(self, after_fork: Callable[[], Coroutine[None, None, None]]) -> None:
        self._after_fork = after_fork
        self._thread: _LoopThread | None = None
        self._mutexes: dict[int, threading.Lock] = {}
        self._resuming: Future[None] | None = None

    @property
    def _mutex(self) -> threading.Lock:
        """Return this process's mutex. The parent's may have been locked during the fork."""
        return self._mutexes.setdefault(os.getpid(), threading.Lock())

    @property
    def is_inherited(self) -> bool:
        """Whether the portal was opened by the parent process, before a fork."""
        thread = self._thread
        return thread is not None and thread.pid != os.getpid()

    def open(self) -> None:
        self._thread = _LoopThread()

    def close(self) -> None:
        """End the thread. Calls that still wait raise `Closed`."""
        with self._mutex:
            thread, self._thread, self._resuming = self._thread, None, None
        if thread and thread.pid == os.getpid():
            thread.stop()

    def resume(self) -> None:
        """After a fork, start the thread, and wait for `after_fork`. Otherwise do nothing."""
        if self.is_inherited:
            with self._mutex:
                if self.is_inherited:
                    forks.inherited.append(self._thread)
                    new = _LoopThread()
                    self._resuming = asyncio.run_coroutine_threadsafe(self._after_fork(), new.loop)
                    self._thread = new
        # Do not wait on the loop's own thread, which would deadlock. That happens if a log handler
        # reads the configuration.
        if (resuming := self._resuming) and threading.get_ident() not in forks.loops:
            resuming.result()
            self._resuming = None

    def call(self, function: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call an async function, and wait for its result. Ctrl-C cancels it."""
        ended = threading.Event()

        async def run() -> T:
            try:
                return await function(*args, **kwargs)
            finally:
                ended.set()

        self.resume()
        with self._mutex:
            if not self._thread or self._thread.loop.is_closed():
                raise Closed
            future = asyncio.run_coroutine_threadsafe(run(), self._thread.loop)
        try:
            return future.result()
        except CancelledError:
            raise Closed from None
        finally:
            if not future.done() and future.cancel():
                ended.wait(CLEANUP_S)

    @contextmanager
    def enter(self, manager: AbstractAsyncContextManager[T]) -> Iterator[T]:
        """Use an async context manager in a synchronous `with` block.

        The manager cannot suppress the block's exception. A forked child does not call `__aexit__`.
        """

        def leave(error: Exception | None) -> None:
            if os.getpid() == pid:
                self.call(manager.__aexit__, type(error) if error else None, error, None)
            else:
                forks.inherited.append(manager)

        pid, entered = os.getpid(), self.call(manager.__aenter__)
        try:
            yield entered
        except BaseException as error:
            # Pass on only the exception's type: a KeyboardInterrupt would stop the event loop.
            leave(BlockFailed(type(error)))
            raise
        leave(None)

    def iterate(self, values: AsyncGenerator[T, None]) -> Generator[T, None, None]:
        """Yield the values of an async generator, until it ends or the portal closes."""
        while True:
            try:
                value = self.call(values.__anext__)
            except (StopAsyncIteration, Closed):
                return
            yield value


class BlockFailed(Exception):
    """Tells the event loop that a synchronous `with` block raised.

    `args[0]` is the error's type.
    """
