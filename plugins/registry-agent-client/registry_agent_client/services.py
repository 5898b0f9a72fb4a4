"""Registers an instance of a service, and keeps its TTL check current."""

import asyncio
import inspect
import itertools
import os
import re
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypedDict

import msgspec

from . import gunicorn_server, ports, threads
from .client_rules.registrations import (
    FoundCheck,
    is_foreign,
    is_self_registered,
    registration_notes,
)
from .connection import ANSWER_S, CLEANUP_S, Connection, Outage, decode, path_of
from .environment import url_host
from .errors import Refused, RegistryError, Unavailable
from .signals import Leaver, leaving_first
from .tasks import Tasks, logger
from .timing import PAUSE_MAX_S, Duration, api_duration, pause, seconds
from .workers import Worker

HealthCheck = Callable[[], bool | Awaitable[bool]]

#: Two heartbeats in a row may fail before the TTL expires.
HEARTBEATS_PER_TTL = 3

#: The maximum time between heartbeats, even with a long TTL, since rollouts wait for a heartbeat.
HEARTBEAT_S_MAX = 30.0

#: The minimum timeout of a heartbeat or registration request. The usual timeout is one heartbeat
#: interval, because a Consul agent without servers applies a heartbeat at once, but may not respond
#: before the TTL has expired.
WRITE_S_MIN = 1.0

#: How often the agent requests `Service.health`.
HEALTH_INTERVAL_S = 5.0

_PATH_OR_URL = re.compile(r"(/|https?://[^/\s])\S*")


class ServiceOptions(TypedDict, total=False):
    """The keyword arguments of `Registry.service`; `Service` describes them."""

    port: int
    address: str
    id: str
    tags: Sequence[str]
    meta: Mapping[str, str]
    ttl: Duration
    check: HealthCheck | None
    deregister_after: Duration
    drain: Duration | None
    wait_for_port: bool
    app: str
    health: str


@dataclass
class Service:
    """The definition of this instance of a service."""

    name: str
    port: int = 0
    #: Where others reach the instance; by default at the address of the agent's node.
    address: str = ""
    #: By default NAME-HOSTNAME-PORT.
    id: str = ""
    tags: Sequence[str] = ()
    meta: Mapping[str, str] = field(default_factory=dict)
    #: Without a heartbeat for this long, the instance is critical.
    ttl: Duration = "10s"
    #: Runs before each heartbeat and after each new configuration, and must return True to pass. A
    #: function that is not async runs in a thread.
    check: HealthCheck | None = None
    #: The agent removes an instance that is critical for this long, such as a killed one.
    deregister_after: Duration = "10m"
    #: After SIGTERM, the instance deregisters. If it has a port, it keeps serving for this long
    #: before the signal takes effect. None leaves the signals alone.
    drain: Duration | None = "2s"
    #: Whether the instance is critical until this process listens on `port`.
    wait_for_port: bool = False
    #: The application whose configuration this instance runs; by default the name of the service.
    app: str = ""
    #: A path such as "/health", which the agent requests at the instance's advertised address and
    #: port, or a full URL. The instance is critical until it answers with a status of 2xx.
    health: str = ""

    def __post_init__(self) -> None:
        if not self.name:
            raise ValueError("a service needs a name")
        if not seconds(self.ttl):
            raise ValueError("the ttl of a service must be more than 0")
        seconds(self.drain or 0)
        if isinstance(self.tags, str):
            raise ValueError(f"tags must be a list: write tags=[{self.tags!r}]")
        if self.health and not _PATH_OR_URL.fullmatch(str(self.health)):
            raise ValueError('health must be a path such as "/health", or an http(s):// URL')
        if self.health and self.health.startswith("/") and not self.port:
            raise ValueError("a path in health needs a port: pass port=, or a full URL")
        self.app = self.app or self.name
        self.id = self.id or f"{self.name}-{socket.gethostname()}-{self.port}"


class _Check(msgspec.Struct, rename="pascal"):
    name: str = ""
    notes: str = ""
    node: str = ""


class _Listed(msgspec.Struct, rename="pascal"):
    id: str = msgspec.field(name="ID")
    service: str = ""
    address: str = ""
    port: int = 0


class _Member(msgspec.Struct, rename="pascal"):
    name: str
    addr: str


