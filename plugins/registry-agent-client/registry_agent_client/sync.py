"""`SyncRegistry`: the client for code without an event loop.

Each class here passes its calls to its async twin, which documents them. Heartbeats, renewals and
changes go on in the client's thread, whatever the application does.
"""

import atexit
import builtins
import os
import sys
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Literal, Self, Unpack, overload, override

from . import gunicorn_server, signals, threads
from .changes import Changes
from .client import ClientOptions, ConfigOptions, Registry
from .config import Config
from .discovery import Discovery, Followed, Instance
from .errors import Closed
from .keys import Entry, Keys
from .locks import DEFAULT_TTL, Holder, Lock
from .portal import Portal
from .services import Registration, Service, ServiceOptions
from .timing import Duration, seconds


class SyncChanges[T](Generator[T]):
    """`Changes` for synchronous code. The iteration ends when the client closes."""

    def __init__(self, portal: Portal, changes: Changes[T]) -> None:
        self._portal = portal
        self._changes = changes
        self._is_closed = False

    @property
    def error(self) -> str:
        self._portal.resume()
        return self._changes.error

    @override
    def send(self, value: None) -> T:
        if not self._is_closed:
            with suppress(Closed, StopAsyncIteration):
                return self._portal.call(self._changes.asend, value)
        raise StopIteration

    @override
    def throw(self, *error: Any) -> T:
        self._is_closed = True
        return super().throw(*error)  # raises the error


class SyncKeys:
    """`Keys` for synchronous code."""

    def __init__(self, portal: Portal, keys: Keys) -> None:
        self._portal = portal
        self._keys = keys

    def get(self, key: str) -> Entry | None:
        return self._portal.call(self._keys.get, key)

    def list(self, prefix: str = "") -> builtins.list[Entry]:
        return self._portal.call(self._keys.list, prefix)

    def put(self, key: str, value: str | bytes, *, cas: int | None = None, flags: int = 0) -> bool:
        return self._portal.call(self._keys.put, key, value, cas=cas, flags=flags)

    def delete(self, key: str, *, cas: int | None = None, recurse: bool = False) -> bool:
        return self._portal.call(self._keys.delete, key, cas=cas, recurse=recurse)

    @overload
    def watch(self, key: str, *, recurse: Literal[False] = False) -> SyncChanges[Entry | None]: ...

    @overload
    def watch(self, key: str, *, recurse: Literal[True]) -> SyncChanges[builtins.list[Entry]]: ...

    def watch(self, key: str, *, recurse: bool = False) -> SyncChanges[Any]:
        changes = self._keys.watch(key, recurse=True) if recurse else self._keys.watch(key)
        return SyncChanges[Any](self._portal, changes)


class SyncConfig[T]:
    """`Config` for synchronous code."""

    def __init__(self, portal: Portal, config: Config[T]) -> None:
        self._portal = portal
        self._config = config

    @property
    def _current(self) -> Config[T]:
        self._portal.resume()
        return self._config

    @property
    def value(self) -> T:
        return self._current.value

    @property
    def release(self) -> int | None:
        return self._current.release

    @property
    def error(self) -> str:
        return self._current.error

    def changes(self) -> SyncChanges[T]:
        return SyncChanges(self._portal, self._current.changes())


class SyncDiscovery:
    """`Discovery` for synchronous code."""

    def __init__(self, portal: Portal, discovery: Discovery) -> None:
        self._portal = portal
        self._discovery = discovery

    @property
    def error(self) -> str:
        self._portal.resume()
        return self._discovery.error

    def instances(self) -> tuple[Instance, ...]:
        if followed := self._in_memory():
            return followed.instances.value
        return self._portal.call(self._discovery.instances)

    def changes(self) -> SyncChanges[tuple[Instance, ...]]:
        return SyncChanges(self._portal, self._discovery.changes())

    def pick(self, *, wait: Duration = 0) -> Instance:
        wait_s = seconds(wait)
        if (followed := self._in_memory()) and (instance := followed.pick()):
            return instance
        return self._portal.call(self._discovery.pick, wait=wait_s)

    def _in_memory(self) -> Followed | None:
        """Return the service if this thread can read it without the client's thread."""
        self._portal.resume()
        return self._discovery._in_memory() if self._portal.is_running else None


class SyncLock(Lock):
    """A lock of synchronous code. A thread cannot be cancelled, so its block must call `check`."""

    def __init__(self, lock: Lock, lost: threads.Event) -> None:
        super().__init__(lock.name, lock.fence, lock._why_lost)
        self._lost = lost

    def sleep(self, duration: Duration) -> None:
        """Sleep, but raise `LockLost` as soon as the lock is lost."""
        self.check()
        self._lost.wait(seconds(duration))
        self.check()


