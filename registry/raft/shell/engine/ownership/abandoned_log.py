"""Marks an engine's log as abandoned after a manual recovery has moved the cluster to Raft.

Unlike a migration, a recovery leaves no trace in the old log. Without the mark, new servers or a
server that was left out would continue that outdated log.
"""

import asyncio
import itertools
import logging

from msgspec.structs import replace

from registry.errors import EngineUnavailable
from registry.raft.core import RaftCore
from registry.raft.external_log.holder import LEASE_FACTOR
from registry.raft.shell.disk import LeftLog, Owner
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.liveness.presence import living_servers
from registry.raft.shell.engine.migration import connected
from registry.raft.shell.engine.ownership.bindings import (
    FINAL_TERM,
    OWNER_KEY,
    Binding,
    binding_key,
    mismatch,
    own_binding,
    succeeding,
)
from registry.raft.shell.parts import ShellParts
from registry.runtime.backoff import Backoff

logger = logging.getLogger("registry.raft")

#: The longest pause between two attempts. It is long, because the engine may never come back.
_PAUSE_MAX_S = 60.0


async def abandon(parts: ShellParts, core: RaftCore, left: LeftLog) -> None:
    """Mark the log as abandoned once its engine answers, unless other servers may use it."""
    lease_s = parts.seconds(LEASE_FACTOR * core.config.stickiness_ticks)
    owner = Owner(core.config.cluster_id, FINAL_TERM, is_abandoned=True)
    for retries in itertools.count():
        try:
            async with connected(parts, left.log_generation) as engine:
                is_marked = await _mark(engine, parts, left, owner, lease_s)
            break
        except EngineUnavailable:
            await asyncio.sleep(Backoff(2 * lease_s, _PAUSE_MAX_S).pause_s(retries))
    if is_marked:
        logger.info("marked the former log as abandoned: log=%s", left.log_generation.name)
    else:
        logger.warning(
            "the former log is unchanged, because other servers may use it; if none does, delete "
            "it, or new servers would take it over: log=%s",
            left.log_generation.name,
        )
    parts.log.note(replace(parts.log.engine_notes, left_log=None))


async def _mark(
    engine: LogConnection, parts: ShellParts, left: LeftLog, owner: Owner, lease_s: float
) -> bool:
    """Mark the log as abandoned, and return whether it is marked.

    The log is left unmarked if this server runs on a copied data directory, or if other servers
    still use the log. Recovering a copy must not stop the original cluster.
    """
    former, version = await engine.get_json(OWNER_KEY, Owner)
    if former is not None and replace(former, earlier=()) == owner:
        return True
    stored, _ = await engine.get_json(binding_key(parts.server_id), Binding)
    own = own_binding(parts, former, left.index)
    if stored is None or mismatch(own, stored, former, parts.server_id, left.cluster_id):
        return False
    if await living_servers(engine, lease_s, lambda _: True):
        return False
    return bool(await engine.put_json(OWNER_KEY, succeeding(former, owner), version=version))
