"""Keeps an application's configuration current, and tells the agent which release is in use."""

import asyncio
import operator
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple
from weakref import WeakSet

import httpx

from . import threads
from .changes import Changes, MemoryFeed
from .client_rules.release_headers import ReleaseHeaders, ignored_text
from .client_rules.reports import READ_IS_NO_REPORT, REPEAT_S, is_instance_known
from .connection import Connection, Freshness, Outage, Parameters, Watch, path_of, status_error
from .conversion import convert, name_of, validate_type
from .errors import ConfigRejected, Refused, RegistryError, Unavailable
from .last_good import Document, LastGood, SharedDocument
from .tasks import Latest, Tasks, logger
from .timing import pause

#: The status for a configuration that cannot be merged, or written as JSON.
_BROKEN = 422

#: How long a failing program keeps trying to report its failure.
LAST_REPORT_S = 5.0

#: A function that starts the application's health checks. It returns an event for each check, which
#: is set once the result was sent to the agent.
StartChecks = Callable[[], list[asyncio.Event]]

#: The followers of all clients in this process, so that a test can wait for them.
followers: WeakSet[Follower[Any]] = WeakSet()


class Wanted(NamedTuple):
    """Selects a configuration. `instance` is the id of a service instance, or ""."""

    app: str
    profiles: tuple[str, ...]
    instance: str
    subtree: str = ""


class Status(NamedTuple):
    """The release in use. `error` says why the newest configuration is not in use, or is ""."""

    release: int | None
    error: str = ""
    digest: str = ""  # of the configuration in use
    rejected: int | None = None  # the release that `error` is about
    # The error's type, and the setting that caused it. The agent gets only these two fields,
    # because the text in `error` may quote a secret.
    kind: str = ""
    setting: str = ""

    def with_problem(self, problem: RegistryError | None, offered: int | None = None) -> Status:
        if problem is None:
            return self
        status = self._replace(error=str(problem), rejected=offered, kind="other")
        if isinstance(problem, ConfigRejected):
            return status._replace(kind=problem.kind, setting=problem.setting)
        return status


class Config[T]:
    """The configuration of an application. Any thread may read its properties."""

    def __init__(
        self, connection: Connection, value: Latest[T], status: Latest[Status], freshness: Freshness
    ) -> None:
        self._freshness = freshness
        self._connection = connection
        self._value = value
        self._status = status

    @property
    def value(self) -> T:
        """The newest good configuration. A change replaces the object, and never modifies it."""
        self._connection.validate_process()
        return self._value.value

    @property
    def release(self) -> int | None:
        """The release of `value`; None before the application's first release."""
        self._connection.validate_process()
        return self._status.value.release

    @property
    def error(self) -> str:
        """Why `value` may be out of date, such as a rejection or an outage; "" if it is current."""
        self._connection.validate_process()
        return self._status.value.error or self._freshness.error

    def changes(self) -> Changes[T]:
        """Yield `value` now and after each change. A slow reader skips to the newest one."""
        self._connection.validate_process()
        # Compare by identity, because equal values may differ, as 1 and True do.
        return Changes(self._connection, MemoryFeed(self._latest, lambda: self.error, operator.is_))

    async def _latest(self) -> Latest[T]:
        self._connection.validate_process()
        return self._value


class Source[T]:
    """Reads one configuration from the agent or from disk, and converts it."""

    def __init__(
        self,
        connection: Connection,
        wanted: Wanted,
        into: type[T],
        last_good: LastGood | None,
    ) -> None:
        validate_type(into)
        self.connection = connection
        self.wanted = wanted
        self.freshness = Freshness(connection)
        self.path = path_of("/v1/appconfig", wanted.app)
        self._into = into
        self._last_good = last_good
        self._warnings: set[str] = set()

    def parameters(self, instance: str) -> Parameters:
        profile = ",".join(self.wanted.profiles)
        names = {"profile": profile, "instance": instance, "subtree": self.wanted.subtree}
        return {**{name: text or None for name, text in names.items()}, **READ_IS_NO_REPORT}

    def watch(self, instance: str) -> Watch:
        parameters = self.parameters(instance)
        return Watch(self.connection, self.path, parameters, [_BROKEN], self.freshness)

    def read(self, response: httpx.Response) -> Document:
        """Return the document in a response, and log each warning of the agent once.

        Raises `ConfigRejected` if the agent calls the configuration broken.
        """
        headers = ReleaseHeaders.parse(response.headers)
        if headers.warning and headers.warning not in self._warnings:
            self._warnings.add(headers.warning)
            logger.warning("the configuration of %s: %s", self.wanted.app, headers.warning)
        if response.status_code == _BROKEN:
            raise ConfigRejected(str(status_error(response)))
        if text := ignored_text({"subtree": self.wanted.subtree}, response.headers):
            raise ConfigRejected(text)
        return Document(
            response.content,
            headers.release,
            headers.is_canary,
            headers.digest,
            headers.has_secrets,
        )

    def accept(self, document: Document) -> T:
        """Convert a document to the application's type, and save it if that succeeds.

        Blocks. Raises `ConfigRejected`.
        """
        try:
            value = self.converted(document)
        except ConfigRejected as error:
            which = f"release {document.release}" if document.release else "the configuration"
            text = f"{which} of {self.wanted.app} {error}"
            setting = ".".join(filter(None, (self.wanted.subtree, error.setting)))
            raise ConfigRejected(text, error.kind, setting) from None
        self.save(document)
        return value

    def converted(self, document: Document) -> T:
        """Return a document as the application's type. Blocks. Raises `ConfigRejected`."""
        return convert(document.body, self._into)

    def save(self, document: Document) -> None:
        """Save a valid document as the last good configuration. Blocks."""
        if self._last_good:
            self._last_good.save(document)

    def stored(self) -> tuple[Document, T] | None:
        """Return the configuration saved on disk, if it matches the application's type. Blocks."""
        if self._last_good and (document := self._last_good.load()):
            try:
                return document, self.converted(document)
            except ConfigRejected as error:
                logger.warning("the configuration of %s on disk %s", self.wanted.app, error)
        return None

    async def report(self, instance: str, status: Status) -> bool:
        """Report which release an instance uses. Raises `Unavailable` and `Refused`.

        Returns False if the application has no such instance.
        """
        if instance:
            profiles = [name for each in self.wanted.profiles for name in each.split(",") if name]
            body = {"Instance": instance, "Release": status.release or 0, "Error": status.kind}
            body |= {"Profiles": profiles, "Digest": status.digest}
            body |= {"Setting": status.setting} if status.setting else {}
            body |= {"Rejected": status.rejected} if status.rejected else {}
            response = await self.connection.send("PUT", f"{self.path}/running", body=body)
            return is_instance_known(response.headers)
        return True