class SyncRegistry:
    """`Registry` for synchronous code. A program makes one, anywhere; threads and forks share it.

    It connects at its first use. It closes when the program exits, or at the end of a `with` block.
    """

    def __init__(self, address: str = "", **options: Unpack[ClientOptions]) -> None:
        self._registry = Registry(address, **options)
        self._portal = Portal(self._registry._after_fork)
        self._has_default_address = not address
        self._blocks: list[ExitStack] = []  # closing one deregisters its service
        self._registered: dict[tuple[int, str], Registration] = {}  # by process and instance id
        self.kv = SyncKeys(self._portal, self._registry.kv)
        open_clients.add(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._close(error)

    def close(self) -> None:
        """Deregister the services of this process, and disconnect. It may be called again."""
        self._close(None)

    def _close(self, crash: BaseException | None) -> None:
        """Close. After a crash, each instance rejects the release that is being tried on it."""
        open_clients.discard(self)
        try:
            for block in self._blocks[::-1]:
                block.__exit__(type(crash) if crash else None, crash, None)
            if self._portal.is_running:
                self._portal.call(self._registry.__aexit__)
            else:
                self._registry._connection.abandon()
        finally:
            self._portal.close()

    def _close_at_exit(self) -> None:
        """Close. A server that nobody has asked to stop has crashed, even without an exception.

        The exit status would tell more, but Python does not show it to an exit handler.
        """
        is_server = any(each.service.port for each in self._registered.values())
        is_unexpected = is_server and signals.ends_unasked() and not gunicorn_server.is_worker()
        self._close(_fatal_error() or (SystemExit(1) if is_unexpected else None))

    def register(self, name: str, **options: Unpack[ServiceOptions]) -> Service:
        """Keep an instance registered until SIGTERM, or until the client closes. Raises `Refused`.

        A further call for the same id keeps the instance as it is, and handles SIGTERM again, in
        case that a server has replaced the signal's handler.
        """
        service = Service(name, **options)
        key = os.getpid(), service.id
        if key in self._registered:
            self._new_block().enter_context(self._registered[key].leaving_first())
        else:
            registration = self._registry._registration(service)
            self._keep(registration)
            self._registered[key] = registration
        if service.port and not self._registry._connection.values_file:
            self._new_block().enter_context(signals.noting_stops())
        return self._registered[key].service

    @contextmanager
    def service(self, name: str, **options: Unpack[ServiceOptions]) -> Iterator[Service]:
        registration = self._registry._registration(Service(name, **options))
        with self._keep(registration):
            yield registration.service

    def _keep(self, registration: Registration) -> ExitStack:
        """Register an instance, and return the block at whose end it leaves."""
        with ExitStack() as entered:
            entered.enter_context(registration.leaving_first())
            entered.enter_context(self._portal.enter(self._registry._kept(registration)))
            block = self._new_block()
            block.push(entered.pop_all())
        return block

    def _new_block(self) -> ExitStack:
        block = ExitStack()
        self._blocks.append(block)
        block.callback(self._blocks.remove, block)
        return block

    @overload
    def config[T](
        self, app: str, *, into: type[T], **options: Unpack[ConfigOptions]
    ) -> SyncConfig[T]: ...

    @overload
    def config(self, app: str, **options: Unpack[ConfigOptions]) -> SyncConfig[dict[str, Any]]: ...

    def config(
        self, app: str, *, into: type[Any] = dict, **options: Unpack[ConfigOptions]
    ) -> SyncConfig[Any]:
        config = self._portal.call(lambda: self._registry.config(app, into=into, **options))
        return SyncConfig(self._portal, config)

    def discover(self, name: str, *, tag: str = "", datacenter: str = "") -> SyncDiscovery:
        found = self._registry.discover(name, tag=tag, datacenter=datacenter)
        return SyncDiscovery(self._portal, found)

    @contextmanager
    def lock(
        self,
        name: str,
        *,
        value: str | bytes = b"",
        ttl: Duration = DEFAULT_TTL,
        wait: Duration | None = None,
    ) -> Iterator[SyncLock]:
        """Hold a lock during the block, and raise `LockLost` at its end if it was lost."""
        lost = threads.Event()
        holding = self._registry._lock_without_cancelling(name, value, ttl, wait, lost.set)
        with self._portal.enter(holding) as lock:
            yield SyncLock(lock, lost)
            lock.check()  # a forked child never exits `holding`, so check here too

    def holder(self, name: str) -> Holder | None:
        return self._portal.call(self._registry.holder, name)

    def watch_holder(self, name: str) -> SyncChanges[Holder | None]:
        return SyncChanges(self._portal, self._registry.watch_holder(name))


#: The clients that are not closed yet.
open_clients: set[SyncRegistry] = set()


@atexit.register  # at the import, so that the application's own exit handlers run before it
def _close_clients() -> None:
    with ExitStack() as stack:
        for client in open_clients.copy():
            stack.callback(client._close_at_exit)


def _fatal_error() -> BaseException | None:
    """Return the exception that has ended the program, if there is one."""
    # Shells, pytest and uWSGI also record here the exceptions that the program survives.
    traceback = getattr(sys, "last_traceback", None)
    if traceback is None or hasattr(sys, "ps1"):
        return None
    outermost_module = traceback.tb_frame.f_globals.get("__name__")
    return sys.last_value if outermost_module in ("__main__", "runpy") else None
