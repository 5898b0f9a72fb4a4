"""The files in the backup directory. All methods wait for the disk: call them in a thread."""

from __future__ import annotations

import os
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO


class Directory:
    """The snapshots of one datacenter in a directory, which several servers may share."""

    def __init__(self, path: Path, datacenter: str) -> None:
        self._path, self._datacenter = path, datacenter
        name = re.escape(datacenter)
        self._snapshot = re.compile(rf"{name}-\d{{8}}T\d{{6}}\.\d{{3}}Z-\d+\.snap")
        self._partial = re.compile(rf"\.{name}\.term-(\d+)\.partial")

    def partial_path(self, term: int) -> Path:
        """The file that the leader of a term writes, until it is verified."""
        return self._path / f".{self._datacenter}.term-{term}.partial"

    def create_partial(self, term: int) -> BinaryIO:
        """Open a new, private `partial_path`, and delete those that earlier attempts have left.

        Those of later terms stay: a deposed leader must not disturb its successor.
        """
        self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in self._path.iterdir():
            if (found := self._partial.fullmatch(path.name)) and int(found[1]) <= term:
                path.unlink(missing_ok=True)
        descriptor = os.open(self.partial_path(term), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        return os.fdopen(descriptor, "wb")

    def publish(self, partial: Path, time_ms: int, index: int) -> Path:
        """Give a complete file its final name, durably. The names sort by time."""
        time = datetime.fromtimestamp(time_ms // 1000, UTC)
        name = f"{self._datacenter}-{time:%Y%m%dT%H%M%S}.{time_ms % 1000:03}Z-{index}.snap"
        path = partial.replace(self._path / name)
        descriptor = os.open(self._path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
        return path

    def prune(self, keep: int, latest: Path) -> int:
        """Delete the oldest snapshots until `keep` are left, and return how many that were.

        `latest` always stays, even if a wrong clock has given other files later times.
        """
        found = (path for path in self._path.iterdir() if self._snapshot.fullmatch(path.name))
        old = sorted((path for path in found if path != latest), reverse=True)[keep - 1 :]
        for path in old:
            path.unlink(missing_ok=True)
        return len(old)


def sync(file: BinaryIO) -> None:
    """Make the content of a file durable."""
    file.flush()
    os.fsync(file.fileno())
