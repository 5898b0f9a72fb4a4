"""`Registry`: the async client, and the owner of all its tasks."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Self, TypedDict, Unpack, overload

from .changes import Changes
from .config import Config, Follower, Source, Wanted, copy_identity, start_following
from .connection import Connection
from .discovery import Catalog, Discovery, Query
from .environment import VALUES_FILE
from .errors import crash_name
from .keys import Keys
from .last_good import LastGood, OnDisk
from .locks import (
    DEFAULT_TTL,
    Contender,
    Holder,
    Lock,
    cancelled_when_lost,
    holder_changes,
    read_holder,
)
from .portal import BlockFailed
from .services import Registration, Service, ServiceOptions
from .tasks import Tasks, Turns, logger
from .timing import Duration, seconds
from .values_file import config_from_file

#: After a fork, how long the child's first call waits for its configurations to be read again.
CATCH_UP_S = 2.0


class ClientOptions(TypedDict, total=False):
    """The keyword arguments of `Registry`."""

    token: str
    timeout: Duration
    cache_dir: str | os.PathLike[str] | None
    cache_any_agent: bool


class ConfigOptions(TypedDict, total=False):
    """The keyword arguments of `Registry.config`, without `into`."""

    profile: str | Sequence[str]
    subtree: str
    instance: str
    on_disk: OnDisk


class Registry:
    """The client of one agent, for one event loop. Use it in `async with`.

    `address` and `token` default to the environment variables. A call retries for `timeout` while
    the agent is unreachable or has no leader. The last good configurations are saved in
    `cache_dir`. A saved copy counts only for the address that it came from, unless
    `cache_any_agent` is set, as for a pod that moves between the nodes of one cluster.

    If `REGISTRY_VALUES_FILE` is set, the client uses no agent: `config` reads that file, `service`
    registers nothing, and all other calls raise `Unavailable` at once.
    """

    def __init__(
        self,
        address: str = "",
        *,
        token: str = "",
        timeout: Duration = "30s",
        cache_dir: str | os.PathLike[str] | None = None,
        cache_any_agent: bool = False,
    ) -> None:
        self._connection = Connection(address, token, seconds(timeout))
        self._cache_dir = Path(cache_dir) if cache_dir else None
        self._cache_any_agent = cache_any_agent
        self._tasks = Tasks()
        self._turns = Turns()
        self._catalog = Catalog(self._connection, self._tasks)
        self._instances: dict[str, str] = {}  # the id of our own instance, by application
        self._expected: set[str] = set()  # ids of instances that are not registered yet
        self._followers: dict[tuple[Wanted, type[Any], OnDisk], Follower[Any]] = {}
        self._checked: set[Registration] = set()  # registrations with a `check` function
        self._from_file: dict[tuple[type[Any], str], Config[Any]] = {}
        self.kv = Keys(self._connection)
        if path := self._connection.values_file:
            logger.warning("using no agent, and registering nothing: %s=%s", VALUES_FILE, path)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._connection.is_inherited:
            self._connection.abandon()
            return
        try:
            await self._tasks.close()
        finally:
            await self._connection.close()

    async def _after_fork(self) -> None:
        """In a forked child, reconnect and restart the watches on the current event loop."""
        for part in (self._connection, self._tasks, self._catalog):
            part.after_fork()
        self._turns = Turns()
        self._checked = set()
        for config in self._from_file.values():
            config._value.after_fork()
        # The parent reports the releases of the configurations that it follows for its instances.
        # A configuration that only the child reads is reported by the child.
        if reads := [each.after_fork(self._instances) for each in self._followers.values()]:
            await asyncio.wait(reads, timeout=CATCH_UP_S)

    @asynccontextmanager
    async def service(self, name: str, **options: Unpack[ServiceOptions]) -> AsyncIterator[Service]:
        """Keep an instance of a service registered during the block; `Service` has the options.

        Raises `Refused`. If the agent is unreachable, the block starts anyway, and the registration
        is retried in the background. If a file or somebody else has registered the id, that service
        stays as it is.
        """
        registration = self._registration(Service(name, **options))
        with registration.leaving_first():
            async with self._kept(registration) as service:
                yield service

    def _registration(self, service: Service) -> Registration:
        return Registration(
            self._connection, service, self._on_registered, self._tasks, self._cache_dir
        )

    @asynccontextmanager
    async def _kept(self, registration: Registration) -> AsyncIterator[Service]:
        service = registration.service
        if self._connection.values_file:
            yield service
            return
        self._instances[service.app] = service.id
        async with registration.kept():
            if service.check:
                self._checked.add(registration)
            # Workers that are forked now get this instance's release, and may fail to start on it.
            if registration.gunicorn_address:
                self._follow_as(service, reports=False)
            try:
                yield service
            except (Exception, SystemExit) as error:
                if not registration.has_left:
                    await self._report_crash(service, error)
                raise
            finally:
                self._checked.discard(registration)

    async def _report_crash(self, service: Service, error: BaseException) -> None:
        """If the application crashed on a canary release, report that it rejects the release.

        Otherwise the rollout would take the deregistration for a scale-down, and try another
        instance.
        """
        kind = error.args[0] if isinstance(error, BlockFailed) else crash_name(error)
        if kind and not self._connection.is_inherited:
            for follower in list(self._followers.values()):
                await follower.reject_canary(service.id, kind)

    def _check_services(self) -> list[asyncio.Event]:
        return [each.check_now() for each in self._checked]

    def _expect(self, service: Service) -> None:
        """Delay this instance's release reports until it is registered and its check has run."""
        self._expected.add(service.id)

    def _on_registered(self, service: Service) -> None:
        self._expected.discard(service.id)
        self._follow_as(service, reports=True)

    def _follow_as(self, service: Service, *, reports: bool) -> None:
        for (wanted, _, _), follower in self._followers.items():
            if wanted.instance == service.id or (wanted.app, wanted.instance) == (service.app, ""):
                follower.follow_as(service.id, reports=reports)

    @overload
    async def config[T](
        self, app: str, *, into: type[T], **options: Unpack[ConfigOptions]
    ) -> Config[T]: ...

    @overload
    async def config(
        self, app: str, **options: Unpack[ConfigOptions]
    ) -> Config[dict[str, Any]]: ...

    async def config(
        self,
        app: str,
        *,
        into: type[Any] = dict,
        profile: str | Sequence[str] = (),
        subtree: str = "",
        instance: str = "",
        on_disk: OnDisk = True,
    ) -> Config[Any]:
        """Return the configuration of an application, which stays current until the client closes.

        Later profiles override earlier ones. `instance` is by default the id of this client's
        service with the name `app`. Raises `Refused`; and `Unavailable` or `ConfigRejected` if
        no earlier configuration is on disk. The same arguments return the same object.

        With `subtree`, such as "db", the configuration is only that mapping.

        A configuration with secrets is saved only with `on_disk="secrets"`. False saves nothing.
        """
        if on_disk not in (True, False, "secrets"):
            raise ValueError('on_disk must be True, False or "secrets"')
        if self._connection.values_file:
            part = into, subtree
            config = self._from_file.get(part) or await config_from_file(self._connection, *part)
            return self._from_file.setdefault(part, config)
        profiles = (profile,) if isinstance(profile, str) else tuple(profile)
        wanted = Wanted(app, profiles, instance or self._instances.get(app, ""), subtree)
        key = wanted, into, on_disk
        async with self._turns.of(key):
            if key not in self._followers:
                self._followers[key] = await self._follow(*key)
        return self._followers[key].config

    async def _follow[T](self, wanted: Wanted, into: type[T], on_disk: OnDisk) -> Follower[T]:
        file = LastGood(
            self._cache_dir,
            wanted.app,
            copy_identity(wanted, into),
            self._connection.place,
            any_agent=self._cache_any_agent,
            keeps_secrets=on_disk == "secrets",
        )
        source = Source(self._connection, wanted, into, file if on_disk else None)
        reports = wanted.instance not in self._expected
        follower = await start_following(source, self._tasks, self._check_services, reports=reports)
        # The service may have been registered during the first read.
        if not wanted.instance and wanted.app in self._instances:
            follower.follow_as(self._instances[wanted.app])
        return follower

    def discover(self, name: str, *, tag: str = "", datacenter: str = "") -> Discovery:
        """Return the healthy instances of a service. It is cheap enough for each request."""
        return Discovery(self._catalog, Query(name, tag, datacenter))

    def lock(
        self,
        name: str,
        *,
        value: str | bytes = b"",
        ttl: Duration = DEFAULT_TTL,
        wait: Duration | None = None,
    ) -> AbstractAsyncContextManager[Lock]:
        """Hold a lock during the block. If it is lost, cancel the block and raise `LockLost`.

        Waits for the lock through any outage, or raises `LockTimeout` or `Unavailable` after
        `wait`; 0 tries once. `ttl` must be at least the servers' `session_ttl_min` (10 s). Others
        can read `value` with `holder`, while the lock is held.
        """
        return cancelled_when_lost(partial(self._lock_without_cancelling, name, value, ttl, wait))

    def _lock_without_cancelling(
        self,
        name: str,
        value: str | bytes,
        ttl: Duration,
        wait: Duration | None,
        on_lost: Callable[[], None],
    ) -> AbstractAsyncContextManager[Lock]:
        contender = Contender(self._connection, self._turns, name, ttl, value, on_lost)
        return contender.held(self._tasks, wait)

    async def holder(self, name: str) -> Holder | None:
        """Return the holder of a lock, or None if it is free. Raises `Unavailable` or `Refused`."""
        return await read_holder(self._connection, name)

    def watch_holder(self, name: str) -> Changes[Holder | None]:
        """Yield the result of `holder` now and after each change."""
        return holder_changes(self._connection, name)
