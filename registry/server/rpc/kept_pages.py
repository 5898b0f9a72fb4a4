"""Long answers that another agent fetches part by part."""

from __future__ import annotations

import asyncio
import secrets
from collections import deque
from dataclasses import dataclass
from typing import Final

from registry.errors import Overloaded, TimedOut
from registry.rpc.server import Caller
from registry.state.pages import Pages

#: Approximate size of one part: small enough to encode, send and decode within a millisecond.
PART_BYTES: Final = 256 * 1024

#: How many answers one caller may have open.
ANSWERS_MAX: Final = 64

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


class KeptPages:
    """The open answers, by caller and handle."""

    def __init__(self) -> None:
        self._kept: dict[Caller, dict[int, _Kept]] = {}

    def keep(self, caller: Caller, pages: Pages) -> int:
        """Keep an answer and return its handle. Raises `Overloaded` if too many are open."""
        if caller not in self._kept:
            self._kept[caller] = {}
            caller.on_end.append(lambda: self._forget(caller))
        if len(self._kept[caller]) >= ANSWERS_MAX:
            raise Overloaded("too many long answers are being read by one agent; retry later")
        handle = new_handle()
        self._kept[caller][handle] = _Kept(pages.pieces, self._expiry(caller, handle))
        return handle

    def take(self, caller: Caller, handle: int) -> list[bytes]:
        """The next pages, empty at the end. Raises `TimedOut` if the answer was dropped."""
        answers = self._kept.get(caller, {})
        kept = answers.get(handle)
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
            del answers[handle]
        return part

    def _expiry(self, caller: Caller, handle: int) -> asyncio.TimerHandle:
        drop = self._kept[caller].pop
        return asyncio.get_running_loop().call_later(KEPT_S, drop, handle, None)

    def _forget(self, caller: Caller) -> None:
        for kept in self._kept.pop(caller, {}).values():
            kept.expiry.cancel()
