"""Finds the servers whose disk is too full for a restore, before the restore writes anything.

A full disk stops a server, and a restore fills the disks of all servers at once. But a restore is
also the way out of a disaster, so only a server that reports too little space can prevent it.
"""

import asyncio
import math
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from registry.calls.base import CallHandlers
from registry.calls.cluster import OwnSpaceCall, RestoreSpaceCall
from registry.server.consensus import ClusterConsensus
from registry.server.peers.peers import Peers

_MIB: Final = 1 << 20

#: How long a silent server delays a restore.
ANSWER_S: Final = 3.0

#: RocksDB merges a small store as a whole, and a larger store in parts of about this size.
_MERGE_BYTES: Final = 320 * _MIB
#: The log is trimmed when it reaches this size (`RaftSettings`).
_LOG_BYTES_MAX: Final = 96 * _MIB
#: While a memtable is written out, its content is on the disk twice.
_MEMTABLE_BYTES: Final = 16 * _MIB


def needed_bytes(state_bytes: int, store_bytes: int) -> int:
    """Estimate the free space that restoring a dump of `state_bytes` takes at its peak.

    The dump is stored three times: in the log, as chunks, and as the new state. Meanwhile RocksDB
    merges the first two copies with its old files, and deletes the input only afterwards. It may
    also rewrite the new state in one merge, however large that is.
    """
    merged_bytes = min(store_bytes + 2 * state_bytes, max(_MERGE_BYTES, state_bytes))
    log_bytes = min(state_bytes, _LOG_BYTES_MAX)
    return log_bytes + 2 * state_bytes + merged_bytes + min(state_bytes, _MEMTABLE_BYTES)


def _space_error(directory: Path, state_bytes: int) -> str:
    store_bytes = 0
    for path in directory.iterdir():
        if path.suffix in (".sst", ".log"):
            with suppress(FileNotFoundError):  # a merge has just ended
                store_bytes += path.stat().st_size
    needed = needed_bytes(state_bytes, store_bytes)
    free = shutil.disk_usage(directory).free
    if free >= needed:
        return ""
    lacking_mib = math.ceil((needed - free) / _MIB)
    return f"needs {lacking_mib} MiB more than the {free // _MIB} MiB that are free in {directory}"


class RestoreSpace(msgspec.Struct, frozen=True, kw_only=True):
    """Answers whether this server and the others have the disk space for a restore."""

    consensus: ClusterConsensus
    peers: Peers
    token: str
    store_directory: Path | None

    def handlers(self) -> CallHandlers:
        return {RestoreSpaceCall: self._errors, OwnSpaceCall: self._own_error}

    async def _errors(self, call: RestoreSpaceCall) -> list[str]:
        answers = await self.peers.ask_each(
            [each.id for each in self.consensus.configuration.servers],
            OwnSpaceCall(call.state_bytes),
            limit_s=ANSWER_S,
            token=self.token,
            here=self._own_error,
        )
        return sorted(
            f"{self.consensus.name_of(server_id)} {answer}"
            for server_id, answer in answers.items()
            if isinstance(answer, str) and answer
        )

    async def _own_error(self, call: OwnSpaceCall) -> str:
        if self.store_directory is not None:
            with suppress(OSError):  # an engine may keep its data elsewhere
                return await asyncio.to_thread(_space_error, self.store_directory, call.state_bytes)
        return ""
