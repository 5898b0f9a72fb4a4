"""Keeps writes frozen while Consul can start in the leader's data directory, or has run there."""

import asyncio
from pathlib import Path

from registry.config.data_dir import awaits_consul
from registry.server.writes.steps import Proceed, Write, WriteStep
from registry.state.base import Refused
from registry.state.freeze import SetFreeze, freeze_of
from registry.state.machine import StateMachine

_WRITTEN = Refused("Consul's files are written; use `registry to-consul abort`", "conflict")


def thaw_guard(data_dir: Path, machine: StateMachine) -> WriteStep:
    async def refuse_if_written(write: Write, proceed: Proceed) -> object:
        # Imported here, because most servers never need it.
        from registry.features.from_consul.hand_back import raft

        assert isinstance(write.command, SetFreeze)
        if await asyncio.to_thread(raft.is_outdated, data_dir, freeze_of(machine.reader)):
            return Refused(raft.OUTDATED, "conflict")
        if write.command.stage == "none" and await asyncio.to_thread(awaits_consul, data_dir):
            return _WRITTEN
        return await proceed(write)

    return WriteStep("consul-files", (SetFreeze,), refuse_if_written)
