"""Writes the `raft` directory of a Consul server: one snapshot, and no log.

Consul restores the snapshot before it serves, and takes its peers from there. The snapshots of all
servers must have the same index, or their logs would disagree about the entries of the first term.

A barrier keeps Consul from starting. It is removed last and put back first, so Consul never starts
with a partial or withdrawn state. The functions block, and raise `OSError`.
"""

import lzma
import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any

import msgspec

from registry.config.data_dir import BARRIER, FENCE_FILE, MOVED, awaits_consul, fence_text
from registry.features.from_consul.file_backups import set_aside
from registry.features.from_consul.hand_back.directory import was_used
from registry.runtime.background import Unthrottled
from registry.runtime.private_files import (
    make_private_directory,
    open_private,
    remove_tree,
    replace_private_file,
    sync_directory,
)
from registry.state.backup.consul.exporter import Target
from registry.state.backup.consul.versions import Version
from registry.state.backup.dump import StateDump
from registry.state.freeze import Freeze

OUTDATED = "Consul may have taken writes that this server lacks; see `registry to-consul abort`"

_SNAPSHOT = "raft/snapshots/from-registry"

#: Consul keeps its term in its log database. We write no such database, so Consul's first leader
#: has term 1.
_TERM = 1


def write(
    data_dir: Path, dump: StateDump, servers: Sequence[Mapping[str, Any]], version: Version
) -> None:
    """Write the snapshot. Call `withdraw` first.

    `servers` are as in `/v1/operator/raft/configuration`.
    """
    # Imported here, because client agents never need it.
    from registry.features.from_consul.snapshot.export import write_state

    folder = data_dir / _SNAPSHOT
    for each in (folder.parent, folder):
        make_private_directory(each)
    with open(folder / "state.bin", "w+b", opener=open_private) as state:
        # Omit `serfHealth`, or Consul's first leader would remove the nodes that have not joined
        # yet.
        write_state(dump, state, Target(version, omits_serf_health=True), Unthrottled())
        state.flush()
        os.fsync(state.fileno())
        size = state.tell()
        state.seek(0)
        checksum = crc64(state)
    configuration = [
        {"Suffrage": 0 if each["Voter"] else 1, "ID": each["ID"], "Address": each["Address"]}
        for each in servers
    ]
    meta = {
        "Version": 1,
        "ID": folder.name,
        "Index": dump.index,
        "Term": _TERM,
        "Configuration": {"Servers": configuration},
        "ConfigurationIndex": 1,
        "Size": size,
        "CRC": checksum,
    }
    replace_private_file(folder / "meta.json", msgspec.json.encode(meta))
    for each in (folder, folder.parent, data_dir / "raft"):
        sync_directory(each)
    (data_dir / BARRIER).rmdir()
    sync_directory(data_dir / "raft")


def withdraw(data_dir: Path) -> None:
    """Keep Consul from starting, and remove the snapshot."""
    raft = data_dir / "raft"
    # After a move in place, Consul's former log is still here. Remove `peers.json` last, because it
    # keeps Consul from starting on that log.
    is_fenced = fence_text(data_dir).startswith(MOVED)
    if is_fenced:
        log = [path for path in raft.iterdir() if path.stem != "peers"]
    else:  # a failed start of Consul may have left a log
        log = [raft / "wal", *filter(Path.is_file, [data_dir / BARRIER])]
    set_aside(data_dir, log, shutil.move)  # move, not rename: `raft` may be on another volume
    for each in (raft, data_dir / BARRIER):
        make_private_directory(each)
    sync_directory(raft)
    if is_fenced:
        (data_dir / FENCE_FILE).unlink()
    remove_tree(data_dir / _SNAPSHOT, ignore_errors=False)


def is_outdated(data_dir: Path, freeze: Freeze) -> bool:
    """Whether Consul may have accepted writes since this server handed over.

    That is assumed if Consul has run on the snapshot that we wrote, or if the snapshot is gone.
    """
    if freeze.stage != "handed-over":
        return False
    is_here = any((data_dir / name).is_dir() for name in (BARRIER, _SNAPSHOT))
    return was_used(data_dir, freeze.modify_index) or (awaits_consul(data_dir) and not is_here)


def peers(data_dir: Path) -> list[dict[str, Any]]:
    """Return the servers with which Consul would start; none if it cannot start."""
    meta = data_dir / _SNAPSHOT / "meta.json"
    if (data_dir / BARRIER).exists() or not meta.exists():
        return []
    return list(msgspec.json.decode(meta.read_bytes())["Configuration"]["Servers"])


def crc64(file: IO[bytes]) -> bytes:
    """Return the CRC-64 (ECMA) of a file that is not empty, highest byte first.

    The standard library computes this CRC only as part of an xz stream, so compress the file and
    extract the CRC. A stream ends with the CRC, an index, and a 12-byte footer that gives the size
    of the index ("The .xz File Format").
    """
    compressor = lzma.LZMACompressor(check=lzma.CHECK_CRC64, preset=0)
    while chunk := file.read(1 << 20):
        compressor.compress(chunk)
    end = compressor.flush()
    index_bytes = 4 * (int.from_bytes(end[-8:-4], "little") + 1)
    return end[: -12 - index_bytes][-8:][::-1]
