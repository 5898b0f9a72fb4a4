"""The rules of log engines and of migrations."""

from mutations.rule import Rule, Seed
from registry.raft.external_log import relay
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.external_log.holder import LeaseHolder
from registry.raft.shell.engine.calls import EngineCalls
from registry.raft.shell.engine.history.comparison import Comparison
from registry.raft.shell.engine.history.engine_generation import EngineGenerations
from registry.raft.shell.engine.history.recovery import History
from registry.raft.shell.engine.liveness.contacts import standing
from registry.raft.shell.engine.ownership.bindings import mismatch
from registry.raft.shell.engine.ownership.bootstrap import EngineBootstrap
from registry.raft.shell.engine.snapshots.compaction import EngineCompaction
from registry.raft.shell.leader_snapshots import LeaderSnapshots
from registry.raft.shell.reports import EngineHealth
from registry.testing.memory_engine import LogInMemory

_APPEND_RULE = "(epoch, first) != (self.epoch, self.end + 1)"

ENGINE_RULES = {
    "fencing": Rule(
        "the engine takes appends of an old epoch",
        [(LogInMemory.append, _APPEND_RULE, "first != self.end + 1")],
        Seed(4, "--seconds 10 --servers 3 --engine etcd --faults expired_lease"),
    ),
    "position": Rule(
        "the engine takes an append twice",
        [(LogInMemory.append, _APPEND_RULE, "epoch != self.epoch")],
        Seed(0, "--seconds 20 --servers 3 --engine etcd"),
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
        Seed(0, "--seconds 1 --faults missed_seal"),
    ),
    "trim-below-snapshot": Rule(
        "the leader trims entries that no snapshot in the engine covers",
        [
            (
                EngineCompaction._tidy,
                "index = min(stored.meta.index, tail, max(",
                "index = min(tail, max(",
            )
        ],
        Seed(0, "--seconds 10 --servers 3 --engine etcd"),
    ),
    "late-manifest": Rule(
        "the leader deletes the chunks of a manifest that may still arrive",
        [(EngineCompaction._publish, "suppress(EngineUnavailable)", "suppress()")],
        "server/test_engine_snapshots.py::test_a_manifest_that_arrives_late_finds_its_chunks",
    ),
    "cut-off": Rule(
        "a leader that reaches only the engine stays, and marks the other agents as failed",
        [(standing, "if reaches_majority(own, voters):", "if True:")],
        Seed(0, "--seconds 1 --servers 3 --faults firewalled_leader"),
    ),
    "left-behind": Rule(
        "a follower without the engine serves its old state without end",
        [(EngineHealth.exchange_with, "bool(self.error) and", "False and")],
        Seed(0, "--seconds 1 --faults follower_without_engine"),
    ),
    "relay": Rule(
        "a follower without the engine gets no entries from the leader",
        [(ExternalLogCore._report, "self.wants_relay and self.takes_entries", "False")],
        "server/test_engine_followers.py::test_a_follower_without_the_engine_is_current_but_unhealthy",
    ),
    "copied-database": Rule(
        "a follower waits for good on a copy of the database, and later leads there",
        [(EngineCalls._read, "not found and announced > index", "False")],
        "server/test_engine_history.py::test_servers_that_move_to_a_copy_one_by_one_lose_no_write",
    ),
    "relay-history": Rule(
        "a follower takes the leader's entries of another history",
        [(relay.continues, " and not contradicts(log, request.entries)", "")],
        "raft/test_external_log.py::test_relayed_entries_of_another_history_are_dropped",
    ),
    "lost-tail": Rule(
        "a new leader does not ask the other servers where their logs end",
        [
            (
                History.validate_candidate,
                "if self.inquiry.ahead or self._is_in_grace:",
                "if False:",
            ),
            (History.may_lead, "generation = self.generations.highest", "return True"),
        ],
        Seed(3, "--seconds 1 --servers 3 --faults lost_tail"),
    ),
    "former-primary": Rule(
        "a server uses a primary of an earlier generation",
        [(EngineGenerations.validate, "if found < self.highest:", "if False:")],
        Seed(1, "--seconds 1 --servers 3 --faults former_primary"),
    ),
    "generation-sync": Rule(
        "an idle server forgets the generation in a crash",
        [(EngineGenerations.learn, "self._sync()", "pass")],
        Seed(0, "--seconds 1 --servers 1 --faults transfer former_primary"),
    ),
    "diverged": Rule(
        "a server with another history goes on answering",
        [
            (Comparison._set_diverged, "is_diverged != self._core.differs_from_engine", "False"),
            (ExternalLogCore._compare_with_leader, "heartbeat.term < self.term", "True"),
        ],
        Seed(0, "--seconds 1 --servers 3 --faults transfer diverged_server"),
    ),
    "binding": Rule(
        "a copy of a data directory uses the log of its original",
        [(mismatch, "if stored is None:", "if True:")],
        Seed(3, "--seconds 1 --faults copied_cluster"),
    ),
    "name": Rule(
        "blank servers start an empty cluster beside a complete log",
        [(EngineBootstrap._has_data, "return length > 1", "return False")],
        Seed(0, "--seconds 1 --servers 3 --faults transfer blank_servers"),
    ),
    "lease-end": Rule(
        "a leader answers reads after its lease has expired",
        [(LeaseHolder.lease_index, "self._replica.now >= self._lease_until", "False")],
        Seed(0, "--seconds 10 --servers 3 --engine etcd --faults expired_lease"),
    ),
    "read-confirmation": Rule(
        "a consistent read does not ask the engine",
        [(EngineCalls._exchange, "not await self._read()", "True")],
        Seed(4, "--seconds 10 --servers 3 --engine etcd --faults expired_lease"),
    ),
}