def copy_identity[T](wanted: Wanted, into: type[T]) -> list[str]:
    """Return what names the saved copy of a configuration, besides its application.

    It omits the instance's id, which changes when a container is replaced.
    """
    return [",".join(wanted.profiles), name_of(into), *filter(None, [wanted.subtree])]


async def start_following[T](
    source: Source[T], tasks: Tasks, start_checks: StartChecks, *, reports: bool
) -> Follower[T]:
    """Load a configuration from the agent or else from disk, and start watching it for changes.

    `Refused` is raised even if the disk has a copy, because the token may have been revoked. If
    `reports` is False, the release in use is not reported until `Follower.follow_as` is called.
    """
    instance = source.wanted.instance
    watch = source.watch(instance)
    stored = await asyncio.to_thread(source.stored)
    problem: RegistryError | None = None
    try:
        document = source.read(await watch.first(retries=not stored))
        value = await asyncio.to_thread(source.accept, document)
    except (Unavailable, ConfigRejected) as error:
        if not stored:
            if isinstance(error, ConfigRejected):
                with suppress(RegistryError):
                    await source.report(instance, Status(None).with_problem(error))
            raise
        logger.warning("starting %s with its configuration on disk: %s", source.wanted.app, error)
        (document, value), problem = stored, error
    return Follower(source, tasks, start_checks, watch, document, value, problem, reports)


