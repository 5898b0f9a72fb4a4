"""Keeps Consul from starting on outdated data, by means of a *fence* file.

The fence is a `raft/peers.json` that Consul cannot parse, so Consul exits. Its text also records
how far the move has got, so one atomic write does both. Renaming `raft` would not work: Consul
would start without data. All functions raise `OSError`.
"""

import fcntl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from registry.config.data_dir import FENCE_FILE, MOVED, fence_text
from registry.errors import StorageError
from registry.features.from_consul.file_backups import set_aside
from registry.runtime.private_files import replace_private_file, sync_directory

MOVING = b"Moving to the registry."

_ADVICE = {
    MOVING: b"To stay with Consul, stop all agents of the registry on the servers. Then delete this"
    b" file, unless it begins with 'Moved' on any server.",
    MOVED: b"Consul's data here is outdated, and this file keeps Consul from starting on it."
    b" To go back, use `registry to-consul`.",
}


def is_fenced(data_dir: Path) -> bool:
    return fence_text(data_dir).startswith((MOVING, MOVED))


def write_fence(data_dir: Path, step: bytes) -> None:
    """Keep Consul from starting, and record the `step`: `MOVING` or `MOVED`."""
    file = data_dir / FENCE_FILE
    if not is_fenced(data_dir):
        set_aside(file.parent, [file])
    if not (info := file.with_name("peers.info")).exists():
        info.touch()  # without this file, Consul deletes `peers.json` unread
    replace_private_file(file, b"%s\n%s\n" % (step, _ADVICE[step]))
    sync_directory(file.parent)


@contextmanager
def locked_log(data_dir: Path) -> Iterator[None]:
    """Hold the lock that Consul takes on its log. It also works across containers.

    Raises `StorageError` if another process has it.
    """
    with ExitStack() as files:
        for path in (data_dir / "raft/raft.db", data_dir / "raft/wal/wal-meta.db"):
            if not path.is_file():
                continue
            try:
                fcntl.flock(files.enter_context(path.open("r+b")), fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise StorageError(
                    f"Consul or another agent still uses {path}; stop it without leaving"
                ) from None
        yield