class Registration:
    """Keeps a service registered, and calls `on_registered` after each registration.

    While a file, a plugin or a person has registered the id, that service stays as it is, and this
    process is only its guest. `on_registered` is called then too.
    """

    def __init__(
        self,
        connection: Connection,
        service: Service,
        on_registered: Callable[[Service], None],
        tasks: Tasks,
        cache_dir: Path | None,
    ) -> None:
        self._tasks = tasks
        self._worker = Worker(cache_dir, connection.address, service.id)
        self._heartbeats: asyncio.Task[None] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._has_begun = asyncio.Event()
        self._has_registered = False
        self._is_guest = False
        self.has_left = False
        #: Where this process listens, if it is gunicorn's master.
        self.gunicorn_address = gunicorn_server.master_address()
        self._starts_critical = service.wait_for_port or bool(self.gunicorn_address)
        self._write_s = min(max(WRITE_S_MIN, seconds(service.ttl) / HEARTBEATS_PER_TTL), ANSWER_S)
        self._connection = connection
        self.service = service
        self._on_registered = on_registered
        self._check_id = f"service:{service.id}"
        # A rollout knows by the name "Heartbeat" that the check tests nothing.
        self._check_name = "Heartbeat with check" if service.check else "Heartbeat"
        self._http_check_id = f"{self._check_id}:http"
        self._update_path = path_of("/v1/agent/check/update", self._check_id)
        self._deregister_path = path_of("/v1/agent/service/deregister", service.id)
        self._outage = Outage(f"keep the service {service.id} registered")
        self._is_registered = False
        #: The token of the last registration, with which the agent writes the instance to the
        #: catalog.
        self._registered_with = ""
        self._output = ""
        self._is_due = asyncio.Event()
        self._next_beat = asyncio.Event()

    def check_now(self) -> asyncio.Event:
        """Send a heartbeat now. The returned event is set once it is sent, or when `kept` ends."""
        self._is_due.set()
        return self._next_beat

    def leaving_first(self) -> AbstractContextManager[None]:
        """Return a context manager in which SIGTERM deregisters the service before it takes effect.

        Enter it in the application's thread, before entering `kept()`.
        """
        if self.service.drain is None or self._connection.values_file:
            return nullcontext()
        return leaving_first(Leaver(self._start_draining, CLEANUP_S + seconds(self.service.drain)))

    def _start_draining(self) -> threads.Call[None] | None:
        return threads.Call(self._loop, self._drain) if self._loop else None

    async def _drain(self) -> None:
        await self._has_begun.wait()  # the first registration may still be under way
        await self._tasks.clean_up(self._leave(retries=True))
        is_listed = self.service.port and not self._is_guest
        if is_listed and await asyncio.to_thread(ports.listening) != set():
            await asyncio.sleep(seconds(self.service.drain or 0))

    @asynccontextmanager
    async def kept(self) -> AsyncIterator[None]:
        """Keep the service registered and send heartbeats during the block. Raises `Refused`.

        If several worker processes share the instance, only the last to leave deregisters it.
        """
        pid = os.getpid()
        self._loop = asyncio.get_running_loop()
        try:
            await self._begin()
            self._heartbeats = self._tasks.start(self._beat_forever())
            yield
        finally:
            if os.getpid() == pid:
                await self._tasks.clean_up(self._leave(retries=False))

    async def _begin(self) -> None:
        try:
            if not self._starts_critical:
                await self._worker.join(CLEANUP_S)
                await self._beat()
            # Register as critical until the port opens, unless the instance is registered already:
            # another worker may be serving it.
            elif await self._registered_notes() is None and not await self._yields():
                await self._register("critical")
        except Unavailable as error:
            self._outage.begin(error)  # let the application start while the agent is down
        finally:
            self._has_begun.set()

    async def _beat_forever(self) -> None:
        if self.gunicorn_address:
            await gunicorn_server.wait_for_worker(self.gunicorn_address)
        elif self.service.wait_for_port:
            await ports.wait_until_open(self.service.port)
        if self._starts_critical:
            await self._worker.join(CLEANUP_S)
            self._is_due.set()
        interval_s = min(seconds(self.service.ttl) / HEARTBEATS_PER_TTL, HEARTBEAT_S_MAX)
        while True:
            is_settled = self._is_registered or self._is_guest
            pause_s = interval_s if is_settled else min(interval_s, PAUSE_MAX_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._is_due.wait()
            self._is_due.clear()
            this_beat, self._next_beat = self._next_beat, asyncio.Event()
            try:
                await self._beat()
            except RegistryError as error:
                self._outage.begin(error)
            else:
                self._outage.end()
            finally:
                this_beat.set()

    async def _beat(self) -> None:
        update = await self._health()
        token = self._connection.credentials.token()
        if self._is_registered and await self._update(update) and token == self._registered_with:
            return
        self._is_registered = False
        if await self._yields():
            return
        self._registered_with = token
        await self._register(update["Status"])
        # Registering does not change an existing check's status.
        if self._starts_critical or self.service.health:
            await self._update(update)
        self._is_registered = self._has_registered = True
        self._on_registered(self.service)

    async def _yields(self) -> bool:
        """Whether the id belongs to another's service. If that is new, become its guest."""
        was_guest, self._is_guest = self._is_guest, await self._is_foreign()
        if self._is_guest and not was_guest:
            logger.warning(
                "a file of the agent or somebody else has registered %s, so the service keeps its "
                "own port, tags and checks",
                self.service.id,
            )
            self._on_registered(self.service)
        return self._is_guest

    async def _is_foreign(self) -> bool:
        """Whether the agent has a service with our id that no client or sidecar has registered."""
        ours = self.service
        # Look into the list first, because the agent logs a 404 as an error.
        response = await self._connection.send("GET", "/v1/agent/services")
        services = decode(response, dict[str, _Listed]).values()
        known = next((listed for listed in services if listed.id.lower() == ours.id.lower()), None)
        if known is None:
            return False
        path = path_of("/v1/agent/service", known.id)
        response = await self._connection.send("GET", path, accept=[404])
        if "x-registry-from-file" in response.headers:
            return True
        check = await self._registered_check(f"service:{known.id}")
        is_like_ours = known == _Listed(ours.id, ours.name, ours.address, ours.port)
        return response.is_success and is_foreign(
            FoundCheck(check.name, check.notes) if check else None,
            self._check_name,
            is_as_registered=self._has_registered and is_like_ours,
        )

    async def _update(self, update: dict[str, str]) -> bool:
        """Send a heartbeat. Returns False if the agent may have lost the check.

        Every error status is treated that way, because agent versions differ in the status that
        they return for an unknown check.
        """
        try:
            await self._connection.send(
                "PUT", self._update_path, body=update, timeout_s=self._write_s
            )
        except RegistryError as error:
            return await self._is_only_late(error)
        return True

    async def _is_only_late(self, error: RegistryError) -> bool:
        """Whether a write merely timed out, while the agent works and has our registration."""
        is_late = isinstance(error.__cause__, TimeoutError)
        return is_late and await self._registered_notes() == self._notes

    async def _health(self) -> dict[str, str]:
        output = ""
        failure = None
        try:
            if self.service.check and not await _call(self.service.check):
                output = "the application's check did not return True"
        except Exception as error:
            # Name only the exception's type. Its text may contain a password, and a check's output
            # is widely readable.
            output = f"the application's check raised {type(error).__name__}"
            failure = error
        if output and output != self._output:
            logger.warning("%s: service=%s", output, self.service.id, exc_info=failure)
        self._output = output
        output += "; see its log" if failure else ""
        return {"Status": "critical" if output else "passing", "Output": output}

    async def _register(self, status: str) -> None:
        await self._send_definition(
            status, [await self._http_check()] if self.service.health else []
        )
        # A killed version of the program may have left a check of a path that this version lacks.
        # `replace-existing-checks` would also remove the checks that an operator has added.
        if not self.service.health and await self._registered_check(self._http_check_id):
            path = path_of("/v1/agent/check/deregister", self._http_check_id)
            await self._connection.send("PUT", path, accept=[404], timeout_s=self._write_s)

    async def _http_check(self) -> dict[str, str]:
        """Return the check for `health`. It never deregisters: a rollback may cure the instance."""
        url = self.service.health
        if url.startswith("/"):
            address = self.service.address or await self._node_address()
            url = f"http://{url_host(address)}:{self.service.port}{url}"
        return {
            "CheckID": self._http_check_id,
            "Name": "HTTP check",
            "Status": "critical",
            "HTTP": url,
            "Interval": api_duration(HEALTH_INTERVAL_S),
        }

    async def _node_address(self) -> str:
        """Return the advertised address of the agent's node. This works without servers.

        An application's token can rarely read `/v1/agent/self`. So the node's name comes from our
        own heartbeat, which is registered as critical for that purpose.
        """
        if (check := await self._registered_check(self._check_id)) is None:
            await self._send_definition("critical", [])
            if (check := await self._registered_check(self._check_id)) is None:
                raise Unavailable("the instance was deregistered while it registered")
        wanted = _filter("Name", check.node)
        response = await self._connection.send("GET", "/v1/agent/members", wanted)
        for member in decode(response, list[_Member]):
            if member.name == check.node:
                return member.addr
        raise Refused(
            f"health= needs the address of the node {check.node}: "
            "let the token read that node, or pass address=",
            403,
        )

    async def _send_definition(self, status: str, more_checks: list[dict[str, str]]) -> None:
        service = self.service
        definition = {
            "ID": service.id,
            "Name": service.name,
            "Address": service.address,
            "Port": service.port,
            "Tags": list(service.tags),
            "Meta": dict(service.meta),
            "Check": {
                "CheckID": self._check_id,
                "Name": self._check_name,
                "Notes": self._notes,
                "Status": status,
                "TTL": api_duration(seconds(service.ttl)),
                "DeregisterCriticalServiceAfter": api_duration(seconds(service.deregister_after)),
            },
            "Checks": more_checks,
        }
        try:
            await self._connection.send(
                "PUT", "/v1/agent/service/register", body=definition, timeout_s=self._write_s
            )
        except Unavailable as error:
            if not await self._is_only_late(error):
                raise
            # The heartbeat may be from an earlier request, and must not pass without these checks.
            for check in more_checks:
                if await self._registered_check(check["CheckID"]) is None:
                    raise

    @property
    def _notes(self) -> str:
        """Return the check's notes, which identify our registration if the id is reused."""
        return registration_notes(self._worker.group)

    async def _registered_notes(self) -> str | None:
        """Return the notes of the check at the agent, or None if it has no such check."""
        check = await self._registered_check(self._check_id)
        return check.notes if check else None

    async def _registered_check(self, check_id: str) -> _Check | None:
        wanted = _filter("CheckID", check_id)
        response = await self._connection.send("GET", "/v1/agent/checks", wanted)
        return decode(response, dict[str, _Check]).get(check_id)

    async def _leave(self, *, retries: bool) -> None:
        if self.has_left:
            return
        self.has_left = True
        if self._heartbeats:
            self._heartbeats.cancel()
            await asyncio.wait([self._heartbeats], timeout=CLEANUP_S)
        self._next_beat.set()
        try:
            with self._worker.leaving() as is_last:
                if is_last:
                    await asyncio.wait_for(self._deregister(retries), CLEANUP_S)
        except (RegistryError, TimeoutError) as error:
            reason = str(error) or "the agent does not answer"
            logger.warning("cannot deregister the service %s: %s", self.service.id, reason)

    async def _is_own(self) -> bool:
        """Whether the registration is still ours, and no other process has taken over the id."""
        notes = await self._registered_notes() or ""
        return notes == self._notes if is_self_registered(notes) else self._has_registered

    async def _remove(self) -> None:
        """Remove the service, or only our checks if another has replaced the service meanwhile."""
        if not await self._is_foreign():
            await self._connection.send("PUT", self._deregister_path, accept=[404])
        elif await self._registered_notes() == self._notes:
            for check_id in self._check_id, self._http_check_id:
                path = path_of("/v1/agent/check/deregister", check_id)
                await self._connection.send("PUT", path, accept=[404])

    async def _deregister(self, retries: bool) -> None:
        for attempt in itertools.count(1):
            try:
                if await self._is_own():
                    await self._remove()
                return
            except Unavailable:
                if not retries:
                    raise
            await pause(attempt, 0.5)


def _filter(name: str, value: str) -> dict[str, str]:
    """Return the parameter that filters a list, or none if some agents cannot parse the value."""
    return {"filter": f"{name} == `{value}`"} if value.isprintable() and "`" not in value else {}


async def _call(check: HealthCheck) -> bool:
    result = check() if inspect.iscoroutinefunction(check) else await asyncio.to_thread(check)
    return bool(await result if inspect.isawaitable(result) else result)
