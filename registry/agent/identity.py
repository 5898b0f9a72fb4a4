"""The id of this node.

A client agent stores its id in the file `node-id` of the data directory. A server stores its id in
its store, because its Raft votes and acknowledgements are tied to that id. The file of a server is
only a copy for people and scripts.
"""

import uuid
from pathlib import Path

from registry.errors import ConfigError, StorageError
from registry.runtime.checksummed_files import read_checksummed, write_checksummed

FILE_NAME = "node-id"

_REMEDY = "then start the agent: it gets a new id"


def node_id(data_dir: Path | None, configured: str = "") -> str:
    """Return the id of a client agent: the configured one, else the stored one, else a new one.

    It is stored if there is a data directory. Raises `ConfigError` if an id is not a UUID, and
    `StorageError` if the file cannot be used.
    """
    chosen = _parse_id(configured, "node_id") if configured else ""
    if data_dir is not None and not chosen and (stored := _read(data_dir / FILE_NAME)):
        return stored
    return _store(data_dir, chosen or str(uuid.uuid4()))


def server_id(stored: str, data_dir: Path | None, configured: str = "") -> str:
    """Return the id of a server; `stored` is the id in its store, "" if the store is empty.

    An empty store gets the configured id or a new one, never the id in the file. A server with a
    wiped store has forgotten which entries it acknowledged and whom it voted for, so it must not be
    mistaken for the voter it was (R-10).

    Raises `ConfigError` if the configured id differs from the stored one.
    """
    chosen = _parse_id(configured, "node_id") if configured else ""
    if stored and chosen and chosen != stored:
        raise ConfigError(
            f"the data directory belongs to server {stored}, not to {chosen}; remove the node id "
            "from the configuration, or give this server an empty data directory",
            field="node_id",
        )
    return _store(data_dir, stored or chosen or str(uuid.uuid4()))


def _store(data_dir: Path | None, chosen: str) -> str:
    """Write `chosen` to the file if it differs, and return it."""
    if data_dir is not None:
        _write(data_dir / FILE_NAME, chosen)
    return chosen


def _parse_id(text: str, where: str) -> str:
    try:
        return str(uuid.UUID(text))
    except ValueError:
        raise ConfigError(f"not a UUID: {text!r}; give a valid node id", field=where) from None


def _read(path: Path) -> str | None:
    def parse(raw: bytes) -> str:
        text = raw.decode(errors="replace").strip()
        return text and _parse_id(text, str(path))

    try:
        return read_checksummed(path, parse, _REMEDY, reset="this agent gets a new id")
    except OSError as error:
        raise StorageError(f"cannot read the node id from {path}: {error}") from error


def _write(path: Path, chosen: str) -> None:
    try:
        if not path.exists() or path.read_bytes().strip() != chosen.encode():
            write_checksummed(path, chosen.encode())
    except OSError as error:
        raise StorageError(f"cannot write the node id to {path}: {error}") from error
