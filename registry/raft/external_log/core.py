"""The core of a server whose log is in an engine. Like the Raft core, it does no I/O.

                 no heartbeat                 the lease, and all entries before it
    FOLLOWER ───────────────────> CANDIDATE ────────────────────────────────────────> LEADER
       ^                              │                                                  │
       └──── a heartbeat ─────────────┴──── another holder, no engine, a transfer ───────┘

It replaces two parts of `RaftCore`: the engine's lease replaces the election, and the engine's
append replaces the quorum. The local log, `Ready` and snapshots stay the same, so one driver runs
both cores. `registry.raft.shell.engine.calls` passes the answers of the engine to it.

Invariant: the local log holds only committed entries.
"""

from collections.abc import Mapping, Sequence
from typing import Any, override

from registry.errors import NotLeader
from registry.raft.core import RaftCore
from registry.raft.external_log import relay
from registry.raft.external_log.holder import BATCH_ENTRIES, LEASE_FACTOR, LeaseHolder
from registry.raft.follower import is_well_formed
from registry.raft.invariants import InvariantViolated
from registry.raft.log import RaftLog
from registry.raft.membership import ConfigChange, Seal, find_server
from registry.raft.messages import (
    AnyMessage,
    AppendReply,
    AppendRequest,
    EngineCondition,
    Entry,
    EntryKind,
    HardState,
    HeartbeatReply,
    HeartbeatRequest,
    SnapshotReply,
    VoteReply,
    VoteRequest,
)
from registry.raft.progress import ProgressView
from registry.raft.ready import RaftRole

#: A follower also reports its progress after this many entries, not only at heartbeats. Otherwise
#: autopilot would think that it lags under heavy load.
_REPORT_ENTRIES = 64


