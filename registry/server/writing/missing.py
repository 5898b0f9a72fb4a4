"""Refuses the writes that need a step of a feature which is off on this server."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any

from registry.errors import Rejected
from registry.server.consensus import Consensus
from registry.server.host import ReplicatedState
from registry.server.writing.steps import Proceed, Write, WriteStep
from registry.state.base import NeededStep, ReadOptions


@dataclass(frozen=True, slots=True)
class MissingSteps:
    consensus: Consensus
    state: ReplicatedState
    node_name: str

    def refusing(self, needed: Iterable[NeededStep], steps: Iterable[WriteStep]) -> list[WriteStep]:
        """Return a step that raises `Rejected` for each needed one that is not among `steps`."""
        names = {step.name for step in steps}
        return [
            WriteStep(f"missing {need.name}", need.commands, partial(self._refuse, need))
            for need in needed
            if need.name not in names
        ]

    async def _refuse(self, need: NeededStep, write: Write, proceed: Proceed) -> Any:
        if not self.consensus.try_lease_read():
            await self.state.admit(ReadOptions())  # a new leader first applies what others wrote
        if need.applies(write.command, self.state.machine.reader, write.permissions):
            raise Rejected(
                f"the feature that checks this write is off on the leader, {self.node_name}: "
                f"remove {need.feature} from plugins.disable there"
            )
        return await proceed(write)
