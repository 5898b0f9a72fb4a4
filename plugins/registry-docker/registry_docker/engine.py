"""Watches Docker's events, and maintains the list of service instances in its containers.

After each event its container is read again, so repeated and late events do no harm. Each
container is read in a task of its own: Docker can hang on one container and answer for the others.
"""

import asyncio
import json
import math
import re
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from itertools import count
from typing import Any, NamedTuple

import httpx
import msgspec

from registry.hooks import PluginContext, SourcedService
from registry.plugin_api import Backoff, task_group

from .container import Container
from .instances import id_prefix, instances_of
from .lifecycle import Lifecycle
from .settings import Settings

#: The timeout of a request to Docker. At startup, it also limits the wait for slow containers
#: before the others are registered.
TIMEOUT_S = 10.0
RECONNECT = Backoff(0.1, 1.0)
REREAD = Backoff(0.1, 30.0)

#: The most services that the agent accepts from one source. It refuses a longer list entirely.
SERVICES_MAX = 4096

#: After a restart of the agent, the newest exited containers are searched for failures.
_EXITED = {"filters": json.dumps({"status": ["exited"]}), "limit": "256"}

_FILTERS = {
    "type": ["container", "network"],
    "event": [
        *("start", "kill", "die", "stop", "destroy", "pause", "unpause", "rename"),
        *("health_status", "connect", "disconnect"),
    ],
}


class Entry(NamedTuple):
    """A service instance with its sort keys. Of two with the same id, the agent keeps the first."""

    has_failed: bool
    #: Whether a label sets the id. Such entries sort last, so that a label cannot steal another
    #: container's default id.
    has_own_id: bool
    created: str
    service: SourcedService


