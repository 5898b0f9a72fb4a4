"""Registers an instance of a service, and keeps its TTL check current."""

from __future__ import annotations

import asyncio
import inspect
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypedDict

from .connection import CLEANUP_S, Connection, Outage, path_of
from .errors import RegistryError, Unavailable
from .tasks import Tasks, logger
from .timing import PAUSE_MAX_S, Duration, api_duration, seconds
from .workers import Worker

HealthCheck = Callable[[], bool | Awaitable[bool]]

#: Two heartbeats in a row may fail before the TTL expires.
HEARTBEATS_PER_TTL = 3

#: A rollout waits for a heartbeat, however long the TTL is.
HEARTBEAT_S_MAX = 30.0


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
    #: Runs before each heartbeat and after each new configuration, a plain function in a thread.
    #: It must return True to pass.
    check: HealthCheck | None = None
    #: The agent removes an instance that is critical for this long, such as a killed one.
    deregister_after: Duration = "10m"

    def __post_init__(self) -> None:
        if not self.name:
            raise ValueError("a service needs a name")
        if not seconds(self.ttl):
            raise ValueError("the ttl of a service must be more than 0")
        if isinstance(self.tags, str):
            raise ValueError(f"tags must be a list: write tags=[{self.tags!r}]")
        self.id = self.id or f"{self.name}-{socket.gethostname()}-{self.port}"


class Registration:
    """Keeps a service registered. Calls `on_registered` each time that it has registered it."""

    def __init__(
        self, connection: Connection, service: Service, on_registered: Callable[[Service], None]
    ) -> None:
        self._connection, self._service, self._on_registered = connection, service, on_registered
        self._check_id = f"service:{service.id}"
        self._update_path = path_of("/v1/agent/check/update", self._check_id)
        self._deregister_path = path_of("/v1/agent/service/deregister", service.id)
        self._outage = Outage(f"keep the service {service.id} registered")
        self._is_registered = False
        self._output = ""
        self._is_due, self._next_beat = asyncio.Event(), asyncio.Event()

    def check_now(self) -> asyncio.Event:
        """Send a heartbeat without delay. The event is set after it, or when the block ends."""
        self._is_due.set()
        return self._next_beat

    @asynccontextmanager
    async def kept(self, tasks: Tasks, cache_dir: Path | None) -> AsyncIterator[None]:
        """Register, and send heartbeats during the block. Raises `Refused`.

        The last process of the instance deregisters it.
        """
        try:
            await self._beat()
        except Unavailable as error:
            self._outage.begin(error)  # an application can start while its agent is away
        worker = Worker(cache_dir, self._connection.address, self._service.id)
        heartbeats = tasks.start(self._beat_forever())
        try:
            yield
        finally:
            heartbeats.cancel()
            self._next_beat.set()
            if worker.leave():
                await tasks.clean_up(self._deregister(heartbeats))

    async def _beat_forever(self) -> None:
        interval_s = min(seconds(self._service.ttl) / HEARTBEATS_PER_TTL, HEARTBEAT_S_MAX)
        while True:
            pause_s = interval_s if self._is_registered else min(interval_s, PAUSE_MAX_S)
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
        if self._is_registered:
            try:
                await self._connection.send("PUT", self._update_path, body=update)
                return
            except RegistryError:
                # The agent may have lost the check. Its status for that differs between versions.
                self._is_registered = False
        await self._register(update["Status"])

    async def _health(self) -> dict[str, str]:
        output, failure = "", None
        try:
            if self._service.check and not await _call(self._service.check):
                output = "the application's check did not return True"
        except Exception as error:
            # Many may read the output, and the text of an exception can contain a password.
            output, failure = f"the application's check raised {type(error).__name__}", error
        if output and output != self._output:
            logger.warning("%s: service=%s", output, self._service.id, exc_info=failure)
        self._output = output
        return {"Status": "critical" if output else "passing", "Output": output}

    async def _register(self, status: str) -> None:
        service = self._service
        definition = {
            "ID": service.id,
            "Name": service.name,
            "Address": service.address,
            "Port": service.port,
            "Tags": list(service.tags),
            "Meta": dict(service.meta),
            "Check": {
                "CheckID": self._check_id,
                "Name": "Heartbeat",
                "Status": status,
                "TTL": api_duration(seconds(service.ttl)),
                "DeregisterCriticalServiceAfter": api_duration(seconds(service.deregister_after)),
            },
        }
        await self._connection.send("PUT", "/v1/agent/service/register", body=definition)
        self._is_registered = True
        self._on_registered(service)

    async def _deregister(self, heartbeats: asyncio.Task[None]) -> None:
        await asyncio.wait([heartbeats], timeout=CLEANUP_S)
        try:
            await self._connection.send(
                "PUT", self._deregister_path, accept=[404], timeout_s=CLEANUP_S
            )
        except RegistryError as error:
            logger.warning("cannot deregister the service %s: %s", self._service.id, error)


async def _call(check: HealthCheck) -> bool:
    result = check() if inspect.iscoroutinefunction(check) else await asyncio.to_thread(check)
    return bool(await result if inspect.isawaitable(result) else result)
