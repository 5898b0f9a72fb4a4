"""Creates the data directory, and refuses an existing directory in another format.

Each agent first creates an empty file whose name has the number of the format, such as `layout-5`.
So the format can be checked without opening the store, which would write to the directory.
"""

import fcntl
import logging
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from registry.config.data_dir import LAYOUT_FILE, LAYOUT_PREFIX, SUBDIRECTORY, own_directory
from registry.errors import Locked, OtherFormat, StorageError
from registry.runtime.private_files import make_private_directory, open_private, sync_directory
from registry.values.wire.format import format_error

logger = logging.getLogger("registry.agent")

#: Files that only our agent writes. They tell our data directory from Consul's.
_OWN_FILES = ("registrations", "check-states", "cluster-id", "node-id.crc")


def validate_data_directory(data_dir: Path) -> None:
    """Raise `OtherFormat` unless the directory is new, Consul's, or ours in the present format."""
    directories = [each for each in (data_dir, data_dir / SUBDIRECTORY) if os.path.isdir(each)]
    if any(os.path.exists(each / LAYOUT_FILE) for each in directories):
        return
    for directory in directories:
        for marker in directory.glob(f"{LAYOUT_PREFIX}[0-9]"):
            found = int(marker.name.removeprefix(LAYOUT_PREFIX))
            raise OtherFormat(f"data directory {data_dir} {format_error(found)}")
        # Our files are here, but the layout marker is missing. Going on would mistake a client
        # agent's directory for Consul's.
        if any(os.path.exists(directory / name) for name in _OWN_FILES):
            raise OtherFormat(
                f"data directory {data_dir} has an unknown format. If this version wrote it, the "
                f"empty file {directory / LAYOUT_FILE} was lost: create it again"
            )


def prepare_data_directory(data_dir: Path) -> Path:
    """Return the directory for the agent's files (`own_directory`). Raises `StorageError`."""
    own = own_directory(data_dir)
    marker = own / LAYOUT_FILE
    try:
        make_private_directory(own)
        if not marker.exists():
            open(marker, "wb", opener=open_private).close()
            for directory in {own, data_dir}:
                sync_directory(directory)
    except OSError as error:
        raise StorageError(
            f"cannot create the data directory {data_dir}: {error.strerror}; choose one that this "
            "user can write to, with -data-dir"
        ) from error
    return own


@contextmanager
def lock_data_directory(data_dir: Path) -> Iterator[None]:
    """Keep other servers out of the directory, whatever their storage engine. Raises `Locked`."""
    with ExitStack() as held:
        try:
            data_dir.mkdir(parents=True, exist_ok=True, mode=0o700)  # Consul's keeps its mode
            descriptor = os.open(data_dir, os.O_RDONLY)
            held.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Locked(
                f"data directory {data_dir}: in use by another process: stop that one, or choose "
                "another directory with -data-dir"
            ) from None
        except OSError as error:
            if os.path.isdir(data_dir):  # otherwise `prepare_data_directory` says what to do
                text = "cannot lock the data directory, so start no second server in it: error=%s"
                logger.warning(text, error)
        yield
