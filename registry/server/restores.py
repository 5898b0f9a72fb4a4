"""An operator's restore of the whole state: sending the snapshot, and the leader's part.

`registry.state.backup.restore` describes all steps. The leader reads every row of the staged state
before it proposes the switch, so that no server gets a state that it cannot use. It also drops the
chunks of an abandoned restore.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from typing import IO, Final

import msgspec

from registry.runtime.background import in_background
from registry.runtime.tasks import is_set_within
from registry.state.backup.dump import BadDump
from registry.state.backup.restore import (
    CHUNK_BYTES,
    CONFLICT,
    TOPIC,
    DropRestore,
    StageChunk,
    SwitchState,
    chained,
    restore_progress,
)
from registry.state.backup.rows import BadRow, RowReader
from registry.state.base import Command, Refused, WriteCommand
from registry.state.level import RaiseLevel
from registry.state.machine import SCHEMA, StateMachine
from registry.state.topics import ALL
from registry.values.fields.levels import Need

logger = logging.getLogger("registry.server.restores")


async def replace_state(write: WriteCommand, dump: IO[bytes]) -> Refused | None:
    """Replace the replicated state by a dump, through the `write` of any agent or server.

    Only one chunk is in progress at a time, so that a restore never fills the queues of the log.
    """
    digest = b""
    number = 0
    while data := await asyncio.to_thread(dump.read, CHUNK_BYTES):
        refused = await write(StageChunk(number=number, data=data))
        if refused is not None:
            return refused
        digest = chained(digest, data)
        number += 1
    return await write(SwitchState(digest=digest))


#: A restore is dropped if its next chunk does not arrive within this time.
ABANDONED_S: Final = 600.0

#: Commands can follow a restore before the leader has raised the level again. Levels 5 and 6 lack
#: the rules by which they are then applied.
_OLD_RULES = Need(7, "a snapshot from before version 0.12")


async def prepare_restore(
    machine: StateMachine,
    command: SwitchState,
    require_level: Callable[[Command, Need], Awaitable[None]],
) -> SwitchState | Refused:
    """Validate all rows of an uploaded snapshot, which takes seconds for a large state.

    Returns the command that switches to the snapshot, or a refusal.

    `require_level` raises `ServerTooOld` unless the cluster has the given feature level.
    """
    rows = RowReader(SCHEMA.modules)
    read_all = machine.restores.preparation(command.digest, rows)
    if read_all is None:
        return CONFLICT
    began = time.monotonic()
    try:
        await in_background(read_all, is_urgent=True)
    except (BadRow, BadDump) as error:
        return Refused(f"the snapshot cannot be restored: {error}", "bad-request")
    if rows.has_old_level:
        # As for a rise of the level, the servers' versions count, so the upgrade may be open.
        await require_level(RaiseLevel(to=_OLD_RULES.level), _OLD_RULES)
    await require_level(command, rows.need)
    logger.info("prepared a restore: seconds=%.1f", time.monotonic() - began)
    return msgspec.structs.replace(command, highest_index=rows.highest_index)


async def drop_abandoned(machine: StateMachine, propose: WriteCommand) -> None:
    """Drop abandoned restores, until cancelled."""
    while True:
        with machine.topics.waiting((TOPIC, ALL)) as changed:
            progress = restore_progress(machine.reader)
            if progress is None:
                await changed.event.wait()
            elif not await is_set_within(changed.event, ABANDONED_S):
                await propose(DropRestore(digest=progress.digest))
                logger.warning("dropped a restore that was not finished")
