"""An event loop in a thread, through which synchronous code uses async objects."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from functools import partial

from . import forks, threads, uwsgi_server
from .connection import CLEANUP_S
from .errors import Closed, crash_name


class _LoopThread:
    """A running event loop in a new thread."""

    def __init__(self) -> None:
        uwsgi_server.validate_threads()
        threads.validate_no_eventlet()
        self.pid = os.getpid()
        self._started = threads.Event()
        self._ended = threads.Event()
        self._stop = asyncio.Event()
        self._error: Exception | None = None
        threads.start(self._run)
        self._started.block()
        if self._error:
            raise self._error

    def _run(self) -> None:
        try:
            with asyncio.Runner(loop_factory=threads.EventLoop) as runner:
                self.loop = runner.get_loop()
                forks.loops[threads.current_id()] = self.loop
                self._started.set()
                self.loop.run_until_complete(self._stop.wait())
        except Exception as error:  # for example, the process is out of file descriptors
            self._error = error
        finally:
            forks.loops.pop(threads.current_id(), None)
            self._started.set()
            self._ended.set()

    def stop(self) -> None:
        self.loop.call_soon_threadsafe(self._stop.set)
        self._ended.wait()


class Portal:
    """Runs coroutines for any thread, until `close`. Its own thread starts at the first call.

    In the child of a fork, it starts a new thread at its first use, and runs `after_fork` first.
    """

    def __init__(self, after_fork: Callable[[], Coroutine[None, None, None]]) -> None:
        self._after_fork = after_fork
        self._thread: _LoopThread | None = None
        self._mutexes: dict[int, threads.Mutex] = {}
        self._resuming: threads.Call[None] | None = None
        self._is_closed = False

    @property
    def _mutex(self) -> threads.Mutex:
        """Return this process's mutex. The parent's may have been locked during the fork."""
        return self._mutexes.setdefault(os.getpid(), threads.Mutex())

    @property
    def is_inherited(self) -> bool:
        """Whether the thread was started by the parent process, before a fork."""
        thread = self._thread
        return thread is not None and thread.pid != os.getpid()

    @property
    def is_running(self) -> bool:
        """Whether the thread runs in this process."""
        return self._thread is not None and not self.is_inherited

    def close(self) -> None:
        """End the thread. Calls that still wait raise `Closed`."""
        with self._mutex:
            thread = self._thread
            self._thread = None
            self._resuming = None
            self._is_closed = True
        if thread and thread.pid == os.getpid():
            thread.stop()

    def resume(self) -> None:
        """After a fork, start the thread, and wait for `after_fork`. Otherwise do nothing."""
        if self.is_inherited:
            with self._mutex:
                if self.is_inherited:
                    forks.inherited.append(self._thread)
                    new = _LoopThread()
                    self._resuming = threads.Call(new.loop, self._after_fork)
                    self._thread = new
        # Do not wait on the loop's own thread, which would deadlock. That happens if a log handler
        # reads the configuration.
        if (resuming := self._resuming) and threads.current_id() not in forks.loops:
            resuming.result()
            self._resuming = None

    def call[**P, T](
        self, function: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call an async function, and wait for its result. Ctrl-C cancels it."""
        self.resume()
        with self._mutex:
            if self._is_closed or (self._thread and self._thread.loop.is_closed()):
                raise Closed
            self._thread = self._thread or _LoopThread()
            call = threads.Call(self._thread.loop, partial(function, *args, **kwargs))
        try:
            return call.result()
        except asyncio.CancelledError:
            raise Closed from None
        finally:
            if not call.ended.is_set:
                call.cancel()
                call.ended.wait(CLEANUP_S)

    @contextmanager
    def enter[T](self, manager: AbstractAsyncContextManager[T]) -> Iterator[T]:
        """Use an async context manager in a synchronous `with` block.

        The manager cannot suppress the block's exception. A forked child does not call `__aexit__`.
        """

        def leave(error: Exception | None) -> None:
            if os.getpid() == pid:
                self.call(manager.__aexit__, type(error) if error else None, error, None)
            else:
                forks.inherited.append(manager)

        pid = os.getpid()
        entered = self.call(manager.__aenter__)
        try:
            yield entered
        except BaseException as error:
            # Pass on only the exception's name: a KeyboardInterrupt would stop the event loop.
            leave(BlockFailed(crash_name(error)))
            raise
        leave(None)


class BlockFailed(Exception):
    """Tells the event loop that a synchronous `with` block raised.

    `args[0]` is the error's `crash_name`.
    """
