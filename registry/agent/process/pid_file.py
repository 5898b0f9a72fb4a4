"""The file of `-pid-file`, through which scripts find the agent's process."""

import os
from contextlib import suppress
from pathlib import Path

from registry.errors import StorageError
from registry.runtime import start_state


def write_pid_file(path: str) -> None:
    """Write the id of this process to `path`, unless it is "". Raises `StorageError`."""
    if not path:
        return
    try:
        Path(path).parent.mkdir(parents=True, exist_ok=True)  # `-dev` creates no data directory
        is_new = not os.path.exists(path)
        with open(path, "wb") as file:
            if is_new:
                start_state.set_default_mode(file.fileno())
            file.write(_content())
    except OSError as error:
        raise StorageError(f"cannot write the pid file {path}: {error.strerror}") from error


def remove_pid_file(path: str) -> None:
    """Remove the file if it names this process. Another agent may be running with the same path."""
    with suppress(OSError):
        if os.path.isfile(path) and Path(path).read_bytes() == _content():
            os.unlink(path)


def _content() -> bytes:
    return b"%d\n" % os.getpid()
