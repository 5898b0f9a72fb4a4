"""A backend that commits immediately: the state machine without Raft, for tests."""

import asyncio
import itertools
import time
from collections.abc import Callable
from typing import Any

from registry.calls.base import Call
from registry.calls.cluster import (
    AutopilotCall,
    AutopilotReport,
    FactsCall,
    ReadyCall,
    RemoveCall,
    ReplicationHistoryCall,
    RestoreSpaceCall,
    ServerFacts,
    TransferCall,
)
from registry.calls.dumps import DumpCall
from registry.calls.self_checks import Findings
from registry.calls.upgrades import UpgradePlan, UpgradePlanCall
from registry.errors import Rejected, UnknownMethod
from registry.raft.messages import Entry, EntryKind
from registry.raft.ready import RaftRole, RoleChange
from registry.server.digests.calls import CompareCall, ComparisonReport, ReportCall
from registry.server.digests.results import Comparison
from registry.server.reads.read_runner import Reads
from registry.server.skipped_entries import log_failure
from registry.state.backup.dump import StateDump
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused
from registry.state.machine import StateMachine, encode_command
from registry.storage.memory import MemoryStore
from registry.values.telemetry.publisher import Publisher


class AlwaysLeader:
    """Implements `registry.server.consensus.Consensus` for one server without a log."""

    leader_id = "s1"
    cluster_id = "c1"
    is_leader = True
    name_of: Callable[[str], str] = str
    outage = ""
    is_refusing = False

    def __init__(self, machine: StateMachine) -> None:
        self.role_changes = Publisher[RoleChange]()
        self.can_detect_failures = asyncio.Event()
        self.can_detect_failures.set()
        self._machine = machine
        self._indexes = itertools.count(machine.applied_index + 1)

    async def run(self) -> None:
        self.role_changes.publish(RoleChange(RaftRole.LEADER, 1, self.leader_id, "alone"))
        await asyncio.Future()

    def submit(self, data: bytes) -> asyncio.Future[Any]:
        entry = Entry(next(self._indexes), 1, EntryKind.COMMAND, data)
        result: asyncio.Future[Any] = asyncio.Future()
        result.set_result(self._machine.apply([entry])[0])
        return result

    def validate_size(self, size: int) -> None: ...

    async def barrier(self) -> None: ...

    def try_lease_read(self) -> bool:
        return True

    async def read_barrier(self, consistent: bool) -> None: ...

    def last_contact_ms(self) -> int:
        return 0


class InstantBackend:
    """Implements `registry.agent.protocols.Backend` on one state machine.

    Each write takes the next index. There is no access control, so tokens are ignored.
    """

    def __init__(self, machine: StateMachine | None = None) -> None:
        self.machine = machine or StateMachine(MemoryStore(), report=log_failure)
        self._consensus = AlwaysLeader(self.machine)
        self._reads = Reads(
            self.machine,
            self._consensus,
            hold_timeout_s=1.0,
            access=None,
            acl_mode_check=None,
            has_own_checks=None,
        )
        #: The function that answers each type of call. Tests may replace them.
        self.answers: dict[type[Call[Any]], Callable[[Any], Any]] = {
            FactsCall: lambda call: ServerFacts("127.0.0.1:8300", ["127.0.0.1:8300"], 1, []),
            AutopilotCall: lambda call: AutopilotReport(False, 0, ()),
            ReadyCall: lambda call: "",
            ReplicationHistoryCall: lambda call: [],
            RestoreSpaceCall: lambda call: [],
            ReportCall: lambda call: ComparisonReport(Comparison(), []),
            CompareCall: lambda call: ComparisonReport(Comparison(), []),
            UpgradePlanCall: lambda call: UpgradePlan(1, 1, Findings([])),
            RemoveCall: _remove_server,
            TransferCall: _transfer_leader,
            DumpCall: self._dump,
        }

    async def write[T](self, command: Command[T], token: str = "") -> T | Refused:
        stamped = command.stamped(int(time.time() * 1000))
        result: T | Refused = await self._consensus.submit(encode_command(stamped))
        return result

    async def read[T](
        self, query: Query[T], options: ReadOptions, token: str = ""
    ) -> ReadResult[T]:
        return await self._reads.read(query, options)

    async def ask[T](self, call: Call[T], token: str = "") -> T:
        if type(call) not in self.answers:  # like a server without the feature
            raise UnknownMethod(f"unknown RPC method {call.method!r}")
        answer: T = self.answers[type(call)](call)
        return answer

    def statistics(self) -> dict[str, dict[str, str]]:
        return {}

    def _dump(self, call: DumpCall) -> StateDump:
        snapshot = self.machine.snapshot()
        return StateDump(self.machine.index, 1, self.machine.backup(snapshot), snapshot.close)


def _remove_server(call: RemoveCall) -> None:
    raise Rejected(f"{call.server_id} is the last voter; promote another server first")


def _transfer_leader(call: TransferCall) -> None:
    raise Rejected("there is no other voter")
