"""Joins a pool through given addresses, or through the members of the last run."""

import asyncio
import ipaddress
import random
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress

from registry.errors import OtherCluster, RegistryError, RemoteProtocolError, Unavailable
from registry.membership.addresses import Address, parse_address
from registry.membership.agent_tags import is_server
from registry.membership.interfaces import JoinFinished
from registry.membership.shell.foreign_servers import ForeignServerGuard
from registry.membership.shell.live_core import LiveCore
from registry.runtime.tasks import task_group

#: When a server rejoins after a restart, it waits this long for one former member before it also
#: tries the next. A dead host would otherwise delay it until the timeout.
REJOIN_STAGGER_S = 0.2

#: How long a client agent tries its former servers before it may switch to another cluster.
SEARCH_S = 5.0

_STOPPED = "this agent has stopped"


class Joins:
    """Runs joins, and hands each result from the core to the caller that waits for it."""

    def __init__(self, live: LiveCore, foreign: ForeignServerGuard) -> None:
        self._live = live
        self._foreign = foreign
        self._joining = 0  # calls of `join` in progress
        self._has_rejoined = False
        self._waiting: dict[int, asyncio.Future[RemoteProtocolError | None]] = {}

    async def join(self, addresses: Sequence[str], default_port: int) -> int:
        """Join through each address, and count the nodes reached. See `GossipPool.join`."""
        self._live.raise_if_left()
        core = self._live.now()
        self._joining += 1
        core.serf.events.ignores_old = True
        results: list[RegistryError | None] = []
        try:
            for address in addresses:
                results += await self._join_host(address, default_port)
        finally:
            self._joining -= 1
            core.serf.events.ignores_old = self._joining > 0
        if reached := results.count(None):
            self._live.now().serf.intents.announce_join()
        elif results:
            is_other_cluster = any(isinstance(each, OtherCluster) for each in results)
            kind = OtherCluster if is_other_cluster else Unavailable
            raise kind("; ".join(map(str, results)))
        return reached

    async def follow(self, addresses: Sequence[str], default_port: int) -> int:
        """Move a client agent to another cluster if its own is gone. See `GossipPool.follow`."""
        settings = self._live.settings
        if is_server(settings.tags):
            return 0
        # Try the known servers first. The member list may show them as gone only because this agent
        # has just started or was cut off.
        with suppress(TimeoutError):
            async with asyncio.timeout(SEARCH_S), task_group() as group:
                for address in settings.known_servers.values():
                    group.create_task(self._try_join([address], default_port))
        clusters = self._live.now().serf.clusters
        clusters.accepts_new_servers = True
        try:
            return await self._try_join(addresses, default_port)
        finally:
            clusters.accepts_new_servers = False

    async def _try_join(self, addresses: Sequence[str], default_port: int) -> int:
        try:
            return await self.join(addresses, default_port)
        except Unavailable:
            return 0

    async def _join_host(self, text: str, default_port: int) -> list[RegistryError | None]:
        """Join through each address of a host. Returns the result of each."""
        try:
            found = await resolve(text, default_port)
        except (OSError, ValueError) as error:
            return [Unavailable(f"Failed to resolve {text}: {error}")]
        return [await self._join_address(address) for address in found]

    async def _join_address(self, address: Address) -> RegistryError | None:
        """Join through one address. Returns None, or why it failed."""
        try:
            stopped = await self._foreign.validate_join(address)
            await self._exchange_states(address)
        except RemoteProtocolError as error:
            kind = OtherCluster if isinstance(error, OtherCluster) else Unavailable
            return kind(f"Failed to join {address[0]}: {error}")
        self._foreign.remove(stopped)
        return None

    async def _exchange_states(self, address: Address) -> None:
        if self._live.left.is_set():  # the loop has ended and would never send the request
            raise RemoteProtocolError(_STOPPED)
        token = self._live.now().swim.join(address)
        self._waiting[token] = waiting = asyncio.get_running_loop().create_future()
        try:
            if (error := await waiting) is not None:
                raise error
        finally:
            self._waiting.pop(token, None)

    async def rejoin(self, addresses: Mapping[str, str]) -> None:
        """Join the pool of the last run again. `addresses` has its members by name.

        A client stops at the first member that answers. A server also tries each member that is
        still missing from its list, because the first member may have just restarted and know
        nobody else.
        """
        known = list(addresses.items())
        random.shuffle(known)
        needs_all = is_server(self._live.settings.tags)
        async with task_group() as group:
            for name, text in known:
                if self._has_rejoined and not needs_all:
                    break
                if not (self._has_rejoined and self._live.running.swim.node(name)):
                    attempt = group.create_task(self._rejoin_through(text))
                    await asyncio.wait([attempt], timeout=REJOIN_STAGGER_S if needs_all else None)
        if known and not self._has_rejoined:
            self._live.log.warning("rejoin failed: no previously known member responded")

    async def _rejoin_through(self, text: str) -> None:
        try:
            address = parse_address(text)
        except ValueError:
            return
        if await self._join_address(address) is None:
            self._has_rejoined = True
            self._live.log.info("rejoined: peer=%s", text)

    def finished(self, output: JoinFinished) -> None:
        waiting = self._waiting.pop(output.token, None)
        if waiting is not None and not waiting.done():
            kind = OtherCluster if output.is_other_cluster else RemoteProtocolError
            waiting.set_result(None if output.error is None else kind(output.error))

    def close(self) -> None:
        """End all waiting joins with an error."""
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_result(RemoteProtocolError(_STOPPED))


async def resolve(text: str, default_port: int) -> list[Address]:
    """Return the addresses for `host`, `host:port`, `[v6]:port` or a plain IP address."""
    host, port = split_address(text, default_port)
    with suppress(ValueError):
        return [(str(ipaddress.ip_address(host)), port)]
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    return list(dict.fromkeys((str(info[4][0]), int(info[4][1])) for info in found))


def split_address(text: str, default_port: int) -> Address:
    """Return the host and the port of a join address. Raises `ValueError` for an invalid port."""
    with suppress(ValueError):
        return str(ipaddress.ip_address(text.strip("[]"))), default_port
    host, colon, port = text.rpartition(":")
    if not colon:
        return text, default_port
    if not port.isdigit() or not 0 < int(port) <= 65535:
        raise ValueError(f"invalid port {port!r}")
    return host.strip("[]"), int(port)
