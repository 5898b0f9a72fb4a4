"""Cursors over long results, which another agent fetches part by part."""

import asyncio
import secrets
from collections import Counter, deque
from dataclasses import dataclass
from functools import partial
from typing import Final

from registry.errors import TimedOut
from registry.rpc.caller import RemoteClient
from registry.runtime.fairness.budget import Budget, Claim
from registry.runtime.fairness.call_budget import CALL_BYTES
from registry.runtime.fairness.flow_keys import current_caller
from registry.state.lists.pages import Pages

#: Approximate size of one part: small enough to encode, send and decode within a millisecond.
PART_BYTES: Final = 256 * 1024

#: Memory limit of all open cursors. `CURSORS_MIN` cursors are allowed whatever their size.
BYTES_MAX: Final = 256 << 20
CURSORS_MIN: Final = 16

#: If the next part is not requested within this time, the caller was probably cancelled, and the
#: rest is dropped.
IDLE_TIMEOUT_S: Final = 30.0


def new_handle() -> int:
    """Return a random id for a cursor or dump. It must be unguessable, because all callers that one
    server relays share a connection."""
    return 1 + secrets.randbits(62)


@dataclass(slots=True)
class _Cursor:
    pieces: deque[bytes]
    expiry: asyncio.TimerHandle
    memory: Claim
    content_id: int


class ResultCursors:
    """The open cursors, by caller and handle."""

    def __init__(self) -> None:
        self._cursors: dict[RemoteClient, dict[int, _Cursor]] = {}
        self._memory = Budget(BYTES_MAX, "long answers")
        #: How many cursors read each result. Blocking reads that one change has woken share a
        #: result, so its size is divided among their cursors.
        self._readers: Counter[int] = Counter()

    def open(self, caller: RemoteClient, pages: Pages) -> int:
        """Open a cursor and return its handle. This may evict another cursor to free memory."""
        if caller not in self._cursors:
            self._cursors[caller] = {}
            caller.on_end.append(lambda: self._forget(caller))
        handle = new_handle()
        pieces = pages.pieces
        content_id = hash(tuple(map(id, pieces)))  # different results may share some pages
        memory = Claim(self._memory, current_caller.get(), partial(self._drop, caller, handle))
        self._cursors[caller][handle] = _Cursor(
            pieces, self._expiry(caller, handle), memory, content_id
        )
        self._readers[content_id] += 1
        size = sum(map(len, pieces)) // self._readers[content_id]
        memory.resize(min(CALL_BYTES + size, BYTES_MAX // CURSORS_MIN))
        return handle

    def fetch(self, caller: RemoteClient, handle: int) -> list[bytes]:
        """The next pages, empty at the end. Raises `TimedOut` if the cursor was dropped."""
        cursor = self._cursors.get(caller, {}).get(handle)
        if cursor is None:
            raise TimedOut("the rest of a long answer was dropped: it was not fetched in time")
        cursor.expiry.cancel()
        part: list[bytes] = []
        size = 0
        while cursor.pieces and size < PART_BYTES:
            part.append(cursor.pieces.popleft())
            size += len(part[-1])
        if part:
            cursor.expiry = self._expiry(caller, handle)
        else:
            self._drop(caller, handle)
        return part

    def _expiry(self, caller: RemoteClient, handle: int) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(IDLE_TIMEOUT_S, self._drop, caller, handle)

    def _drop(self, caller: RemoteClient, handle: int) -> None:
        cursor = self._cursors[caller].pop(handle)
        cursor.expiry.cancel()
        cursor.memory.release()
        self._readers[cursor.content_id] -= 1
        if not self._readers[cursor.content_id]:
            del self._readers[cursor.content_id]

    def _forget(self, caller: RemoteClient) -> None:
        for handle in list(self._cursors[caller]):
            self._drop(caller, handle)
        del self._cursors[caller]
