"""The leader's task that does the pending work on versions, and trims them when they are due."""

from __future__ import annotations

import logging
from typing import Final

from registry.errors import NotLeader, RegistryError, StorageError
from registry.features.kv.versions.recording import WORK_TOPIC, TidyVersions, next_work_ms
from registry.runtime.tasks import is_set_within
from registry.runtime.wall_clock import now_ms
from registry.server.host import ReplicatedState
from registry.state.base import Refused
from registry.state.level import LEVEL_TOPIC

logger = logging.getLogger("registry.kv")

_RETRY_S: Final = 5.0
#: Versions that expire within this time are dropped by one command.
_GATHER_S: Final = 1.0


async def tidy(state: ReplicatedState) -> None:
    """Run until cancelled. Sleeps while no work is due."""
    while True:
        with state.machine.topics.waiting((WORK_TOPIC, LEVEL_TOPIC)) as changed:
            due_ms = next_work_ms(state.machine.reader)
            if due_ms is None:
                await changed.event.wait()
            elif due_ms > now_ms():
                await is_set_within(changed.event, (due_ms - now_ms()) / 1000 + _GATHER_S)
            elif not await _tidy_once(state):
                await is_set_within(changed.event, _RETRY_S)


async def _tidy_once(state: ReplicatedState) -> bool:
    try:
        return not isinstance(await state.propose(TidyVersions()), Refused)
    except (NotLeader, StorageError):
        raise
    except RegistryError as error:
        logger.warning("could not tidy the versions of keys: error=%s", error)
        return False
