"""Calls off a manual recovery while the server's cluster has a leader (R-59).

The lost servers may have returned since the operator has written `peers.json`, or may never have
been lost. A recovery would then make a second leader. So before it reads the file, a server asks
the servers on its old list, at their listed addresses.
"""

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from registry.calls.cluster import FactsCall, PeersCall
from registry.errors import RegistryError, StorageError
from registry.raft.messages import Peer
from registry.rpc.pool import Pool
from registry.runtime.private_files import sync_directory
from registry.runtime.tasks import task_group
from registry.server.cluster.left_out import WAIT_S
from registry.server.cluster.recovery import PEERS_FILE, OldCluster

logger = logging.getLogger("registry.server.recovery")

UNUSED_FILE: Final = f"{PEERS_FILE}.unused"


async def call_off_if_needless(directory: Path, old: OldCluster, pool: Pool) -> None:
    """Rename `peers.json` in the Raft `directory` if the `old` cluster has a leader.

    Runs the `pool` meanwhile. Raises `StorageError` if the file cannot be renamed.
    """
    if leader := await _find_leader(old, pool):
        await asyncio.to_thread(_rename, directory)
        logger.warning(
            "not recovering, because the cluster has a leader; this server keeps its data, and "
            "%s is now %s. To recover anyway, stop all servers, and rename it back: leader=%s",
            PEERS_FILE,
            directory / UNUSED_FILE,
            leader,
        )


async def _find_leader(old: OldCluster, pool: Pool) -> str:
    """Return the address of the first leader that a server reports, or "" if none does in time."""
    async with task_group() as group:
        dialling = group.create_task(pool.run())
        asked = [group.create_task(_leader_of(each, old.ids, pool)) for each in old.others]
        leader = ""
        with suppress(TimeoutError):
            for answer in asyncio.as_completed(asked, timeout=WAIT_S):
                # A follower takes a moment to notice that this server no longer leads.
                if (found := await answer) not in ("", old.own_address):
                    leader = found
                    break
        for task in (*asked, dialling):
            task.cancel()
    return leader


async def _leader_of(server: Peer, cluster_ids: Collection[str], pool: Pool) -> str:
    """Ask a follower too, because only that server may be reachable from here."""
    with suppress(RegistryError):
        connection = await pool.connect(server.address)
        answer = await PeersCall().send(connection)
        if answer.server_id == server.id and answer.cluster_id in cluster_ids:
            return (await FactsCall().send(connection)).leader_address
    return ""


def _rename(directory: Path) -> None:
    try:
        (directory / PEERS_FILE).replace(directory / UNUSED_FILE)
        sync_directory(directory)
    except OSError as error:
        raise StorageError(f"cannot rename {directory / PEERS_FILE}: {error}") from error
