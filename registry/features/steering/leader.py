"""The leader's task that ends drains when they expire."""

import logging
from typing import Final

from registry.features.steering.state import ExpireDrain
from registry.features.steering.storage import TOPIC, next_expiry
from registry.runtime.tasks import is_set_within
from registry.runtime.wall_clock import now_ms
from registry.server.host import ReplicatedState, try_write

logger = logging.getLogger("registry.steering")

_ACTION: Final = "end an expired drain"
_RETRY_S: Final = 5.0
#: The longest sleep before the next expiry is checked again, in case the wall clock has changed.
_WAIT_S_MAX: Final = 5.0


async def expire(state: ReplicatedState) -> None:
    """End each drain when it expires, until cancelled."""
    while True:
        with state.machine.topics.waiting((TOPIC,)) as changed:
            if (due := next_expiry(state.machine.reader)) is None:
                await changed.event.wait()
            elif (left_ms := due.at_ms - now_ms()) > 0:
                await is_set_within(changed.event, min(left_ms / 1000, _WAIT_S_MAX))
            elif not await try_write(state.propose(ExpireDrain()), logger, _ACTION):
                await is_set_within(changed.event, _RETRY_S)
