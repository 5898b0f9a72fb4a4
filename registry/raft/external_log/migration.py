"""Prepares a log in an engine, so that a seal can name it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress

from registry.errors import EngineUnavailable, RegistryError
from registry.raft.core import RaftCore
from registry.raft.external_log.connection import LogConnection
from registry.raft.external_log.loading import SnapshotLoader
from registry.raft.membership import Seal
from registry.raft.messages import Segment
from registry.raft.ready import RaftRole
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.reports import EngineHealth

#: For each call. The first one also loads the plugin's libraries and may create tables.
_LIMIT_S = 5.0

_RETRY_S = 0.5


def connected(parts: ShellParts, log: Seal | Segment) -> aclosing[LogConnection]:
    return aclosing(LogConnection(parts.open_log, log.engine, log.name, _LIMIT_S))


async def create_log(parts: ShellParts, core: RaftCore, engine: str) -> Seal:
    """Create a log with a new name. Raises `EngineUnavailable`."""
    number = core.config.segment.number + 1
    name = f"{core.config.cluster_id or 'log'}-{number}-{parts.rng.getrandbits(48):012x}"
    seal = Seal(engine=engine, name=name, based_on=core.configuration.index)
    async with connected(parts, seal) as log:
        await log.create()
    return seal


async def validate_log(parts: ShellParts, seal: Seal) -> None:
    """Raise `EngineUnavailable` unless this server can read the log."""
    async with connected(parts, seal) as log:
        await log.validate_exists()


async def wait_for_snapshot(engine: LogConnection, loader: SnapshotLoader) -> None:
    """Return once a blank server could start from this log. An engine does not announce items."""
    pause_s = 0.01
    while True:
        with suppress(EngineUnavailable):
            await loader.find(engine)
            return
        await asyncio.sleep(pause_s := min(2 * pause_s, _RETRY_S))


async def found_on_engine(
    parts: ShellParts,
    core: RaftCore,
    health: EngineHealth,
    append: Callable[[Seal], Awaitable[None]],
) -> None:
    """Move a new cluster to the engine that its first entry names, while this server leads.

    Only one server may create the log: servers with different databases would each have their own.
    """
    seal, term = None, core.term
    while core.role is RaftRole.LEADER and core.term == term and not core.is_sealed:
        try:
            seal = seal or await create_log(parts, core, core.configuration.segment.engine)
            await append(seal)
        except EngineUnavailable as error:
            health.failed(error)
            await asyncio.sleep(_RETRY_S)
        except RegistryError:  # the first entry of this term is not committed yet
            await asyncio.sleep(parts.settings.tick_ms / 1000)
