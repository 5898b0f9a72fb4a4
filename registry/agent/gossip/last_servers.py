"""The file `last-servers`: RPC addresses for a client that restarts while its gossip is blocked.

It expires with the grace. Later the node may be gone, and an agent outside the pool would register
services that nothing removes when it dies.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from pathlib import Path

import msgspec

from registry.runtime.private_files import replace_private_file

logger = logging.getLogger("registry.agent")

FILE_NAME = "last-servers"


def store_servers(data_dir: Path, addresses: Sequence[str], grace_s: float) -> None:
    content = msgspec.json.encode((time.time() + grace_s, addresses))
    try:
        replace_private_file(data_dir / FILE_NAME, content)
    except OSError as error:
        logger.warning("cannot store the addresses of the servers: error=%s", error)


def load_servers(data_dir: Path) -> list[str]:
    """Return the addresses and delete the file. Empty if it is missing, damaged or expired."""
    path = data_dir / FILE_NAME
    try:
        until, addresses = msgspec.json.decode(path.read_bytes(), type=tuple[float, list[str]])
        path.unlink()
    except (OSError, ValueError, msgspec.DecodeError):
        return []
    return addresses if time.time() <= until else []