class Follower:
    """Tracks the instances of one Docker engine. They stay registered while Docker is down."""

    def __init__(self, context: PluginContext[Settings]) -> None:
        self._context = context
        self._task: asyncio.Task[Any] | None = None
        self._containers: defaultdict[str, Lifecycle] = defaultdict(Lifecycle)  # by id
        #: By service id: the instances from before the agent's restart, until the first listing.
        self._inherited: dict[str, SourcedService] = {}
        self._has_inherited = asyncio.Event()
        self._changed = asyncio.Event()
        self._has_listed = asyncio.Event()  # set when the first listing of containers has ended
        self._last_error = ""

    def start(self) -> None:
        """Connect with the current settings, in place of an earlier connection."""
        if self._task is not None:
            self._task.cancel()
        self._task = self._context.tasks.supervise(self._run, name="events")

    async def lists(self, current: Sequence[SourcedService]) -> AsyncIterator[list[SourcedService]]:
        """Yield all instances, and again after each change. `current` is registered already."""
        self._inherited = {each.id: each for each in current}
        self._has_inherited.set()
        await self._has_listed.wait()
        self._inherited = {}
        previous = None
        while True:
            self._changed.clear()
            now_s = time.time()
            self._prune(now_s)
            if (services := self._services(now_s)) != previous:
                if len(services) > SERVICES_MAX:
                    self._context.logger.warning("only %d instances are registered", SERVICES_MAX)
                yield services[:SERVICES_MAX]
            previous = services
            await self._wait_for_change(now_s)

    async def _wait_for_change(self, since_s: float) -> None:
        keep_s = self._context.settings.keep_failed_s
        times_s = (at_s for each in self._containers.values() for at_s in each.changes_at_s(keep_s))
        waits_s = (each - time.time() for each in times_s if since_s < each < math.inf)
        with suppress(TimeoutError):
            async with asyncio.timeout(min(waits_s, default=None)):
                await self._changed.wait()

    def _prune(self, now_s: float) -> None:
        """Drop the failed instances whose id has a successor, and forget removed containers."""
        keep_s = self._context.settings.keep_failed_s
        taken: set[str] = set()
        by_exit = sorted(self._containers.items(), key=lambda it: it[1].exited_s or math.inf)
        for container_id, each in reversed(by_exit):
            if each.has_failed:
                each.services = [it for it in each.services if it.id not in taken]
            listed = each.listed(now_s, keep_s)
            taken.update(it.id for it in listed)
            if each.is_removed and (not listed or len(taken) > SERVICES_MAX):
                del self._containers[container_id]

    def _services(self, now_s: float) -> list[SourcedService]:
        entries = []
        for each in self._containers.values():
            if container := each.container:
                prefix = id_prefix(container, self._context.node_name)
                entries += [
                    Entry(each.has_failed, not it.id.startswith(prefix), container.created, it)
                    for it in each.listed(now_s, self._context.settings.keep_failed_s)
                ]
        entries.sort(key=lambda entry: (entry.has_failed, entry.has_own_id, entry.created))
        return [entry.service for entry in entries]

    async def _run(self) -> None:
        """Watch Docker's events, and reconnect after errors.

        Leaving that to the task's supervisor could delay the reconnect by a minute.
        """
        settings: Settings = self._context.settings
        await self._has_inherited.wait()
        async with _client(settings.host) as docker:
            for retries in count():
                try:
                    await _choose_version(docker)
                    await self._follow(docker)
                except httpx.HTTPError as error:
                    self._report(settings.host, error)
                await asyncio.sleep(RECONNECT.pause_s(retries))

    def _report(self, host: str, error: Exception) -> None:
        # httpx hides the reason, such as "Permission denied", in the cause.
        cause: BaseException = error
        while deeper := cause.__cause__ or cause.__context__:
            cause = deeper
        if not isinstance(cause, OSError):
            cause = error
        text = str(cause) or type(cause).__name__
        if text != self._last_error:
            message = "cannot follow Docker, so its services stay as they are: host=%s error=%s"
            self._context.logger.warning(message, host, text.splitlines()[0])
        self._last_error = text
        self._context.tasks.report_attempt(f"cannot follow Docker: {type(cause).__name__}")

    async def _follow(self, docker: httpx.AsyncClient) -> None:
        """Read all containers, then each one that an event names, until the stream ends."""
        # Docker responds before it has subscribed us, so ask for events `since` a moment ago.
        query = {"filters": json.dumps(_FILTERS), "since": str(int(time.time()) - 1)}
        endless = httpx.Timeout(TIMEOUT_S, read=None)
        readers: dict[str, asyncio.Task[None]] = {}

        async def read(container_id: str, missed_events: bool) -> None:
            await self._read(docker, container_id, missed_events)
            del readers[container_id]
            if not readers:
                self._has_listed.set()

        async def list_at_the_latest() -> None:
            await asyncio.sleep(TIMEOUT_S if readers else 0)
            self._has_listed.set()

        def start_reading(container_id: str, *, missed_events: bool = False) -> None:
            if earlier := readers.get(container_id):
                earlier.cancel()  # the earlier read may return the state from before the event
            readers[container_id] = group.create_task(read(container_id, missed_events))

        async with (
            docker.stream("GET", "/events", params=query, timeout=endless) as events,
            task_group() as group,
        ):
            events.raise_for_status()
            running = _ids(await docker.get("/containers/json"))
            known = set(self._containers)
            if self._inherited:
                known |= _ids(await docker.get("/containers/json", params=_EXITED))
            for container_id in running | known:
                start_reading(container_id, missed_events=True)
            group.create_task(list_at_the_latest())
            self._last_error = ""
            self._context.tasks.report_attempt(None)
            self._context.logger.info("following Docker: containers=%d", len(running))
            async for event in _json_lines(events):
                actor = event["Actor"]
                if event["Type"] == "container":
                    # Act at once: if Docker is shutting down, the read below gets no answer.
                    lifecycle = self._containers[actor["ID"]]
                    lifecycle.note_event(event["Action"], actor["Attributes"], time.time())
                    self._changed.set()
                    start_reading(actor["ID"])
                elif container_id := actor["Attributes"].get("container"):
                    start_reading(container_id)
            raise httpx.ReadError("Docker has closed the connection")

    async def _read(
        self, docker: httpx.AsyncClient, container_id: str, missed_events: bool
    ) -> None:
        """Update the instances of one container. Retries until Docker answers."""
        for retries in count():
            try:
                response = await docker.get(f"/containers/{container_id}/json")
                if response.status_code != httpx.codes.NOT_FOUND:
                    self._update(container_id, response.raise_for_status().content, missed_events)
                elif missed_events:  # otherwise the events that tell how it ended will follow
                    self._containers[container_id].note_removal()
                break
            except httpx.HTTPError as error:
                if not retries:
                    message = "cannot read a container, retrying: id=%.12s error=%r"
                    self._context.logger.warning(message, container_id, error)
                await asyncio.sleep(REREAD.pause_s(retries))
        self._changed.set()

    def _update(self, container_id: str, answer: bytes, missed_events: bool) -> None:
        context = self._context
        warning = "a container is not registered: name=%s error=%s"
        try:
            container = msgspec.json.decode(answer, type=Container)
        except msgspec.DecodeError as error:
            context.logger.warning(warning, container_id, error)
            self._containers.pop(container_id, None)
            return
        try:
            services = instances_of(container, context.settings, context.node_name)
        except ValueError as error:
            services = []
            if container.state.is_running:
                context.logger.warning(warning, container.name.removeprefix("/"), error)
        lifecycle = self._containers[container_id]
        if lifecycle.container is None:
            inherited = self._inherited
            lifecycle.services = [inherited[it.id] for it in services if it.id in inherited]
        lifecycle.note_state(container, services, missed_events=missed_events)


async def _choose_version(docker: httpx.AsyncClient) -> None:
    """Use the daemon's own version of the API, which an upgrade of Docker may have changed."""
    docker.base_url = docker.base_url.copy_with(path="/")
    # A proxy before the socket may refuse the ping. The paths then have no version.
    version = (await docker.get("/_ping")).headers.get("Api-Version", "")
    if re.fullmatch(r"[0-9]+\.[0-9]+", version):
        docker.base_url = docker.base_url.copy_with(path=f"/v{version}/")


def _ids(listing: httpx.Response) -> set[str]:
    return {each["Id"] for each in listing.raise_for_status().json()}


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
