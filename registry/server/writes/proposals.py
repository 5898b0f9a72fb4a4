"""The leader's last steps of a write: stamp the command, encode it, and submit it to consensus.

No token is checked here. Leader tasks use a `Proposer` directly. The writes of clients reach it
after all steps (`registry.server.writes.pipeline`).
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from functools import cache, partial
from typing import Any, Final

from registry.errors import ServersFrozen, TwoLeaders
from registry.runtime.fairness.call_budget import LARGE_BYTES, CallBudget
from registry.runtime.fairness.slots import Irrevocable
from registry.runtime.write_outcome import has_written
from registry.server.clocks import LeaderClock
from registry.server.cluster.split_brain import SplitBrainGuard
from registry.server.consensus import Consensus
from registry.server.writes.decision import Facts, Step, decide
from registry.server.writes.large_nodes import is_large, propose_in_groups
from registry.server.writes.levels import FeatureLevels
from registry.server.writes.steps import Proceed, Write
from registry.state.acl.rechecked import Rechecked
from registry.state.acl.tables import acl_index
from registry.state.base import (
    WOULD_SUCCEED,
    Command,
    Refused,
    Transaction,
)
from registry.state.catalog.commands import Deregister, Register
from registry.state.cluster import RaiseIndexes
from registry.state.data_loss import MarkComplete, MarkIncomplete
from registry.state.freeze import FROZEN, SetFreeze
from registry.state.level import needed_level
from registry.state.limits import (
    USUAL_ENTRY_BYTES,
    validate_node_work,
    validate_size_without_values,
)
from registry.state.machine import StateMachine, encode_command
from registry.state.txn import Txn, TxnOutcome
from registry.values.fields.levels import Need
from registry.values.telemetry.recorder import Recorder

#: Receives a stamped command at the moment it is submitted, and the future of its result.
Observer = Callable[[Any, asyncio.Future[Any]], None]

_NODE_COMMANDS: Final = (Register, Deregister)
_NODE_WEIGHT: Final = 4

#: After a recovery, catalog reads wait for these commands. They change no data of clients.
_FOR_READS: Final = (MarkIncomplete, MarkComplete, RaiseIndexes)


class Proposer:
    """Proposes the commands of one server."""

    def __init__(
        self,
        consensus: Consensus,
        machine: StateMachine,
        levels: FeatureLevels,
        clock: LeaderClock,
        recorder: Recorder,
        split_brain: SplitBrainGuard,
    ) -> None:
        self._split_brain = split_brain
        self._consensus = consensus
        self._machine = machine
        self._levels = levels
        self._clock = clock
        #: Clients may fill three quarters of the proposal queue. The rest is for the leader's own
        #: commands.
        self._budget = CallBudget(scale=3, is_patient=True)
        self._timer = cache(recorder.timer)
        self._observers: dict[type[Command], list[Observer]] = {}

    def subscribe(self, kinds: Iterable[type[Command]], observer: Observer) -> None:
        """Call `observer` for each submitted command of these types.

        The future that it receives completes even if the proposing task is cancelled.
        """
        for kind in kinds:
            self._observers.setdefault(kind, []).append(observer)

    async def propose[T](self, command: Command[T], checked: set[str] | None = None) -> T | Refused:
        """Propose once, as the leader; raises `NotLeader` on other servers.

        `checked` are the permissions that were verified for the command (see `Rechecked`).

        Raises `OutOfRange` for values that no field can hold, and `ServerTooOld` for a command that
        needs a higher level. In both cases nothing was proposed. Raises `ServersFrozen` and
        `TwoLeaders`.
        """
        began_s = time.perf_counter()
        need = needed_level(command)
        if not isinstance(command, _FOR_READS):
            await self._split_brain.wait_for_first_round()
        for step in decide(self._facts(command, need)):
            match step:
                case Step.REFUSE_AS_FROZEN:
                    raise ServersFrozen()
                case Step.REFUSE_AS_SPLIT:
                    raise TwoLeaders(self._split_brain.conflict)
                case Step.REACH_WRITING_LEVEL:
                    await self.reach_writing_level()
                case Step.CHECK_NEEDED_LEVEL:
                    await self.require_level(command, need)
                case Step.PROPOSE_PARTS:
                    await self._propose_parts(command, checked)
        result = await self._stamp_and_submit(command, checked)
        has_written.set(True)
        if command.timer:
            self._timer(command.timer).add((time.perf_counter() - began_s) * 1000)
        return result

    async def _stamp_and_submit[T](
        self, command: Command[T], checked: set[str] | None = None
    ) -> T | Refused:
        stamped = command.stamped(await self._clock.now_ms())
        data = self._encode(stamped, checked)
        weight = _weight(command)
        submit = partial(self._submit, stamped, data, weight)
        result = await self._budget.run(len(data), submit, kind=type(command), weight=weight)
        if result is FROZEN:
            raise ServersFrozen()
        return result

    def _facts(self, command: Command, need: Need) -> Facts:
        return Facts(
            is_frozen=self._machine.freeze.is_on and type(command) is not SetFreeze,
            has_split_brain=bool(self._split_brain.conflict)
            and not isinstance(command, _FOR_READS),
            may_lack_writing_level=not self._levels.has_writing_level,
            needs_level=need.level > 1,
            is_large=isinstance(command, _NODE_COMMANDS)
            and self._consensus.is_leader
            and is_large(command, self._machine.reader),
        )

    async def _propose_parts(self, command: Command, checked: set[str] | None) -> None:
        assert isinstance(command, _NODE_COMMANDS)
        # Raise the errors of size and range before any part is applied.
        self._encode(command.stamped(await self._clock.now_ms()), checked)
        await propose_in_groups(command, self._machine, self.propose)

    async def reach_writing_level(self) -> None:
        """Raise the level of an old cluster. Raises `NoLeader` while an old server runs."""
        if not self._machine.freeze.is_on:  # the command that ends a freeze must get through
            await self._levels.reach_writing_level(self._stamp_and_submit)

    async def require_level(self, command: Command, need: Need) -> None:
        """Raise `ServerTooOld` unless the cluster has the feature level that a command needs."""
        await self.reach_writing_level()
        await self._levels.require_level(command, need, self.propose)

    def finish(self, write: Write) -> Awaitable[Any]:
        """The end of a client's write: propose it, unless it is a dry run."""
        if write.is_dry_run:
            return self._dry_run(write.command)
        if not write.has_write_permission:
            return self._propose_if_it_changes(write)
        return self.propose(write.command, write.checked)

    async def _propose_if_it_changes(self, write: Write) -> object:
        """Answer a write that needed no permission, without the log if it changes nothing.

        Anybody can send such a write, for example to destroy a session that does not exist, and
        could fill the servers' disks with it. Only a secret lets it change something: a logout's
        own token, or the id of an unnamed prepared query or of its session.
        """
        if self._machine.freeze.is_on:
            raise ServersFrozen()
        result, would_change = await self._apply_to_copy(write.command)
        return await self.propose(write.command, write.checked) if would_change else result

    async def check_level(self, write: Write, proceed: Proceed) -> object:
        """The write step that raises `ServerTooOld` early, before any expensive preparation."""
        if (need := needed_level(write.command)).level > 1:
            await self.require_level(write.command, need)
        return await proceed(write)

    async def _dry_run[T](self, command: Command[T]) -> T | Refused:
        """Apply a write to a copy of the state. Returns its refusal, or `WOULD_SUCCEED`."""
        result, _ = await self._apply_to_copy(command)
        return result if _is_refusal(result) else WOULD_SUCCEED

    async def _apply_to_copy[T](self, command: Command[T]) -> tuple[T | Refused, bool]:
        """Return the result that a command would have now, and whether it would change a record."""
        await self.require_level(command, needed_level(command))
        command = command.stamped(await self._clock.now_ms())
        self._encode(command, None)  # only to raise the size and range errors of a real write
        tx = Transaction(self._machine.reader, self._machine.index + 1, command.now_ms)
        result = command.apply(tx)
        return result, not _is_refusal(result) and tx.changes_records()

    def _encode(self, command: Command, checked: set[str] | None) -> bytes:
        """Return the data of the entry. Raises `OutOfRange` and `TooLarge`."""
        entry = command
        # Have the permissions checked again at apply time, unless the state has no ACL data.
        if checked is not None and acl_index(self._machine.reader):
            entry = Rechecked.around(command, checked)
        data = encode_command(entry)
        if len(data) > USUAL_ENTRY_BYTES:
            validate_size_without_values(command, len(data))
            self._consensus.validate_size(len(data))
        validate_node_work(command, self._machine.reader)
        return data

    def _submit[T](self, command: Command[T], data: bytes, weight: int) -> Awaitable[T | Refused]:
        if weight > _NODE_WEIGHT:  # its nodes may have grown while it waited for the budget
            validate_node_work(command, self._machine.reader)
        applied = self._consensus.submit(data)
        observers = self._observers.get(type(command), ())
        for observe in observers:
            observe(command, applied)
        is_costly = weight > 1 or len(data) > LARGE_BYTES
        return Irrevocable(applied) if observers or is_costly else applied


def _is_refusal(result: object) -> bool:
    return isinstance(result, Refused) or (isinstance(result, TxnOutcome) and bool(result.errors))


def _weight(command: Command) -> int:
    """Return a command's cost in the budget. Expensive commands count more, because once they are
    in the log, all later commands must wait for them.
    """
    if isinstance(command, Txn):
        return 2 * len(command.operations) or 1
    if isinstance(command, Register):
        return max(_NODE_WEIGHT, 2 * sum(not each.service_id for each in command.checks))
    return _NODE_WEIGHT if isinstance(command, Deregister) else 1