class ExternalLogCore(RaftCore):
    """The consensus core of one server while a log engine keeps the log."""

    #: The leader's state; None unless this server leads.
    holder: LeaseHolder | None = None
    #: Whether to read the engine now, because its notification of new entries may have been lost.
    is_overdue = False
    #: Whether the engine's log and ours have different entries at the same index.
    differs_from_engine = False
    # When a heartbeat contradicted our log; None if the latest heartbeat did not.
    _contradicted_at: int | None = None
    #: Set by the shell: the engine problems to report to the leader, and whether to fetch entries
    #: from the leader because the engine is unreachable.
    condition = EngineCondition()
    wants_relay = False
    #: Set by the shell: the voters that no longer answer probes or write to the engine.
    dead_voters: frozenset[str] = frozenset()
    _trimmed_at = 0  # our last index when we found that the engine had trimmed the entries after it
    _reported_index = 0
    _announced = 0, 0  # (term, commit index) of the latest heartbeat
    # (commit index, tick) of a heartbeat whose commit index our log has not reached yet.
    _awaited: tuple[int, int] | None = None

    def __init__(self, *arguments: Any, **options: Any) -> None:
        """Takes the arguments of `RaftCore`."""
        super().__init__(*arguments, **options)
        # Peer -> tick at which it last closed or refused a connection.
        self._gone_at: dict[str, int] = {}
        # All local entries came from the engine, so they are committed. Do not wait for the next
        # entry to commit them: none will come if the log was migrated away from the engine.
        self._log.commit_to(self._log.last_index)
        self._lag = relay.Lag()

    # -- state -------------------------------------------------------------------------------

    @property
    def log(self) -> RaftLog:
        """The local log, for reading."""
        return self._log

    @property
    def is_diverged(self) -> bool:
        """Whether this server's log contradicts the cluster's. It then stops participating."""
        return self.differs_from_engine or self._contradicted_at is not None

    def is_gone(self, peer: str) -> bool:
        """Whether `peer` closed or refused a connection within the last two lease periods."""
        since = self._replica.now - 2 * self.engine_lease_ticks
        return self._gone_at.get(peer, since) > since

    def is_addressee(self, message: AnyMessage) -> bool:
        return (message.receiver, message.cluster_id) == (self.id, self.config.cluster_id)

    @override
    def accepts(self, message: AnyMessage) -> bool:
        return not self.is_diverged and super().accepts(message)

    @property
    def engine_lease_ticks(self) -> int:
        return LEASE_FACTOR * self.config.stickiness_ticks

    @property
    def patience_ticks(self) -> int:
        """How long a leader waits for the engine before resigning; longer than an etcd election."""
        return max(self.config.election_ticks, 2 * self.engine_lease_ticks)

    @property
    def may_lead(self) -> bool:
        return self._may_campaign()

    @property
    def takes_entries(self) -> bool:
        """Whether to read more entries from the engine.

        A follower pauses while its disk or state machine is behind, so that entries do not fill its
        memory. A busy leader keeps reading, because that confirms waiting reads, and shows whether
        an unanswered append has succeeded.
        """
        unapplied = self._log.last_index - self._log.applied_index
        is_busy = self.holder is None and unapplied > BATCH_ENTRIES
        return not (is_busy or self.is_sealed or self._replica.disk_is_stuck)

    @property
    @override
    def progress(self) -> Mapping[str, ProgressView]:
        now = self._replica.now
        voters = self._replica.voters
        peers = self.holder.peers if self.holder is not None else {}
        return {peer: each.view(now, is_voter=peer in voters) for peer, each in peers.items()}

    @property
    @override
    def last_contact_ticks(self) -> int | None:
        """Ticks since the last heartbeat whose commit index we have reached; 0 on the leader."""
        if self.holder is not None:
            return 0
        return None if self._led_at is None else self._replica.now - self._led_at

    @property
    @override
    def snapshot_floor(self) -> int:
        """The lowest index that a snapshot for a peer may have. The peer continues from the
        engine's log, which may be trimmed further than ours."""
        if self.holder is None:
            return super().snapshot_floor
        return max(super().snapshot_floor, self.holder.noop_index, self.holder.stored_index)

    @property
    def is_left_behind(self) -> bool:
        """Whether the cluster keeps committing entries that this server does not receive."""
        lag_ticks = self._lag.ticks(self._log.last_index)
        return lag_ticks > self.patience_ticks and self._led_at is not None

    @property
    def announced_index(self) -> int:
        """The commit index that the leader of this term last announced, or 0.

        It outlasts the leader, so that a candidate does not lead without these entries.
        """
        term, index = self._announced
        return index if term == self.term else 0

    def contradicts(self, entries: Sequence[Entry]) -> bool:
        """Whether these entries from the engine conflict with entries that the leader relayed."""
        return relay.contradicts(self._log, entries)

    def has_entry(self, entry: Entry) -> bool:
        """Whether the local log has this entry. If it was compacted, only the term is compared."""
        log = self._log
        if log.first_index <= entry.index <= log.last_index:
            return log.entries(entry.index, entry.index + 1, 0) == [entry]
        return log.term(entry.index) == entry.term

    # -- answers of the engine ---------------------------------------------------------------

    def extend(self, entries: Sequence[Entry]) -> None:
        """Append and commit entries from the engine, skipping any that the local log has."""
        log = self._log
        replica = self._replica
        known = log.last_index + 1 - entries[0].index
        if known < 0:
            raise InvariantViolated("a gap before the engine's entries", index=entries[0].index)
        if not (entries := entries[known:]):
            return
        if entries[-1].term > self.term:
            self._become_follower(entries[-1].term, "", "higher-term")
            self._reset_election_timer()
        elif self.holder is not None and self.holder.uncommitted[: len(entries)] != entries:
            # Another leader wrote in our term, which only happens after the engine was restored.
            self.resign("foreign-entries")
        replica.append(entries)
        log.commit_to(log.last_index)
        if self.holder is not None:
            self.holder.committed(entries)
        self._note_contact()

    def fell_behind(self, last_index: int) -> None:
        """Record that the engine has already trimmed the entries that follow `last_index`."""
        self._trimmed_at = last_index

    def failed_over(self) -> None:
        """Record a failover of the engine, which may have lost the announced entries for good."""
        self._announced = 0, 0

    def lead(self, epoch: int) -> None:
        """Become leader if still possible.

        The caller holds the lease and has read the whole log.
        """
        term = self.config.log_generation.first_term + epoch
        if term > self.term and self._may_campaign() and not self.is_sealed:
            self._replica.set_hard_state(term, self.id)
            self.holder = LeaseHolder(self._replica)
            self._change_role(RaftRole.LEADER, self.id, "lease-acquired")
        elif self.role is RaftRole.CANDIDATE:
            self._become_follower(self.term, "", "lease-unused")

    def matches_engine(self) -> None:
        """Record that our log matches the engine's.

        If a leader's heartbeat contradicted our log more than `patience_ticks` ago, forget that.
        """
        at = self._contradicted_at
        if at is not None and self._replica.now - at > self.patience_ticks:
            self._contradicted_at = None

    def request_sync(self) -> None:
        """Force a disk sync, by making the next `Ready` write the term again."""
        self._handed_hard_state = HardState()

    def stop_if_diverged(self) -> None:
        if self.is_diverged:
            self._become_follower(self.term, "", "diverged")

    def resign(self, reason: str) -> None:
        if self.holder is not None and reason:
            self._become_follower(self.term, "", reason)

    # -- inputs of the driver ----------------------------------------------------------------

    @override
    def tick(self, n: int = 1) -> None:
        self._replica.now += n
        if self.holder is not None:
            self.holder.tick()
            self._resign_if_due()
        elif self._replica.now >= self._election_at:
            self._on_election_timeout()

    @override
    def ticks_to_work(self) -> int | None:
        return self.holder.ticks_to_work() if self.holder else super().ticks_to_work()

    @override
    def receive(self, message: AnyMessage) -> None:
        if isinstance(message, HeartbeatRequest) and self.is_addressee(message):
            self._compare_with_leader(message)
        if not isinstance(message, AppendReply | SnapshotReply):
            super().receive(message)

    @override
    def propose(
        self, data: bytes | Sequence[bytes], kind: EntryKind = EntryKind.COMMAND
    ) -> list[tuple[int, int]]:
        return self._holder_or_raise().propose([data] if isinstance(data, bytes) else data, kind)

    @override
    def propose_configuration(self, change: ConfigChange | Seal) -> tuple[int, int]:
        return self._holder_or_raise().propose_configuration(change)

    @override
    def read(self, context: int, *, consistent: bool) -> None:
        self._holder_or_raise().read(context, consistent=consistent)

    @override
    def lease_read_index(self) -> int | None:
        return None if self.holder is None else self.holder.lease_index()

    @override
    def transfer(self, target: str | None) -> None:
        self._holder_or_raise().transfer(target)
        self._resign_if_due()

    @override
    def applied(self, index: int) -> None:
        super().applied(index)
        self._resign_if_due()

    @override
    def persisted(self, token: int) -> None:
        super().persisted(token)
        # While the leader relays entries to us, report every sync: the report asks for more.
        step = 1 if self.wants_relay else _REPORT_ENTRIES
        is_due = self._log.durable_index >= self._reported_index + step
        if is_due and self._leader_id and self.holder is None:
            self._report()

    @override
    def gone(self, peer: str) -> None:
        """Record that the process of `peer` has ended. If it led, ask for the lease at once."""
        self._gone_at = {each: at for each, at in self._gone_at.items() if self.is_gone(each)}
        self._gone_at[peer] = self._replica.now
        if peer == self._leader_id:
            self.campaign()

    @override
    def clock_jumped(self) -> None:
        if self.holder is not None:
            self.holder.clock_jumped()

    # -- the rules that differ from Raft -----------------------------------------------------

    @override
    def _apply_limit(self) -> int:
        """Apply committed entries without a local sync: they are durable in the engine."""
        is_full = len(self._apply_batches) >= self.config.max_apply_batches
        return self._log.handed_out if is_full else self._log.commit_index

    def _holder_or_raise(self) -> LeaseHolder:
        if self.holder is None:
            raise NotLeader(self.leader_id)
        return self.holder

    @override
    def _resign_if_due(self) -> None:
        if self.holder is not None:
            self.resign(self.holder.resign_reason(self.patience_ticks))

    @override
    def _become_follower(self, term: int, leader_id: str, reason: str) -> None:
        if self.holder is not None:
            self.holder.end()
            self._led_at = self.holder.renewed_at
            self.holder = None
            self._reset_election_timer()
        super()._become_follower(term, leader_id, reason)

    @override
    def _reset_election_timer(self) -> None:
        """Use a fixed timeout. The engine picks among candidates, so there are no split votes."""
        self._election_at = self._replica.now + self.config.stickiness_ticks

    @override
    def _campaign(self, reason: str, *, transfer: bool = False) -> None:
        if self.holder is None:
            self._reset_election_timer()
            self._change_role(RaftRole.CANDIDATE, "", reason)

    @override
    def _may_campaign(self) -> bool:
        return not self.is_diverged and super()._may_campaign()

    @override
    def _is_eligible(self) -> bool:
        """Also let a learner lead once all voters are dead, as no leader is left to promote it."""
        replica = self._replica
        is_listed = find_server(replica.configuration, self.id) is not None
        return super()._is_eligible() or (is_listed and self.dead_voters.issuperset(replica.voters))

    def _compare_with_leader(self, heartbeat: HeartbeatRequest) -> None:
        """Check a heartbeat against our log, and stop participating if they contradict."""
        if heartbeat.term < self.term:
            return
        log = self._log
        term = self._log.term(heartbeat.commit_index)
        is_longer = heartbeat.term > log.last_term and heartbeat.commit_index < log.last_index
        is_other = term is not None and heartbeat.commit_term not in (0, term)
        self._contradicted_at = self._replica.now if is_longer or is_other else None
        self.stop_if_diverged()
        if heartbeat.term == self.term:
            self.resign("repeated-epoch")

    @override
    def _count_own_vote(self) -> None:
        """Do nothing: the engine's lease replaces votes."""

    @override
    def _on_heartbeat_request(self, request: HeartbeatRequest) -> None:
        if not self._accept_leader(request):
            return
        self._announced = request.term, request.commit_index
        self._note_contact()
        self.is_overdue = self._awaited is not None
        self._awaited = self._awaited or (request.commit_index, self._replica.now)
        self._note_contact()
        if request.commit_index > self._log.last_index:
            self._note_lag()
        self._report()

    def _note_contact(self) -> None:
        if self._awaited is not None and self._awaited[0] <= self._log.commit_index:
            self._led_at = self._awaited[1]
            self._awaited = None

    def _report(self) -> None:
        replica = self._replica
        log = self._log
        self._reported_index = log.durable_index
        index = 0 if self._trimmed_at == log.last_index else log.durable_index
        wanted = log.last_index + 1 if self.wants_relay and self.takes_entries else 0
        envelope = replica.envelope(self._leader_id)
        replica.send_when_durable(
            HeartbeatReply(
                **envelope, last_index=index, condition=self.condition, wanted_index=wanted
            )
        )

    @override
    def _on_heartbeat_reply(self, reply: HeartbeatReply) -> None:
        if reply.term > self.term:
            self._become_follower(reply.term, "", "higher-term")
        elif self.holder is not None and reply.term == self.term:
            self.holder.handle_report(reply)

    # -- without the engine: see `relay` -----------------------------------------------------

    @override
    def _on_append_request(self, request: AppendRequest) -> None:
        is_wanted = self.wants_relay and self.takes_entries and self.holder is None
        is_from_leader = (request.sender, request.term) == (self._leader_id, self.term)
        is_usable = is_wanted and is_from_leader and is_well_formed(request)
        if is_usable and relay.continues(self._log, request):
            self.extend(request.entries)

    @override
    def _on_election_timeout(self) -> None:
        super()._on_election_timeout()
        if self.wants_relay:
            relay.ask_whether_behind(self._replica)

    @override
    def _on_vote_request(self, request: VoteRequest) -> None:
        if self._leader_id and request.last_index < self._log.last_index:
            envelope = self._replica.envelope(request.sender)
            self._replica.send(VoteReply(**envelope, granted=False, pre=True))

    @override
    def _on_vote_reply(self, reply: VoteReply) -> None:
        self._note_lag()

    def _note_lag(self) -> None:
        if self.wants_relay:
            self._lag.note_sign(self._log.last_index, self._replica.now)
