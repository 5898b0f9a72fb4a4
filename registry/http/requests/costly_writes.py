"""Limits how many expensive writes run at once. The others wait, and can still be refused.

Ordinary admission does not catch these writes, because their first step is cheap. Their cost comes
later, in the log, on the disk or in the sync with the catalog, when it is too late to refuse them.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from registry.agent.local.change_queue import GROUP_MAX
from registry.http.api import ApiRequest
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.fairness.slots import Slots
from registry.values.definitions import CheckDefinition

#: Up to this size, a write costs as many slots as its body has bytes. Beyond it the cost grows
#: slowly, because one long value is much cheaper than many operations of the same total size.
_FIRST_BYTES: Final = 4 << 10

#: If a client disconnects, the sync of its change to the catalog may continue for this long.
_LATE_SYNC_S: Final = 2.0


class _LongWrites(Slots):
    def __init__(self) -> None:
        super().__init__(64 * _FIRST_BYTES)


class _RemoteWrites(_LongWrites):
    """Separate slots for writes to other datacenters, so that hanging ones block no local write."""


class _LocalChanges(Slots):
    def __init__(self) -> None:
        super().__init__(GROUP_MAX)
        self.share = GROUP_MAX  # one caller may use all slots: most agents have a single caller


async def write_long[T](request: ApiRequest, body: bytes, work: Callable[[], Awaitable[T]]) -> T:
    """Queue and run `work`, a write with a large `body`.

    If it raises `WaitedTooLong`, the write was not started.
    """
    size = min(len(body), _FIRST_BYTES * min(1 + (len(body) >> 16), 6))
    slots = _LongWrites if request.caller.is_home else _RemoteWrites
    return await _with_slots(request, slots, size, work)


async def change_local(
    request: ApiRequest, change: Callable[[], Awaitable[object]], *checks: CheckDefinition
) -> None:
    """Queue and run a `change` to the agent's services or checks, then sync it to the catalog.

    If it raises `WaitedTooLong`, nothing was changed.
    """
    agent = request.agent

    async def work() -> bool:
        await change()
        if agent.sync.is_in_outage():
            return False  # free the slot first, so that the next change need not wait for servers
        try:
            await agent.sync.flush(*checks)
        except asyncio.CancelledError:
            with suppress(TimeoutError):
                await asyncio.wait_for(agent.sync.flush(), _LATE_SYNC_S)
                if not agent.sync.is_in_outage():
                    agent.part(_LocalChanges).queue.shed()
            raise
        return True

    if not await _with_slots(request, _LocalChanges, 1, work):
        await agent.sync.flush(*checks)


def _with_slots[T](
    request: ApiRequest, slots: type[Slots], size: int, work: Callable[[], Awaitable[T]]
) -> Awaitable[T]:
    kind = request.pattern, request.token
    return request.agent.part(slots).run(current_caller.get(), kind, size, work)
