"""Stores where each term begins and ends, so that logs can be compared even after trimming.

The list is in the engine's item `terms`, and may be incomplete. So it can prove that a server's log
has diverged, but not that the log matches.
"""

import asyncio
from bisect import bisect_left
from contextlib import suppress

from registry.errors import EngineUnavailable
from registry.raft.log import RaftLog
from registry.raft.messages import LogPosition
from registry.raft.shell.engine.connection import LogConnection

_KEY = "terms"

#: The most term boundaries (first or last entries) to store. Each leadership adds two or three.
_POSITIONS_MAX = 512


async def store_terms(engine: LogConnection, log: RaftLog, epoch: int, pause_s: float) -> None:
    """Store in the engine where our log's terms begin and end. Retries every `pause_s`."""
    own = _boundaries(log)
    while True:
        with suppress(EngineUnavailable):  # the lease renewals report an outage
            stored, _ = await engine.get_json(_KEY, list[LogPosition])
            earlier = [each for each in stored or () if each.index < own[0].index and each < own[0]]
            await engine.put_json(_KEY, [*earlier, *own][-_POSITIONS_MAX:], epoch=epoch)
            return
        await asyncio.sleep(pause_s)


def _boundaries(log: RaftLog) -> list[LogPosition]:
    """The first and the last entry of each of the latest terms, in order."""
    found = set[LogPosition]()
    low = log.first_index - 1
    last = log.last_index
    while last >= low and len(found) < _POSITIONS_MAX:
        term = log.term(last) or 0
        first = bisect_left(range(last), term, low, key=lambda index: log.term(index) or 0)
        found |= {LogPosition(term, first), LogPosition(term, last)}
        last = first - 1
    return sorted(found)


async def has_other_terms(engine: LogConnection, log: RaftLog) -> bool:
    """Whether the stored terms contradict the local log. Raises `EngineUnavailable`."""
    stored, _ = await engine.get_json(_KEY, list[LogPosition])
    return any(_contradicts(each, log) for each in stored or ())


def _contradicts(entry: LogPosition, log: RaftLog) -> bool:
    nearest = min(max(entry.index, log.first_index - 1), log.last_index)
    term = log.term(nearest) or 0
    if nearest == entry.index:
        return entry.term != term
    return entry.term < term if entry.index > nearest else entry.term > term  # terms never fall
