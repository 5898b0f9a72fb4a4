"""Writes snapshot files in Consul's format, with records that a test chooses."""

import hashlib
import io
import json
import tarfile
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import IO, Any

import msgpack  # type: ignore[import-untyped]

Record = tuple[int, Any]

LAST_INDEX = 1000

#: Go's old dialect has one type for texts and bytes.
pack = msgpack.Packer(use_bin_type=False).pack


def state_parts(records: Iterable[Record]) -> Iterable[bytes]:
    yield pack({"LastIndex": LAST_INDEX})
    for kind, value in records:
        yield bytes([kind]) + pack(value)


def write_state(path: Path, parts: Iterable[bytes], index: int = LAST_INDEX) -> Path:
    """Write an archive with right hashes, whose `state.bin` consists of these parts."""
    with tempfile.TemporaryFile() as state, tarfile.open(path, "w:gz", compresslevel=1) as tar:

        def add(name: str, content: IO[bytes]) -> str:
            entry = tarfile.TarInfo(name)
            entry.size = content.seek(0, io.SEEK_END)
            content.seek(0)
            tar.addfile(entry, content)
            content.seek(0)
            digest = hashlib.sha256()
            while piece := content.read(1 << 20):
                digest.update(piece)
            return f"{digest.hexdigest()}  {name}\n"

        state.writelines(parts)
        meta = {"Version": 1, "ID": "2-1-1", "Index": index, "Term": 2, "Size": state.tell()}
        sums = add("meta.json", io.BytesIO(json.dumps(meta).encode())) + add("state.bin", state)
        add("SHA256SUMS", io.BytesIO(sums.encode()))
    return path


def write_records(path: Path, records: Iterable[Record], index: int = LAST_INDEX) -> Path:
    return write_state(path, state_parts(records), index)


def indexes(index: int) -> dict[str, int]:
    return {"CreateIndex": index, "ModifyIndex": index}


def key(name: str | bytes, value: bytes | None = b"v", index: int = 7, **more: Any) -> Record:
    usual = {"Flags": 0, "LockIndex": 0, "Session": "", **indexes(index)}
    return 2, {"Key": name, "Value": value, **usual, **more}


def node(name: str, index: int = 7, **more: Any) -> Record:
    """A node, or with `Service` or `Check` one of these."""
    return 0, {"Node": name, "Address": "10.0.0.1", "Datacenter": "dc1", **indexes(index), **more}
