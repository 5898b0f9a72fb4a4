"""Which servers are alive in the engine, even if they cannot reach each other.

Each process of a server rewrites its own item `servers/<process>` twice per lease. A process is
*alive* while the version of its item changes. The reader measures that with its own monotonic
clock, so no clocks are compared, and it must watch for a while before it knows anything.
"""

import asyncio
import itertools
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from registry.errors import EngineUnavailable
from registry.raft.shell.engine.connection import LogConnection

_PREFIX = "servers/"

#: How often per lease period a server rewrites its item, and how often a reader checks the items.
_RENEWALS, _LOOKS = 2, 4

#: A process counts as dead once its item has not changed for this many leases.
SILENT_LEASES = 3


class Presence(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The status that a running server keeps writing to the engine, as JSON."""

    id: str
    #: A random id of this process. It differs after a restart, and on a copy of the server.
    process: str
    name: str = ""
    address: str = ""  # "ip:port" of its RPC listener
    #: The ids of the servers that this process exchanges messages with, in both directions.
    reaches: tuple[str, ...] = ()
    #: Whether any agent answers this server's gossip probes.
    has_gossip: bool = False
    #: Why this server cannot lead; "" if it can.
    problem: str = ""


async def announce(engine: LogConnection, lease_s: float, own: Callable[[], Presence]) -> None:
    """Keep writing `own()` to the engine as a sign of life, until cancelled. Ignores failures."""
    while True:
        with suppress(EngineUnavailable):
            presence = own()
            await engine.put_json(_PREFIX + presence.process, presence)
        await asyncio.sleep(lease_s / _RENEWALS)


@dataclass(slots=True)
class _Sighting:
    version: int
    at_s: float  # when this version was first seen
    presence: Presence | None = None  # None until the item has changed


class Survey:
    """Finds out which servers are alive: those whose `Presence` in the engine keeps changing. Call
    `look` repeatedly."""

    def __init__(self, engine: LogConnection, lease_s: float) -> None:
        self._engine = engine
        self._silence_s = SILENT_LEASES * lease_s
        self._pause_s = lease_s / _LOOKS
        self._seen: dict[str, _Sighting] | None = None
        #: The processes that are known to be alive, including the reader's own.
        self.alive: list[Presence] = []
        #: Whether each process that is not in `alive` is known to be dead.
        self.is_complete = False
        self._dead: list[str] = []

    async def look(self) -> None:
        """Read the servers' `Presence` items once, and update `alive` and `is_complete`.

        On `EngineUnavailable` the survey starts over, because the outage may have kept live servers
        from writing.
        """
        try:
            await self._look()
        except EngineUnavailable:
            self._seen = None
            self._dead = []
            self.alive = []
            self.is_complete = False
            raise

    async def _look(self) -> None:
        before = self._seen
        loop = asyncio.get_running_loop()
        asked_s = loop.time()
        versions = await self._engine.versions(_PREFIX)
        seen = {}
        for key, version in sorted(versions.items()):
            if before is None:
                seen[key] = _Sighting(version, loop.time())
            elif key in before and before[key].version == version:
                seen[key] = before[key]
            else:
                seen[key] = _Sighting(version, loop.time())
                seen[key].presence, _ = await self._engine.get_json(key, Presence)
        self._seen = seen
        self._dead = [key for key, each in seen.items() if asked_s - each.at_s >= self._silence_s]
        recent = [each.presence for key, each in seen.items() if key not in self._dead]
        self.alive = [each for each in recent if each is not None]
        self.is_complete = len(self.alive) == len(recent)

    async def finish(self, is_enough: Callable[[Presence], bool] = lambda _: False) -> None:
        """Watch until each process is known as alive or dead, or `is_enough` accepts a live one.

        That takes half a lease period if all are alive, and `SILENT_LEASES` periods if any is dead.
        Raises `EngineUnavailable`.
        """
        for looks in itertools.count(1):
            await self.look()
            # Require several reads before calling a process dead, not just elapsed time. A stall
            # that delayed this reader may have delayed the writers too.
            is_sure = self.is_complete and (looks > _LOOKS or not self._dead)
            if is_sure or any(map(is_enough, self.alive)):
                return
            await asyncio.sleep(self._pause_s)

    async def delete_dead(self) -> None:
        """Delete the items of dead processes. A process that was only paused rewrites its item."""
        for key in self._dead:
            await self._engine.delete(key)


async def living_servers(
    engine: LogConnection,
    lease_s: float,
    is_enough: Callable[[Presence], bool] = lambda _: False,
) -> list[Presence]:
    """Return the server processes that still use this log. This takes a while (`Survey.finish`)."""
    survey = Survey(engine, lease_s)
    await survey.finish(is_enough)
    return survey.alive
