"""Watches Docker's events, and maintains the list of service instances in running containers.

After each event its container is read again, so repeated and late events do no harm. Each
container is read in a task of its own: Docker can hang on one container and answer for the others.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator
from itertools import count
from typing import Any, NamedTuple

import httpx
import msgspec

from registry.hooks import PluginContext, SourcedService
from registry.plugin_api import Backoff, task_group

from .container import Container
from .instances import id_prefix, instances_of
from .settings import Settings

#: The timeout of a request to Docker. At startup, it also limits the wait for slow containers
#: before the others are registered.
TIMEOUT_S = 10.0
RECONNECT, REREAD = Backoff(0.1, 1.0), Backoff(0.1, 30.0)

#: The most services that the agent accepts from one source. It refuses a longer list entirely.
SERVICES_MAX = 4096

_FILTERS = {
    "type": ["container", "network"],
    "event": [
        *("start", "die", "destroy", "pause", "unpause", "rename", "health_status"),
        *("connect", "disconnect"),
    ],
}


class Entry(NamedTuple):
    """A service instance with its sort keys. Of two with the same id, the agent keeps the first."""

    #: Whether a label sets the id. Such entries sort last, so that a label cannot steal another
    #: container's default id.
    has_own_id: bool
    created: str
    service: SourcedService


class Follower:
    """Tracks the instances of one Docker engine. They stay registered while Docker is down."""

    def __init__(self, context: PluginContext) -> None:
        self._context = context
        self._task: asyncio.Task[Any] | None = None
        self._entries: dict[str, list[Entry]] = {}  # by the id of the container
        self._changed = asyncio.Event()
        self._has_listed = asyncio.Event()  # set when the first listing of containers has ended
        self._last_error = ""

    def start(self) -> None:
        """Connect with the current settings, in place of an earlier connection."""
        if self._task is not None:
            self._task.cancel()
        self._task = self._context.tasks.supervise(self._run, name="events")

    async def lists(self) -> AsyncIterator[list[SourcedService]]:
        """Yield all instances, and again after each change."""
        await self._has_listed.wait()
        while True:
            self._changed.clear()
            entries = [entry for each in self._entries.values() for entry in each]
            entries.sort(key=lambda entry: (entry.has_own_id, entry.created))
            if len(entries) > SERVICES_MAX:
                self._context.logger.warning("only %d instances are registered", SERVICES_MAX)
            yield [entry.service for entry in entries[:SERVICES_MAX]]
            await self._changed.wait()

    async def _run(self) -> None:
        """Watch Docker's events, and reconnect after errors.

        Leaving that to the task's supervisor could delay the reconnect by a minute.
        """
        settings: Settings = self._context.settings
        async with _client(settings.host) as docker:
            for retries in count():
                try:
                    await self._follow(docker)
                except httpx.HTTPError as error:
                    self._warn_once(settings.host, error)
                await asyncio.sleep(RECONNECT.pause_s(retries))

    def _warn_once(self, host: str, error: Exception) -> None:
        # httpx hides the reason, such as "Permission denied", in the cause.
        cause: BaseException = error
        while deeper := cause.__cause__ or cause.__context__:
            cause = deeper
        text = str(cause if isinstance(cause, OSError) else error) or type(error).__name__
        if text != self._last_error:
            message = "cannot follow Docker, so its services stay as they are: host=%s error=%s"
            self._context.logger.warning(message, host, text.splitlines()[0])
        self._last_error = text

    async def _follow(self, docker: httpx.AsyncClient) -> None:
        """Read all containers, then each one that an event names, until the stream ends."""
        # Docker responds before it has subscribed us, so ask for events `since` a moment ago.
        query = {"filters": json.dumps(_FILTERS), "since": str(int(time.time()) - 1)}
        endless = httpx.Timeout(TIMEOUT_S, read=None)
        readers: dict[str, asyncio.Task[None]] = {}

        async def read(container_id: str) -> None:
            await self._read(docker, container_id)
            del readers[container_id]
            if not readers:
                self._has_listed.set()

        async def list_at_the_latest() -> None:
            await asyncio.sleep(TIMEOUT_S if readers else 0)
            self._has_listed.set()

        def start_reading(container_id: str) -> None:
            if earlier := readers.get(container_id):
                earlier.cancel()  # the earlier read may return the state from before the event
            readers[container_id] = group.create_task(read(container_id))

        async with (
            docker.stream("GET", "/events", params=query, timeout=endless) as events,
            task_group() as group,
        ):
            events.raise_for_status()
            running = (await docker.get("/containers/json")).raise_for_status().json()
            for container_id in {*self._entries, *(each["Id"] for each in running)}:
                start_reading(container_id)
            group.create_task(list_at_the_latest())
            self._last_error = ""
            self._context.logger.info("following Docker: containers=%d", len(running))
            async for event in _json_lines(events):
                actor = event["Actor"]
                if event["Type"] == "container":
                    # Deregister at once: if Docker is shutting down, the read below gets no answer.
                    if event["Action"] == "die":
                        self._put(actor["ID"], [])
                    start_reading(actor["ID"])
                elif container_id := actor["Attributes"].get("container"):
                    start_reading(container_id)
            raise httpx.ReadError("Docker has closed the connection")

    async def _read(self, docker: httpx.AsyncClient, container_id: str) -> None:
        """Update the instances of one container. Retries until Docker answers."""
        for retries in count():
            try:
                response = await docker.get(f"/containers/{container_id}/json")
                is_gone = response.status_code == httpx.codes.NOT_FOUND
                entries = [] if is_gone else self._entries_of(response.raise_for_status().content)
                break
            except httpx.HTTPError as error:
                if not retries:
                    message = "cannot read a container, retrying: id=%.12s error=%r"
                    self._context.logger.warning(message, container_id, error)
                await asyncio.sleep(REREAD.pause_s(retries))
        self._put(container_id, entries)

    def _put(self, container_id: str, entries: list[Entry]) -> None:
        if entries != self._entries.pop(container_id, []):
            self._changed.set()
        if entries:
            self._entries[container_id] = entries

    def _entries_of(self, answer: bytes) -> list[Entry]:
        context, name = self._context, "unknown"
        try:
            container = msgspec.json.decode(answer, type=Container)
            name = container.name.removeprefix("/")
            services = instances_of(container, context.settings, context.node_name)
        except (ValueError, msgspec.DecodeError) as error:
            context.logger.warning("a container is not registered: name=%s error=%s", name, error)
            return []
        prefix = id_prefix(container, context.node_name)
        return [Entry(not each.id.startswith(prefix), container.created, each) for each in services]


def _client(host: str) -> httpx.AsyncClient:
    scheme, _, place = host.partition("://")
    socket, address = (place, "docker") if scheme == "unix" else (None, place)
    transport = httpx.AsyncHTTPTransport(uds=socket, limits=httpx.Limits(max_connections=16))
    return httpx.AsyncClient(base_url=f"http://{address}", transport=transport, timeout=TIMEOUT_S)


async def _json_lines(response: httpx.Response) -> AsyncIterator[Any]:
    """Split a stream at newlines only. `aiter_lines` would also split at U+0085 in a label."""
    rest = b""
    async for chunk in response.aiter_bytes():
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            yield json.loads(line)
