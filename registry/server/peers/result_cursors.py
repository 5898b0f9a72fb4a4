"""Long answers that another agent fetches part by part."""

from __future__ import annotations

import asyncio
import secrets
from collections import Counter, deque
from dataclasses import dataclass
from functools import partial
from typing import Final

from registry.errors import TimedOut
from registry.rpc.server import Caller
from registry.runtime.shares import CALL_BYTES, Budget, Claim, current_caller
from registry.state.pages import Pages

#: Approximate size of one part: small enough to encode, send and decode within a millisecond.
PART_BYTES: Final = 256 * 1024

#: Limit for the open answers of all callers. `ANSWERS_MIN` answers of any size fit.
KEPT_BYTES_MAX: Final = 256 << 20
ANSWERS_MIN: Final = 16

#: If the next part is not requested within this time, the caller was probably cancelled, and the
#: rest is dropped.
KEPT_S: Final = 30.0


def new_handle() -> int:
    """A handle that cannot be guessed: all callers behind a relay share one connection."""
    return 1 + secrets.randbits(62)


@dataclass(slots=True)
class _Kept:
    pieces: deque[bytes]
    expiry: asyncio.TimerHandle
    memory: Claim
    content_id: int


class ResultCursors:
    """The open answers, by caller and handle."""

    def __init__(self) -> None:
        self._kept: dict[Caller, dict[int, _Kept]] = {}
        self._memory = Budget(KEPT_BYTES_MAX, "long answers")
        #: The readers of each content. All agents that one change has woken share their pieces.
        self._readers: Counter[int] = Counter()

    def keep(self, caller: Caller, pages: Pages) -> int:
        """Keep an answer and return its handle. It may displace another one."""
        if caller not in self._kept:
            self._kept[caller] = {}
            caller.on_end.append(lambda: self._forget(caller))
        handle, pieces = new_handle(), pages.pieces
        content_id = id(pieces[0]) if pieces else 0
        memory = Claim(self._memory, current_caller.get(), partial(self._drop, caller, handle))
        self._kept[caller][handle] = _Kept(pieces, self._expiry(caller, handle), memory, content_id)
        self._readers[content_id] += 1
        size = sum(map(len, pieces)) // self._readers[content_id]
        memory.resize(min(CALL_BYTES + size, KEPT_BYTES_MAX // ANSWERS_MIN))
        return handle

    def take(self, caller: Caller, handle: int) -> list[bytes]:
        """The next pages, empty at the end. Raises `TimedOut` if the answer was dropped."""
        kept = self._kept.get(caller, {}).get(handle)
        if kept is None:
            raise TimedOut("the rest of a long answer was dropped: it was not fetched in time")
        kept.expiry.cancel()
        part: list[bytes] = []
        size = 0
        while kept.pieces and size < PART_BYTES:
            part.append(kept.pieces.popleft())
            size += len(part[-1])
        if part:
            kept.expiry = self._expiry(caller, handle)
        else:
            self._drop(caller, handle)
        return part

    def _expiry(self, caller: Caller, handle: int) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(KEPT_S, self._drop, caller, handle)

    def _drop(self, caller: Caller, handle: int) -> None:
        kept = self._kept[caller].pop(handle)
        kept.expiry.cancel()
        kept.memory.release()
        self._readers[kept.content_id] -= 1
        if not self._readers[kept.content_id]:
            del self._readers[kept.content_id]

    def _forget(self, caller: Caller) -> None:
        for handle in list(self._kept[caller]):
            self._drop(caller, handle)
        del self._kept[caller]
