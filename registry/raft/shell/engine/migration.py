"""Creates and checks a new log in an engine, before the cluster migrates to it."""

import asyncio
import itertools
from contextlib import aclosing, suppress

from registry.errors import EngineUnavailable
from registry.raft.core import RaftCore
from registry.raft.membership import Seal
from registry.raft.messages import LogGeneration
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.ownership.names import ClusterName, NameRecord
from registry.raft.shell.engine.snapshots.loader import SnapshotLoader
from registry.raft.shell.parts import ShellParts
from registry.runtime.backoff import Backoff

#: The timeout of each call to the engine. The first call also loads the plugin's libraries and may
#: create tables.
LIMIT_S = 5.0

_POLLING = Backoff(0.02, 0.5)


def connected(parts: ShellParts, log: Seal | LogGeneration) -> aclosing[LogConnection]:
    return aclosing(LogConnection(parts.open_log, log.engine, log.name, LIMIT_S))


async def create_log(parts: ShellParts, core: RaftCore, engine: str) -> Seal:
    """Create a log with a new name. Raises `EngineUnavailable`."""
    number = core.config.log_generation.number + 1
    name = f"{core.config.cluster_id or 'log'}-{number}-{parts.rng.getrandbits(48):012x}"
    seal = Seal(engine=engine, name=name, based_on=core.configuration.index)
    async with connected(parts, seal) as log:
        await log.create()
    return seal


async def create_named_log(parts: ShellParts, core: RaftCore, engine: str) -> Seal:
    """Create a log and register it under the cluster's name. Raises if that name is taken."""
    async with aclosing(ClusterName(parts, engine, LIMIT_S)) as name:
        if conflict := await name.conflict(await name.read(), core.config.cluster_id):
            raise EngineUnavailable(engine, conflict)
        seal = await create_log(parts, core, engine)
        await name.write(NameRecord(seal.name, core.config.cluster_id))
    return seal


async def validate_log(parts: ShellParts, seal: Seal) -> None:
    """Raise `EngineUnavailable` unless this server can read the log."""
    async with connected(parts, seal) as log:
        await log.validate_exists()


async def wait_for_snapshot(engine: LogConnection, loader: SnapshotLoader) -> None:
    """Poll until the engine has a snapshot from which a server without data could start."""
    for polls in itertools.count():
        with suppress(EngineUnavailable):
            await loader.find(engine)
            return
        await asyncio.sleep(_POLLING.pause_s(polls))
