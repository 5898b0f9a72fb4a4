"""The file that lists the servers which a manual recovery has left out.

They are in neither the new Raft configuration nor, after a long outage, in gossip. With this list,
the recovered leader still finds a leader among them (`registry.server.cluster.rivals`).
"""

import logging
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

from registry.raft.messages import Peer
from registry.runtime.private_files import replace_private_file

logger = logging.getLogger("registry.server.recovery")

_FILE: Final = "former-servers.json"

#: Gossip also dials a failed member for this long. Later, its address may be another program's.
_KEPT_S: Final = 72 * 3600


class FormerServers(msgspec.Struct, frozen=True):
    servers: tuple[Peer, ...] = ()
    #: The Unix time of the recovery.
    recovered_at_s: float = 0.0

    def current(self) -> tuple[Peer, ...]:
        return self.servers if time.time() < self.recovered_at_s + _KEPT_S else ()


def read_former_servers(directory: Path) -> FormerServers:
    """Read the list in the Raft `directory`. It is only an aid, so damage is no error. Blocks."""
    path = directory / _FILE
    try:
        if path.exists():
            return msgspec.json.decode(path.read_bytes(), type=FormerServers)
    except (OSError, msgspec.DecodeError) as error:
        logger.warning("ignored a file that cannot be read: file=%s error=%s", path, error)
    return FormerServers()


def add_former_servers(directory: Path, before: Iterable[Peer], after: Iterable[Peer]) -> None:
    """Add the servers that a recovery leaves out, also if it is a repeated recovery. Blocks."""
    kept = {each.id for each in after}
    known = {each.id: each for each in (*read_former_servers(directory).current(), *before)}
    former = FormerServers(tuple(it for it in known.values() if it.id not in kept), time.time())
    replace_private_file(directory / _FILE, msgspec.json.encode(former))
