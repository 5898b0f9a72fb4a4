"""Finds a Consul process that still uses a data directory."""

from contextlib import suppress
from pathlib import Path

from registry.config.data_dir import MEMBERS_FILE, own_directory
from registry.errors import StorageError


def validate_consul_stopped(data_dir: str) -> None:
    """Raise `StorageError` if Consul still runs in the directory.

    This can be detected only on Linux, and only for processes that this user can see.
    """
    if own_directory(data_dir) == Path(data_dir):
        return
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            # Inspect only processes with "agent" in their arguments. Listing the open files of all
            # processes could make the start slow.
            is_agent = b"agent" in (process / "cmdline").read_bytes().split(b"\0")
            if is_agent and _has_open(process, Path(data_dir, MEMBERS_FILE)):
                raise StorageError(
                    f"Consul still uses the data directory {data_dir}; stop it with `kill -KILL "
                    f"{process.name}`, so that the node keeps its services and sessions"
                )


def _has_open(process: Path, file: Path) -> bool:
    for link in (process / "fd").iterdir():
        with suppress(FileNotFoundError):  # closed meanwhile
            if link.readlink().name == file.name and link.samefile(file):
                return True
    return False
