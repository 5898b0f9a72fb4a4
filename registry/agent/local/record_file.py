"""A file of JSON records in which one write and one sync store any number of changes.

Each line is one change: a list of `[kind, id, value]`. The last value of a record counts, and null
removes it. A crash can cut off the last line. That change was never acknowledged, and is ignored.

The file is rewritten with only the current records when it has doubled, so the cost of a change
does not depend on the number of records. It is also rewritten before the first change of a process
and after a failed write, so that no line follows an incomplete one.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from registry.private_files import make_private_directory, replace_private_file, sync_directory

logger = logging.getLogger("registry.agent")

#: A smaller file is not rewritten: that takes two more syncs and saves little.
REWRITE_BYTES_MIN = 256 * 1024

#: Records by kind and id, each as `encode_record` returns it.
EncodedRecords = Mapping[tuple[str, str], bytes]

_encode = msgspec.json.Encoder().encode
_decode_line = msgspec.json.Decoder(list[tuple[str, str, msgspec.Raw]]).decode
_decode_record = msgspec.json.Decoder(tuple[str, str, msgspec.Raw]).decode


def encode_record(kind: str, name: str, value: object) -> bytes:
    """Return a record as the file has it. The value None removes the record."""
    return _encode((kind, name, value))


class RecordFile:
    """Call `read` first. The methods block, raise `OSError`, and belong to one thread."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._records: dict[tuple[str, str], bytes] = {}
        self._damaged: list[bytes] = []
        self._descriptor: int | None = None
        self._size_bytes = self._rewrite_at_bytes = 0

    def read(self) -> None:
        """Read the file, if it exists. Damaged lines are logged and kept."""
        try:
            *lines, _incomplete = self.path.read_bytes().split(b"\n")
        except FileNotFoundError:
            return
        for number, line in enumerate(lines, 1):
            try:
                self.update({each[:2]: encode_record(*each) for each in _decode_line(line)})
            except ValueError as problem:
                text = "cannot read a line, it is skipped and kept: file=%s line=%d error=%s"
                logger.error(text, self.path, number, problem)
                self._damaged.append(line + b"\n")

    def values(self, kind: str) -> dict[str, msgspec.Raw]:
        """Return the values of the records of one kind, by id."""
        records = self._records.items()
        return {key[1]: _decode_record(raw)[2] for key, raw in records if key[0] == kind}

    def update(self, change: EncodedRecords) -> None:
        """Change records in memory. The next `rewrite` stores them."""
        for key, record in change.items():
            if record.endswith(b",null]"):
                self._records.pop(key, None)
            else:
                self._records[key] = record

    def append(self, changes: Sequence[EncodedRecords]) -> None:
        """Store the changes. They are durable on return. After an error they have no effect."""
        if self._descriptor is None or self._size_bytes >= self._rewrite_at_bytes:
            self.rewrite()
        assert self._descriptor is not None, "`rewrite` opens the file"
        lines = rest = b"".join([b"[%b]\n" % b",".join(change.values()) for change in changes])
        try:
            while rest:
                rest = rest[os.write(self._descriptor, rest) :]
        except OSError:
            with suppress(OSError):
                os.ftruncate(self._descriptor, self._size_bytes)
            self.close()
            raise
        self._size_bytes += len(lines)
        for change in changes:
            self.update(change)

    def rewrite(self) -> None:
        """Replace the file atomically by one that has only the current records."""
        self.close()
        content = b"".join(self._damaged)
        if self._records:
            content += b"[%b]\n" % b"]\n[".join(self._records.values())
        make_private_directory(self.path.parent)
        replace_private_file(self.path, content)
        sync_directory(self.path.parent)
        # With O_DSYNC a write includes its sync. After each system call, this thread has to wait
        # for the interpreter lock.
        self._descriptor = os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_DSYNC)
        self._size_bytes = len(content)
        self._rewrite_at_bytes = max(2 * len(content), REWRITE_BYTES_MIN)

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)
