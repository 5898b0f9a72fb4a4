"""The id of this node (compatibility.md, section 10).

A client agent stores its id in the file `node-id` of the data directory. A server stores its id in
its store, because other servers rely on the promises that this store made under this id. The file
of a server is only a copy for people and scripts.
"""

from __future__ import annotations

import os
import uuid
from pathlib import Path

from registry.errors import ConfigError, StorageError

FILE_NAME = "node-id"


def node_id(data_dir: Path | None, configured: str = "") -> str:
    """Return the id of a client agent: the configured one, else the stored one, else a new one.

    It is stored if there is a data directory. Raises `ConfigError` if an id is not a UUID, and
    `StorageError` if the file cannot be used.
    """
    chosen = _parse_id(configured, "node_id") if configured else ""
    if data_dir is not None and not chosen and (stored := _read(data_dir / FILE_NAME)):
        return _parse_id(stored, str(data_dir / FILE_NAME))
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
    if data_dir is not None and _read(data_dir / FILE_NAME) != chosen:
        _write(data_dir / FILE_NAME, chosen)
    return chosen


def _parse_id(text: str, where: str) -> str:
    try:
        return str(uuid.UUID(text))
    except ValueError:
        raise ConfigError(f"not a UUID: {text!r}; give a valid node id", field=where) from None


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8").strip()
    except FileNotFoundError:
        return ""
    except (OSError, UnicodeDecodeError) as problem:
        raise StorageError(f"cannot read the node id from {path}: {problem}") from problem


def _write(path: Path, chosen: str) -> None:
    """Write to a second file, sync and rename it, so that a crash leaves the old or the new id."""
    aside = path.with_suffix(".new")
    try:
        with aside.open("w", encoding="utf-8") as file:
            file.write(chosen)
            file.flush()
            os.fsync(file.fileno())
        aside.replace(path)
    except OSError as problem:
        raise StorageError(f"cannot write the node id to {path}: {problem}") from problem
