"""Lets a client agent start after a power failure has left its files empty or full of zeros.

A disk that ignores syncs leaves such files. They have nothing that an operator could save, and no
other agent relies on a client's files. A server refuses to start instead, because other servers
rely on its votes and its log.
"""

import logging
from pathlib import Path

from registry.config.data_dir import IMPORTED_FILE
from registry.errors import StorageError
from registry.runtime.checksummed_files import crc_path

logger = logging.getLogger("registry.agent")

_KEYRING = "serf/local.keyring"
_REGISTRATIONS = "registrations"

#: Files that would prevent the start if damaged, each with what is lost by deleting it.
_EFFECTS = {
    "node-id": "this agent gets a new id, unless one is configured",
    "cluster-id": "this agent adopts the first cluster that it joins",
    "acl-tokens.json": "this agent uses only the tokens of its configuration",
    _REGISTRATIONS: "services and checks that came over HTTP must be registered again",
    _KEYRING: "this agent uses the key in `encrypt`",
    IMPORTED_FILE: "Consul's files are imported again",
}


def discard_zeroed_files(data_dir: Path, *, has_gossip_key: bool) -> None:
    """Delete empty or zeroed files together with their checksums. Raises `StorageError`."""
    for name, effect in _EFFECTS.items():
        if name == _KEYRING and not has_gossip_key:
            continue  # without `encrypt`, deleting the keyring would turn encryption off
        path = data_dir / name
        try:
            if not path.is_file() or any(content := path.read_bytes()):
                continue
            if name == _REGISTRATIONS and content:
                continue  # a registrations file without records is rightly all zeros
            crc_path(path).unlink(missing_ok=True)
            path.unlink()
        except OSError as error:
            raise StorageError(f"cannot use {path}: {error.strerror}") from error
        logger.warning("%s has lost its content, as in a power failure, so %s", path, effect)
