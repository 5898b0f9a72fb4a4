"""The file that lists the servers which a manual recovery has left out, or has moved.

They are in neither the new Raft configuration nor, after a long outage, in gossip. With this list,
the recovered leader still finds a leader among them (`registry.server.cluster.split_brain`).
"""

import logging
import time
from collections.abc import Iterable, Sequence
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
    #: The former addresses of the servers that were recovered at another address. Their disks may
    #: be copies. These never expire, because an original proves itself by its id.
    originals: tuple[Peer, ...] = ()

    def is_recent(self) -> bool:
        return time.time() < self.recovered_at_s + _KEPT_S

    def current(self) -> tuple[Peer, ...]:
        return self.servers if self.is_recent() else ()


def read_former_servers(directory: Path) -> FormerServers:
    """Read the list in the Raft `directory`. It is only an aid, so damage is no error. Blocks."""
    path = directory / _FILE
    try:
        if path.exists():
            return msgspec.json.decode(path.read_bytes(), type=FormerServers)
    except (OSError, msgspec.DecodeError) as error:
        logger.warning("ignored a file that cannot be read: file=%s error=%s", path, error)
    return FormerServers()


def add_former_servers(directory: Path, before: Sequence[Peer], after: Iterable[Peer]) -> None:
    """Add the servers that a recovery leaves out or moves, also if it is repeated. Blocks."""
    kept = {each.id: each.address for each in after}
    earlier = read_former_servers(directory)
    known = {each.id: each for each in (*earlier.current(), *before)}
    places = {(each.id, each.address): each for each in (*earlier.originals, *before)}
    former = FormerServers(
        tuple(server for server in known.values() if server.id not in kept),
        time.time(),
        tuple(each for each in places.values() if kept.get(each.id, each.address) != each.address),
    )
    replace_private_file(directory / _FILE, msgspec.json.encode(former))
