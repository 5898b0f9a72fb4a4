"""Rules that `--without` removes from the code, to show that the simulation notices it."""

from registry.raft.logged.calls import EngineCalls
from registry.raft.logged.holder import ClaimHolder
from registry.raft.membership import next_configuration
from registry.raft.shell.group_commit import GroupCommit
from registry.raft.shell.leader_snapshots import LeaderSnapshots
from registry.server.expiry import SessionTimers
from registry.server.reading.reads import Reads, is_fresh_enough
from registry.state import sessions
from registry.state.machine import StateMachine
from registry.testing.memory_engine import LogInMemory
from support.safety_rules import RULES, Rule

_APPEND_RULE = "(epoch, first) != (self.epoch, self.end + 1)"

MUTATIONS = RULES | {
    "fencing": Rule(
        "the engine takes appends of an old epoch",
        [(LogInMemory.append, _APPEND_RULE, "first != self.end + 1")],
    ),
    "lock-delay": Rule(
        "a lock is free as soon as its session ends",
        [(sessions.end_session, "delay_ms > 0", "False")],
    ),
    "first-contact": Rule(
        "a server that never heard a leader answers stale reads",
        [(is_fresh_enough, "NEVER_MS - 1", "NEVER_MS")],
    ),
    "session-ttl": Rule(
        "a session ends before its TTL",
        [
            (SessionTimers.end_after, "+ seconds", "+ seconds / 4"),
            (sessions._was_renewed, "raw is not None", "False"),
        ],
    ),
    "expiry-groups": Rule(
        "sessions that are due together end one by one",
        [(SessionTimers._take_due, ">= GROUP_MAX", ">= 1")],
    ),
    "wait-first": Rule(
        "a blocking read yields after it has read, and registers only then",
        [
            (
                Reads.read,
                "has_slept = True",
                "has_slept = True; await asyncio.sleep(0.002); waiter.event.clear()",
            )
        ],
    ),
    "position": Rule(
        "the engine takes an append twice",
        [(LogInMemory.append, _APPEND_RULE, "epoch != self.epoch")],
    ),
    "seal-snapshot": Rule(
        "a pre-candidate sends no snapshot to a voter that missed the seal",
        [
            (
                LeaderSnapshots.send_to,
                "in peers:",
                "in peers if self._core.role is RaftRole.LEADER else ():",
            )
        ],
    ),
    "single-removal": Rule(
        "one change removes two voters",
        [(next_configuration, "others if changed", "(others[1:] or others) if changed")],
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
