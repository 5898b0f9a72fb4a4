"""Creates the data directory, and refuses one that an earlier 0.x version wrote.

Only a server's store has a format number. So each agent first creates an empty file whose name says
that the directory has the present layout. A directory without it is new, or was a Consul client's,
or belongs to 0.x; the other files tell which.
"""

from __future__ import annotations

from pathlib import Path

from registry.config.data_dir import LAYOUT_FILE, own_directory
from registry.errors import OlderFormat, StorageError
from registry.runtime.private_files import make_private_directory, open_private, sync_directory

#: Files that Consul does not write. In 0.x, the suffix of a checksum file was `.guard`.
_OWN_FILES = ("registrations", "check-states", "cluster-id", "node-id.crc", "node-id.guard")

#: The first versions had one file for each registration. Consul's begin with a capital field name.
_OWN_REGISTRATIONS = {"services/*": b'{"service":', "checks/*": b'{"check":'}


def prepare_data_directory(data_dir: Path) -> Path:
    """Return the directory for the agent's files (`own_directory`).

    Raises `OlderFormat` before anything is changed, and `StorageError`.
    """
    own = own_directory(data_dir)
    marker = own / LAYOUT_FILE
    try:
        is_marked = marker.exists()
        if not is_marked and (used := next(filter(_was_used, (data_dir, own)), None)):
            lost = used / LAYOUT_FILE
            raise OlderFormat(used, f". If only {lost} was lost, create it as an empty file")
        make_private_directory(own)
        if not is_marked:
            open(marker, "wb", opener=open_private).close()
            for directory in {own, data_dir}:
                sync_directory(directory)
    except OSError as error:
        raise StorageError(
            f"cannot create the data directory {data_dir}: {error.strerror}; choose one that this "
            "user can write to, with -data-dir"
        ) from error
    return own


def _was_used(data_dir: Path) -> bool:
    """Whether an agent of this program has run in the directory."""
    if any((data_dir / name).exists() for name in _OWN_FILES):
        return True
    # A store alone was put there by an operator, and its own format number decides.
    if (data_dir / "node-id").exists() and any(data_dir.glob("store/*")):
        return True
    return any(
        path.is_file() and path.read_bytes().startswith(start)
        for pattern, start in _OWN_REGISTRATIONS.items()
        for path in data_dir.glob(pattern)
    )
