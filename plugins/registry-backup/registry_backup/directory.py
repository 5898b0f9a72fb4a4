"""The files in the backup directory. All methods wait for the disk: call them in a thread.

A snapshot is named `DATACENTER-TIME-INDEX-SERIES.snap`. Old snapshots are deleted only within a
series, so the backups of an empty new cluster cannot push out older data. The series consists of
the cluster's id, the origin of restored data, and "extra" for an unscheduled backup.
"""

import os
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO

from registry.plugin_api import SnapshotInfo

_NAME_END = r"(?P<index>\d+)-(?P<series>[0-9a-f]{8}(-[0-9a-f]{8})?(-extra)?)\.snap"

#: Stands in for the cluster's id, which a cluster lacks in its first moments.
_NO_ID = "0" * 8


class Directory:
    """The snapshots of one datacenter in a directory, which several servers may share."""

    def __init__(self, path: Path, datacenter: str) -> None:
        self._path = path
        self._datacenter = datacenter
        name = re.escape(datacenter)
        start = rf"{name}-\d{{8}}T\d{{6}}\.\d{{3}}Z-"
        self._snapshot = re.compile(start + _NAME_END)
        self._partial = re.compile(rf"\.{name}\.term-(\d+)\.partial")

    def partial_path(self, term: int) -> Path:
        """Return the temporary path at which the leader of `term` writes a snapshot."""
        return self._path / f".{self._datacenter}.term-{term}.partial"

    def create_partial(self, term: int) -> BinaryIO:
        """Open a new, private `partial_path`, and delete the leftovers of earlier attempts.

        Files of later terms stay: a deposed leader must not disturb its successor.
        """
        self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in self._path.iterdir():
            if (found := self._partial.fullmatch(path.name)) and int(found[1]) <= term:
                path.unlink(missing_ok=True)
        descriptor = os.open(self.partial_path(term), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        return os.fdopen(descriptor, "wb")

    def publish(self, partial: Path, time_ms: int, info: SnapshotInfo, *, is_extra: bool) -> Path:
        """Give a complete file its final name, durably. The names sort by time."""
        time = datetime.fromtimestamp(time_ms // 1000, UTC)
        ids = dict.fromkeys(each[:8] or _NO_ID for each in (info.cluster_id, info.origin))
        series = "-".join(ids) + ("-extra" if is_extra else "")
        name = f"{self._datacenter}-{time:%Y%m%dT%H%M%S}.{time_ms % 1000:03}Z-{info.index}"
        path = partial.replace(self._path / f"{name}-{series}.snap")
        descriptor = os.open(self._path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
        return path

    def prune(self, keep: int, latest: Path) -> int:
        """Delete all but `keep` snapshots in the series of `latest`. Return the number deleted.

        Age is judged by index, because a clock may be wrong. `latest` is never deleted.
        """
        found = {each.string: each for each in self._snapshots()}
        if (last := found.pop(latest.name, None)) is None:
            return 0
        series = (each for each in found.values() if each["series"] == last["series"])
        old = sorted(((int(each["index"]), each.string) for each in series), reverse=True)[
            keep - 1 :
        ]
        for _, name in old:
            (self._path / name).unlink(missing_ok=True)
        return len(old)

    def is_newest(self, file: Path) -> bool:
        """Whether the file exists, and is the newest snapshot in the directory."""
        try:
            return file.exists() and all(each.string <= file.name for each in self._snapshots())
        except OSError:
            return False

    def _snapshots(self) -> list[re.Match[str]]:
        return [it for path in self._path.iterdir() if (it := self._snapshot.fullmatch(path.name))]


def sync(file: BinaryIO) -> None:
    """Make the content of a file durable."""
    file.flush()
    os.fsync(file.fileno())
