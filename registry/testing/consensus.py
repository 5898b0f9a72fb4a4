"""A backend that commits immediately: the state machine without Raft, for tests."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from typing import Any, TypeVar

from registry.errors import Rejected
from registry.raft.messages import Entry, EntryKind
from registry.server.autopilot import AutopilotReport
from registry.server.reading.reads import Reads
from registry.server.rpc.calls import (
    AutopilotCall,
    Call,
    DumpCall,
    FactsCall,
    RemoveCall,
    ServerFacts,
    TransferCall,
)
from registry.state.backup.dump import StateDump
from registry.state.base import Command, Query, ReadOptions, ReadResult
from registry.state.machine import StateMachine, encode_command
from registry.storage.memory import MemoryStore

T = TypeVar("T")


class AlwaysLeader:
    """Implements `registry.server.reading.reads.ReadGate`: every read is allowed immediately."""

    leader_id = "s1"
    cluster_id = "c1"

    def try_lease_read(self) -> bool:
        return True

    async def read_barrier(self, consistent: bool) -> None: ...

    def last_contact_ms(self) -> int:
        return 0


class InstantBackend:
    """Implements `registry.agent.facade.Backend` on one state machine.

    Each write takes the next index.
    """

    def __init__(self, machine: StateMachine | None = None) -> None:
        self.machine = machine or StateMachine(MemoryStore())
        self._reads = Reads(self.machine, AlwaysLeader(), hold_timeout_s=1.0)
        self._indexes = itertools.count(self.machine.applied_index + 1)
        #: The function that answers each type of call. Tests may replace them.
        self.answers: dict[type[Call[Any]], Callable[[Any], Any]] = {
            FactsCall: lambda call: ServerFacts("127.0.0.1:8300", ["127.0.0.1:8300"], 1, []),
            AutopilotCall: lambda call: AutopilotReport(False, 0, ()),
            RemoveCall: _remove_server,
            TransferCall: _transfer_leader,
            DumpCall: self._dump,
        }

    def acting_as(self, token: str) -> InstantBackend:
        """Return this backend: it has no access control."""
        return self

    async def write(self, command: Command) -> Any:
        stamped = command.stamped(int(time.time() * 1000))
        entry = Entry(next(self._indexes), 1, EntryKind.COMMAND, encode_command(stamped))
        return self.machine.apply([entry])[0]

    async def read(self, query: Query, options: ReadOptions) -> ReadResult:
        return await self._reads.read(query, options)

    async def ask(self, call: Call[T]) -> T:
        answer: T = self.answers[type(call)](call)
        return answer

    def statistics(self) -> dict[str, dict[str, str]]:
        return {}

    def _dump(self, call: DumpCall) -> StateDump:
        snapshot = self.machine.snapshot()
        return StateDump(self.machine.index, 1, self.machine.dump(snapshot), snapshot.close)


def _remove_server(call: RemoveCall) -> None:
    raise Rejected(f"{call.server_id} is the last voter; promote another server first")


def _transfer_leader(call: TransferCall) -> None:
    raise Rejected("there is no other voter")
