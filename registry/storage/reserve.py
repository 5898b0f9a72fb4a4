"""The disk space that snapshots and backups leave free, because a full disk stops a server."""

import shutil
from pathlib import Path
from typing import Final

from registry.errors import DiskFull

RESERVE_BYTES: Final = 64 << 20


def validate_room(directory: Path, size_bytes: int, data_dir: Path | None) -> None:
    """Raise `DiskFull` if this much more in `directory` could take the reserve of `data_dir`.

    That needs both to be short of space. Device numbers would not tell whether they share a disk,
    because the volumes of one pool have different numbers. Blocks, and may raise `OSError`.
    """
    needed = size_bytes + RESERVE_BYTES
    if data_dir is None or (free := shutil.disk_usage(directory).free) >= needed:
        return
    if shutil.disk_usage(data_dir).free < needed:
        raise DiskFull(
            f"only {free >> 20} MiB are free in {directory}, and the agent must keep "
            f"{RESERVE_BYTES >> 20} MiB free for its data: delete old backups, or add space"
        )