class Follower[T]:
    """Watches one configuration, updates `config`, and reports the release in use to the agent."""

    def __init__(
        self,
        source: Source[T],
        tasks: Tasks,
        start_checks: StartChecks,
        watch: Watch,
        document: Document,
        value: T,
        problem: RegistryError | None,
        reports: bool,
    ) -> None:
        self._source = source
        self._tasks = tasks
        self._start_checks = start_checks
        self._checks: list[asyncio.Event] = []  # set as each health check has run on the new value
        self._document = document
        self._instance = source.wanted.instance
        self._value = Latest(value)
        self._shared = SharedDocument()
        self._from_parent: Document | None = None  # the parent's document, until it is in use
        self._rejection: ConfigRejected | None = None  # of the last answer
        self._seen = document.body  # the last answer that was used or rejected
        self._sending = asyncio.Lock()  # keeps the reports in order
        self._status = Latest(
            Status(document.release, digest=document.digest).with_problem(problem)
        )
        #: The status to report. It is None during an outage, so that it is reported again
        #: afterwards.
        self._reportable = Latest[Status | None](
            None if isinstance(problem, Unavailable) else self._status.value
        )
        self.config = Config(source.connection, self._value, self._status, source.freshness)
        self._running = self._start(watch, source.wanted.instance if reports else "")
        self._thread = threads.current_id()
        followers.add(self)

    async def is_behind(self, connection: Connection, waiting_thread: int) -> bool:
        """Whether the agent of `connection` has a configuration that is yet to be used or rejected.

        Any event loop may ask. A follower in `waiting_thread` cannot catch up, so it never counts.
        """
        own = self._source.connection
        if own.is_closed or own.address != connection.address or self._thread == waiting_thread:
            return False
        parameters = self._source.parameters(self._instance)
        response = await connection.request("GET", self._source.path, parameters, accept=[_BROKEN])
        return response.content != self._seen

    def validate_accepted(self, connection: Connection, app: str) -> None:
        """Raise `ConfigRejected` if the newest configuration of `app` at this agent is rejected."""
        own = self._source.connection
        is_meant = (own.address, self._source.wanted.app) == (connection.address, app)
        if is_meant and not own.is_closed and (error := self._rejection):
            raise ConfigRejected(str(error), error.kind, error.setting)

    def follow_as(self, instance: str, *, reports: bool = True) -> None:
        """Restart the watch and the release reports, on behalf of the service instance given."""
        for task in self._running:
            task.cancel()
        self._instance = instance
        self._running = self._start(self._source.watch(instance), instance if reports else "")

    def after_fork(self, instances: Mapping[str, str]) -> asyncio.Task[None]:
        """Resume following in a forked child. The returned task ends after the first read.

        `instances` has the ids of the parent's instances, by application.
        """
        self._instance = self._instance or instances.get(self._source.wanted.app, "")
        unreported = instances.values()
        self._thread = threads.current_id()
        self._from_parent = self._shared.read()
        self._shared = SharedDocument()
        self._value.after_fork()
        self._status.after_fork()
        self._checks, self._reportable = [], Latest(None)
        self._sending = asyncio.Lock()
        first_read = self._tasks.start(self._status.replaced())
        watch = self._source.watch(self._instance)
        self._running = self._start(watch, "" if self._instance in unreported else self._instance)
        return first_read

    async def reject_canary(self, instance: str, kind: str) -> None:
        """If `instance` runs a canary release, report that it rejects that release."""
        if instance == self._instance and (used := self._document).is_canary:
            status = Status(used.release, digest=used.digest, rejected=used.release, kind=kind)
            with suppress(RegistryError, TimeoutError):
                await asyncio.wait_for(self._send(instance, status), LAST_REPORT_S)

    async def _send(self, instance: str, status: Status) -> bool:
        async with self._sending:
            return await self._source.report(instance, status)

    def _start(self, watch: Watch, instance: str) -> list[asyncio.Task[None]]:
        return [self._tasks.start(self._follow(watch)), self._tasks.start(self._report(instance))]

    async def _catch_up_with_parent(self) -> None:
        """Use what the parent has accepted since the fork. The agent may no longer offer it."""
        if (document := self._from_parent) and document != self._document:
            with suppress(ConfigRejected):
                if document.body != self._document.body:
                    self._value.set(await asyncio.to_thread(self._source.converted, document))
                self._document = document
                # Do not use `set`, which would end the wait for the first read.
                self._status.value = Status(document.release, digest=document.digest)
        self._from_parent = None

    async def _follow(self, watch: Watch) -> None:
        await self._catch_up_with_parent()
        while True:
            problem = None
            offered = None
            response = None
            try:
                response = await watch.next()
                offered = ReleaseHeaders.parse(response.headers).release
                await self._take(self._source.read(response))
            except RegistryError as error:
                problem = error
            status = Status(self._document.release, digest=self._document.digest)
            status = status.with_problem(problem, offered)
            if isinstance(problem, ConfigRejected) and status != self._status.value:
                logger.error("keeping the last good configuration: %s", problem)
            self._status.set(status)
            self._rejection = problem if isinstance(problem, ConfigRejected) else None
            self._seen = response.content if response else self._seen
            reportable = None if isinstance(problem, Unavailable) else status
            if reportable != self._reportable.value:
                self._reportable.set(reportable)

    async def _take(self, document: Document) -> None:
        if document == self._document:
            return
        if document.body == self._document.body:  # only the release's number or state changed
            await asyncio.to_thread(self._source.save, document)
        else:
            self._value.set(await asyncio.to_thread(self._source.accept, document))
            self._checks = self._start_checks()
        self._document = document
        self._shared.write(document)
        logger.info(
            "new configuration: app=%s release=%s", self._source.wanted.app, document.release
        )

    async def _report(self, instance: str) -> None:
        outage = Outage(f"report the release of {instance}")
        has_warned = False
        while instance:
            reported = await self._deliver(instance, outage)
            while self._reportable.value is reported:
                with suppress(TimeoutError):
                    async with asyncio.timeout(REPEAT_S):
                        await self._reportable.replaced()
                if reported and self._reportable.value is reported:
                    with suppress(RegistryError):
                        if not await self._send(instance, reported) and not has_warned:
                            has_warned = True
                            logger.warning(
                                "%s has no registered instance %s, so this program takes no part "
                                "in rollouts: check instance=",
                                self._source.wanted.app,
                                instance,
                            )

    async def _deliver(self, instance: str, outage: Outage) -> Status | None:
        """Report the newest status, with retries, and return it."""
        attempt = 0
        while True:
            # Report only after the health checks have run with the new configuration. Otherwise an
            # outdated check result could be credited to the new release.
            while running := [each for each in self._checks if not each.is_set()]:
                await running[0].wait()
            status = self._reportable.value
            attempt = attempt + 1
            try:
                if status:
                    await self._send(instance, status)
                    outage.end()
                return status
            except Unavailable as error:
                outage.begin(error)
            except Refused as error:
                logger.warning("cannot report the release of %s: %s", instance, error)
                return status
            await pause(attempt)
