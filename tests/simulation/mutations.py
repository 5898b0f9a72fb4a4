"""Rules that `--without` removes from the code, to show that the simulation notices it."""

from registry.raft.logged.calls import EngineCalls
from registry.raft.logged.holder import ClaimHolder
from registry.raft.shell.group_commit import GroupCommit
from registry.state.machine import StateMachine
from registry.testing.memory_engine import LogInMemory
from support.safety_rules import RULES, Rule

_APPEND_RULE = "(epoch, first) != (self.epoch, self.end + 1)"

MUTATIONS = RULES | {
    "fencing": Rule(
        "the engine takes appends of an old epoch",
        [(LogInMemory.append, _APPEND_RULE, "first != self.end + 1")],
    ),
    "position": Rule(
        "the engine takes an append twice",
        [(LogInMemory.append, _APPEND_RULE, "epoch != self.epoch")],
    ),
    "lease-end": Rule(
        "a leader answers reads after its claim has expired",
        [(ClaimHolder.lease_index, "self._replica.now >= self._lease_until", "False")],
    ),
    "read-confirmation": Rule(
        "a consistent read does not ask the engine",
        [(EngineCalls._exchange, "not await self._read()", "True")],
    ),
    "sync": Rule(
        "group commit does not reach the disk",
        [(GroupCommit._sync, "self._parts.store.sync()", "pass")],
    ),
    "leader-time": Rule(
        "each server applies commands with its own wall clock",
        [(StateMachine._apply_command, "command.now_ms", "int(__import__('time').time() * 1000)")],
    ),
}
