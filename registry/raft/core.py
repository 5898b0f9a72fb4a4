"""The Raft core of one server: methods take input, `ready()` returns all effects (R-1).

`RaftCore` holds the server's role and passes each input to the module responsible for it:

                        timeout                 pre-votes of a quorum
    FOLLOWER ───────────────────> PRE_CANDIDATE ──────────────────────> CANDIDATE
       ^  ^                            │                                 │   │
       │  └──── hears a leader ────────┴──── or loses the election ──────┘   │ votes of a quorum
       │                                                                     v
       └──────── higher term, silent quorum, stuck disk, removed ───────── LEADER

The core uses no clock, thread, socket, file or global random source: the same inputs give the same
outputs, byte for byte (R-2). `registry.raft.ready` says how to drive it.

Source: Ongaro thesis, chapters 3, 4, 6, 9.6; `consensus.md`, section 3, for what must be durable
before which message leaves.
"""

import random
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any

from registry.errors import NotLeader
from registry.raft.config import RaftConfig
from registry.raft.election import VoteDecision, Voter, decide
from registry.raft.follower import handle_append, handle_heartbeat, handle_snapshot, is_well_formed
from registry.raft.invariants import InvariantViolated
from registry.raft.leader import Leader
from registry.raft.log import LogReader, RaftLog
from registry.raft.membership import ConfigChange, Seal
from registry.raft.messages import (
    ABSTAINS,
    AnyMessage,
    AppendReply,
    AppendRequest,
    Configuration,
    EntryKind,
    HardState,
    HeartbeatReply,
    HeartbeatRequest,
    LogPosition,
    SnapshotChunk,
    SnapshotMeta,
    SnapshotReply,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from registry.raft.progress import Progress, ProgressView
from registry.raft.quorum import VoteResult, vote_result
from registry.raft.ready import RaftRole, Ready, RoleChange
from registry.raft.replica import PendingWrite, Replica

__all__ = ["LogReader", "RaftConfig", "RaftCore"]

_NO_VOTE_FLOOR = LogPosition()

#: After a leader's process has died, the voters campaign one after another. The first voter waits
#: for `stickiness_ticks` plus this margin, and each further voter a fifth of the stickiness longer.
_TURN_MARGIN_TICKS = 2
_TURNS_PER_STICKINESS = 5


class RaftCore:
    """Consensus of one server. Not thread-safe; no method blocks.

    After `InvariantViolated` from any method the server must stop (R-6).
    """

    def __init__(
        self,
        config: RaftConfig,
        log: LogReader,
        hard_state: HardState,
        configuration: Configuration,
        applied_index: int,
        rng: random.Random,
        *,
        restarted: bool = False,
        quarantined: bool = False,
        vote_floor: LogPosition = _NO_VOTE_FLOOR,
    ) -> None:
        """Start as a follower from the durable state.

        - `configuration`: the latest in the log, committed or not, else the snapshot's (R-40).
        - `restarted`: the server may have heard from a leader just before it restarted, so it gives
          no vote until the stickiness has passed (R-37).
        - `quarantined`: the server may have forgotten votes or acknowledgements (R-10). It ignores
          all messages until `resume` is called.
        - `vote_floor`: the `position` passed to `resume` in an earlier run.
        """
        self.config = config
        self._log = RaftLog(log, applied_index)
        if self._log.last_term > hard_state.term:
            raise InvariantViolated(
                "the log is of a later term than the vote; the vote file was lost",
                log_term=self._log.last_term,
                term=hard_state.term,
            )
        self._replica = Replica(config, self._log, hard_state, configuration)
        self._random = rng
        self.role = RaftRole.FOLLOWER
        self._leader_id = ""
        self._leader: Leader | None = None
        self._votes: dict[str, bool] = {}
        self._heard_leader_at: int | None = None  # tick of a leader's last message, in any term
        # When this server last led: the start tick of the last heartbeats that a quorum answered.
        self._led_at: int | None = None
        self._votes_from = config.stickiness_ticks if restarted else 0
        self._is_leader_gone = False  # the last leader's process has ended, and no new one is known
        self._is_quarantined = quarantined
        #: Refuse to vote for a candidate whose log ends before this position. That log may lack
        #: entries that this server acknowledged before it lost data.
        self._vote_floor = vote_floor
        self._abstains_until = 0
        self._election_at = 0  # tick at which the election timeout expires
        self._reset_election_timer()
        self._token = 0
        self._handed_hard_state = hard_state
        self._role_changes: deque[RoleChange] = deque()
        self._apply_batches: deque[int] = deque()  # last index of each batch in `Ready.committed`
        #: Counts messages for another server or cluster, or of an unknown type (R-4).
        self.dropped_messages = 0
        self._handlers: dict[type[Any], Callable[[Any], None]] = {
            AppendRequest: self._on_append_request,
            AppendReply: self._on_append_reply,
            HeartbeatRequest: self._on_heartbeat_request,
            HeartbeatReply: self._on_heartbeat_reply,
            VoteRequest: self._on_vote_request,
            VoteReply: self._on_vote_reply,
            SnapshotChunk: self._on_snapshot_chunk,
            SnapshotReply: self._on_snapshot_reply,
            TimeoutNow: self._on_timeout_now,
        }

    # -- state -------------------------------------------------------------------------------

    @property
    def id(self) -> str:
        return self.config.id

    @property
    def term(self) -> int:
        return self._replica.term

    @property
    def hard_state(self) -> HardState:
        """The current term and vote, possibly not durable yet."""
        return self._replica.hard_state

    @property
    def leader_id(self) -> str | None:
        """The leader's id as this server knows it, or None if unknown."""
        return self._leader_id or None

    @property
    def commit_index(self) -> int:
        return self._log.commit_index

    @property
    def applied_index(self) -> int:
        return self._log.applied_index

    @property
    def last_index(self) -> int:
        return self._log.last_index

    @property
    def last_term(self) -> int:
        return self._log.last_term

    @property
    def durable_index(self) -> int:
        return self._log.durable_index

    @property
    def configuration(self) -> Configuration:
        """The configuration in effect: the latest in the log, committed or not (R-40)."""
        return self._replica.configuration

    @property
    def committed_configuration_index(self) -> int:
        """The log index of the latest committed configuration."""
        configuration = self._replica.configuration
        if configuration.index > self._log.commit_index:
            configuration = self._replica.configuration_before(self._log.commit_index + 1)
        return configuration.index

    @property
    def progress(self) -> Mapping[str, ProgressView]:
        """The leader's view of each peer, as frozen copies; empty on other servers."""
        if self._leader is None:
            return MappingProxyType({})
        replica = self._replica
        return MappingProxyType(
            {
                peer: progress.view(replica.now, is_voter=peer in replica.voters)
                for peer, progress in self._leader.peers.items()
            }
        )

    @property
    def last_contact_ticks(self) -> int | None:
        """Ticks since the last message from a leader; 0 on the leader, None if there was none yet.

        A deposed leader counts from the start of its last confirmed heartbeat round, because no
        other leader can have committed anything before then (section 7).
        """
        if self._leader is not None:
            return 0
        moments = [at for at in (self._heard_leader_at, self._led_at) if at is not None]
        return self._replica.now - max(moments) if moments else None

    @property
    def is_quarantined(self) -> bool:
        """Whether this server ignores all messages until `resume` is called."""
        return self._is_quarantined

    @property
    def is_sealed(self) -> bool:
        """Whether the log has a *seal*, committed or not: the last entry before a migration."""
        return self._replica.is_sealed

    @property
    def snapshot_floor(self) -> int:
        """The lowest index that a snapshot for a peer may have, so that our log can continue it."""
        return self._log.first_index - 1

    def accepts(self, message: AnyMessage) -> bool:
        """Whether the message is for this server and cluster, and the server is not quarantined."""
        return not (
            self._is_quarantined
            or message.receiver != self.config.id
            or message.cluster_id != self.config.cluster_id
        )

    def ticks_to_work(self) -> int | None:
        """Ticks that the driver may sleep without input: until the next heartbeat or the election
        timeout. None on a leader without peers, where nothing depends on the time."""
        if self._leader is not None:
            return self._leader.ticks_to_work()
        return max(1, self._election_at - self._replica.now)

    # -- inputs ------------------------------------------------------------------------------

    def tick(self, n: int = 1) -> None:
        """Advance the time by `n` ticks."""
        for _ in range(n):
            self._replica.now += 1
            if self._leader is not None:
                self._leader.tick()
                self._resign_if_due()
            elif self._replica.now >= self._election_at:
                self._on_election_timeout()

    def receive(self, message: AnyMessage) -> None:
        """Handle a message from a peer. Unknown messages, and those for others, are dropped."""
        handler = self._handlers.get(type(message))
        if handler is None or not self.accepts(message):
            self.dropped_messages += 1
            return
        handler(message)

    def resume(self, term: int, position: LogPosition) -> None:
        """End the quarantine of a server that may have forgotten votes and acknowledgements.

        The caller guarantees that this server never voted after `term`, and acknowledged no
        committed entry after `position`. Another server's log must reach `position`.

        The server then gives no vote in `term`, and later votes only for logs that reach
        `position`. It also abstains for two election timeouts, until any campaign that it may have
        voted in is over.
        """
        self._is_quarantined = False
        self._vote_floor = position
        hard_state = self._replica.hard_state
        if term > hard_state.term or not hard_state.voted_for:
            self._replica.set_hard_state(max(term, hard_state.term), ABSTAINS)
        self._abstains_until = self._replica.now + 2 * self.config.election_ticks

    def propose(
        self, data: bytes | Sequence[bytes], kind: EntryKind = EntryKind.COMMAND
    ) -> list[tuple[int, int]]:
        """Append one entry per item, all or none; returns the (term, index) of each.

        A proposal is done when an entry with its term is committed at its index. If an entry of
        another term is committed there, the proposal is lost for good. Raises `NotLeader`,
        `TransferInProgress`, `Overloaded` or `TooLarge` before anything is appended (R-66).
        """
        items = [data] if isinstance(data, bytes) else data
        return self._leader_or_raise().propose(items, kind)

    def propose_configuration(self, change: ConfigChange | Seal) -> tuple[int, int]:
        """Append a membership change; returns its (term, index).

        Raises `NotLeader`; `ChangeRejected` if the change is not allowed; `ChangePending` if an
        earlier change, or the first entry of this term, is not committed yet (R-41).
        """
        position = self._leader_or_raise().propose_configuration(change)
        self._resign_if_due()
        return position

    def read(self, context: int, *, consistent: bool) -> None:
        """Request a read; its `context` later appears in `Ready.reads` or `Ready.failed_reads`.

        While the leader has its lease, default reads are confirmed at once. All other reads wait
        for a heartbeat round, which confirms them together. Raises `NotLeader`, `Overloaded`.
        """
        self._leader_or_raise().read(context, consistent=consistent)

    def lease_read_index(self) -> int | None:
        """The index that must be applied before a default read is served under the lease.

        Returns None without a lease; use `read` then. Call `tick` for all due ticks first (R-37).
        """
        return None if self._leader is None else self._leader.lease_index()

    def transfer(self, target: str | None) -> None:
        """Start to transfer leadership to `target`, or to the most up-to-date voter if None (R-47).

        Proposals are refused until the role changes, or for one election timeout. Raises
        `NotLeader`, `ChangeRejected`.
        """
        self._leader_or_raise().transfer(target)

    def campaign(self) -> None:
        """Start an election now instead of at the timeout. Does nothing on a leader, or on a server
        that may not campaign (R-19)."""
        if self._leader is None and self._may_campaign():
            self._campaign("asked-to")

    def commit_seal(self, seal: LogPosition) -> None:
        """Commit `seal`, the last entry before a migration, if our log has it. A peer that has
        already migrated reported it as committed."""
        if self._log.term(seal.index) == seal.term:
            self._log.commit_to(seal.index)

    def succeed(self, former: RaftCore) -> None:
        """Take over from the core that this server ran before a migration.

        Votes and acknowledgements wait for the next sync, which makes the migration durable.
        """
        self._handed_hard_state = self._replica.durable_hard_state = HardState()
        self._abstains_until = former._abstains_until - former._replica.now
        # Carry over the time of the last leader contact, which tells how stale reads are. Skip this
        # if a new cluster takes over an existing log in an engine: that contact says nothing about
        # the age of the data taken over.
        was_blank = (
            former.configuration.log_generation.engine
            and not former.configuration.log_generation.name
        )
        if (ticks := former.last_contact_ticks) is not None and not was_blank:
            self._led_at = -ticks
        has_led = former.role is RaftRole.LEADER or self._replica.voters == (self.id,)
        # The former leader campaigns at once. It may ignore stickiness, because no leader of the
        # new log generation can hold a lease yet.
        if has_led and self.term == self.config.log_generation.first_term and self._may_campaign():
            self._campaign("migration", transfer=True)

    def persisted(self, token: int) -> None:
        """Record that the content of every `Ready` up to `token` is durable."""
        write = self._replica.writes.complete(token)
        if write is None:
            return
        self._replica.durable_hard_state = write.hard_state
        self._log.mark_durable(write.last_index)
        self._drop_applied_batches()  # an installed snapshot counts as applied
        if self._leader is not None:
            self._leader.advance_commit()
            self._resign_if_due()
        elif self.role is RaftRole.CANDIDATE:
            self._count_own_vote()

    def applied(self, index: int) -> None:
        """Record that the state machine has applied all entries up to `index`."""
        self._log.mark_applied(index)
        self._drop_applied_batches()
        if self._leader is not None:
            self._leader.applied(index)

    def _drop_applied_batches(self) -> None:
        applied_index = self._log.applied_index
        while self._apply_batches and self._apply_batches[0] <= applied_index:
            self._apply_batches.popleft()

    def snapshot_received(self, meta: SnapshotMeta, sender: str) -> None:
        """Offer a complete snapshot that `sender` has sent. If it is needed, the next
        `Ready.snapshot` names it and the driver installs it; otherwise the driver can delete it
        (R-52)."""
        if meta.term > self.term:
            # The snapshot proves that this term had a leader, even if we never heard from it.
            self._become_follower(meta.term, "", "higher-term")
        if self._leader is None:
            handle_snapshot(self._replica, meta, sender)

    def snapshot_finished(self, peer: str, ok: bool, index: int) -> None:
        """Record the end of a snapshot transfer: if `ok`, `peer` has a snapshot up to `index`."""
        progress = self._leader.peers.get(peer) if self._leader is not None else None
        if progress is not None:
            progress.snapshot_finished(index if ok else 0)

    def unreachable(self, peer: str) -> None:
        """Record the loss of the connection to `peer`. Messages in flight are probably lost, and
        the next connection may lead to a new process. Must be called before anything is sent over
        the next connection."""
        if self._leader is not None:
            self._leader.connection_lost(peer)

    def gone(self, peer: str) -> None:
        """Record that the process of `peer` has ended: it closed or refused the connection.

        If `peer` was the leader, the voters do not wait for the election timeout. They campaign as
        soon as leader stickiness allows, until a server hears from a leader. A false report is
        harmless: the next heartbeat cancels it, and the rules for votes stay the same.
        """
        if self._leader is not None or not peer or peer != self._leader_id:
            return
        self._is_leader_gone = True
        # Voters campaign in turn, so that they do not split the votes. The first voter adds a
        # margin to the stickiness, since the others may have heard the leader a moment later.
        turns = sorted(voter for voter in self._replica.voters if voter != peer)
        turn = turns.index(self.id) if self.id in turns else len(turns)
        heard_at = self._replica.now if self._heard_leader_at is None else self._heard_leader_at
        loyal = self.config.stickiness_ticks
        turn_at = max(self._replica.now, heard_at + loyal + _TURN_MARGIN_TICKS)
        turn_at += turn * max(1, loyal // _TURNS_PER_STICKINESS)
        self._election_at = min(self._election_at, turn_at)

    def compacted(self, meta: SnapshotMeta) -> None:
        """Check that compaction has removed only applied entries (R-51). Changes no state."""
        if meta.index > self._log.applied_index:
            raise InvariantViolated(
                "the log was compacted beyond what is applied",
                index=meta.index,
                applied=self._log.applied_index,
            )

    def clock_jumped(self) -> None:
        """End all leases: more time has passed than was counted in ticks (R-37)."""
        if self._leader is not None:
            self._leader.clock_jumped()
        elif self.role is RaftRole.CANDIDATE and self._replica.voters != (self.id,):
            # End the campaign: `resume` assumes that none lasts over two election timeouts.
            self._become_follower(self.term, "", "clock-jumped")

    # -- output ------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Whether `ready()` would return any work."""
        if self._leader is not None:
            self._leader.send_appends()
        replica = self._replica
        log = self._log
        return bool(
            replica.at_once
            or replica.after
            or log.has_unsaved
            or replica.hard_state != self._handed_hard_state
            or self._role_changes
            or replica.reads
            or replica.failed_reads
            or replica.snapshots_wanted
            or self._apply_limit() > log.handed_out
        )

    def ready(self) -> Ready:
        """Return all work since the last call. Several `Ready`s may be on their way to the disk at
        once; they must complete in order (R-3)."""
        if self._leader is not None:
            self._leader.send_appends()
        replica = self._replica
        log = self._log
        self._token += 1
        hard_state = None
        if replica.hard_state != self._handed_hard_state:
            hard_state = self._handed_hard_state = replica.hard_state
        entries, snapshot = log.take_unsaved()
        if hard_state or entries or snapshot:
            replica.writes.add(
                PendingWrite(self._token, log.last_index, replica.hard_state, replica.now)
            )
        committed = log.take_committed(self._apply_limit(), self.config.max_apply_bytes)
        if committed:
            self._apply_batches.append(committed[-1].index)
        ready = Ready(
            token=self._token,
            hard_state=hard_state,
            entries=entries,
            snapshot=snapshot,
            now=tuple(replica.at_once),
            after=tuple(replica.after),
            committed=committed,
            reads=tuple(replica.reads),
            failed_reads=tuple(replica.failed_reads),
            role_change=self._role_changes.popleft() if self._role_changes else None,
            snapshots_wanted=tuple(replica.snapshots_wanted),
        )
        for taken in (
            replica.at_once,
            replica.after,
            replica.reads,
            replica.failed_reads,
            replica.snapshots_wanted,
        ):
            taken.clear()
        return ready

    def _apply_limit(self) -> int:
        """The highest index that may be handed to the state machine.

        Entries must be committed and durable here (R-12). Nothing new is handed out while
        `max_apply_batches` batches are still unapplied.
        """
        log = self._log
        if len(self._apply_batches) >= self.config.max_apply_batches:
            return log.handed_out
        return min(log.commit_index, log.durable_index)

    # -- roles -------------------------------------------------------------------------------

    def _leader_or_raise(self) -> Leader:
        if self._leader is None:
            raise NotLeader(self.leader_id)
        return self._leader

    def _change_role(self, role: RaftRole, leader_id: str, reason: str) -> None:
        changed = (role, leader_id) != (self.role, self._leader_id)
        self.role = role
        self._leader_id = leader_id
        if changed:
            self._role_changes.append(RoleChange(role, self.term, leader_id, reason))

    def _become_follower(self, term: int, leader_id: str, reason: str) -> None:
        """Follow `leader_id` ("" = unknown) in `term`. The vote is cleared only when the term
        rises: a second vote in the same term could elect a second leader (section 2)."""
        if term > self.term:
            self._replica.set_hard_state(term)
            if self._leader is not None and self._leader.has_asked_successor:
                reason = "transfer"
        if self._leader is not None:
            self._replica.failed_reads += self._leader.rounds.take_all()
            self._led_at = self._leader.rounds.confirmed_at
            self._leader = None
            self._reset_election_timer()
        self._votes = {}
        self._change_role(RaftRole.FOLLOWER, leader_id, reason)

    def _resign_if_due(self) -> None:
        leader = self._leader
        if leader is None or not leader.resign_reason:
            return
        if leader.resign_reason != "no-quorum":
            # We still reach a quorum, so ask a voter to campaign now instead of after its election
            # timeout.
            leader.ask_successor_to_campaign()
        self._become_follower(self.term, "", leader.resign_reason)

    # -- elections ---------------------------------------------------------------------------

    def _reset_election_timer(self) -> None:
        """Draw a new election timeout, uniform in [T, 2T), so that servers that start together do
        not time out together (R-13).

        Once the leader is known to be dead, the stickiness is used as T, because waiting longer
        would not bring the leader back.
        """
        config = self.config
        ticks = config.stickiness_ticks if self._is_leader_gone else config.election_ticks
        self._election_at = self._replica.now + ticks + self._random.randrange(ticks)

    def _may_campaign(self) -> bool:
        """Whether this server may start an election.

        Its disk must work (R-29). It must be a voter in its latest configuration (R-19), or be
        removed only by a configuration that is not committed yet.

        The second case is an exception to R-19 (thesis 4.2.2). Suppose the voters change from {a,
        b} to {b}, and only a has that entry. Then b cannot win against a's longer log, so a must
        lead until the change is committed. Meanwhile a does not count itself in any quorum (R-44).
        """
        if self._is_quarantined or self._may_have_forgotten(self._log.position):
            return False
        if not self.config.log_generation.has_term(self.term):
            return False  # the cluster has migrated its log, and this server has not yet
        return self._is_eligible() and not self._replica.disk_is_stuck

    def _is_eligible(self) -> bool:
        """Whether the configuration lets this server lead."""
        return self._replica.is_voter or self._replica.is_being_removed

    def _may_have_forgotten(self, position: LogPosition) -> bool:
        """Whether to refuse a vote because this server lost data (see `resume`). `position` is the
        end of the candidate's log."""
        return self._replica.now < self._abstains_until or position < self._vote_floor

    def _on_election_timeout(self) -> None:
        if self._may_campaign():
            self._campaign("timeout")
        else:
            self._reset_election_timer()
            self._change_role(RaftRole.FOLLOWER, "", "timeout")

    def _campaign(self, reason: str, *, transfer: bool = False) -> None:
        """Start an election, with a pre-vote first unless this is a transfer (R-15).

        An isolated server comes back with a large term. Pre-vote keeps it from deposing a healthy
        leader (9.6). In a transfer the leader itself wants to be replaced, so no pre-vote is
        needed.
        """
        self._reset_election_timer()
        if transfer or not self.config.pre_vote:
            self._become_candidate(reason, transfer=transfer)
            return
        self._votes = {self.id: True}
        self._change_role(RaftRole.PRE_CANDIDATE, "", reason)
        self._request_votes(pre=True, transfer=False)
        self._count_votes()

    def _become_candidate(self, reason: str, *, transfer: bool = False) -> None:
        """Become a candidate in the next term (thesis 3.4)."""
        assert self._leader is None, "a leader steps down before it campaigns"
        assert not self._is_quarantined, "a server that forgot its votes does not campaign (R-10)"
        self._replica.set_hard_state(self.term + 1, self.id)
        self._votes = {}
        self._change_role(RaftRole.CANDIDATE, "", reason)
        self._request_votes(pre=False, transfer=transfer)

    def _count_own_vote(self) -> None:
        """Count our vote for ourselves once it is durable, as any other vote."""
        replica = self._replica
        if replica.hard_state == replica.durable_hard_state:
            self._votes[self.id] = True
            self._count_votes()

    def _request_votes(self, *, pre: bool, transfer: bool) -> None:
        replica = self._replica
        for voter in replica.voters:
            if voter == self.id:
                continue
            request = VoteRequest(
                sender=self.id,
                receiver=voter,
                term=self.term + 1 if pre else self.term,
                cluster_id=self.config.cluster_id,
                last_index=self._log.last_index,
                last_term=self._log.last_term,
                pre=pre,
                transfer=transfer,
            )
            if pre:
                replica.send(request)
            else:
                replica.send_when_durable(request)

    def _count_votes(self) -> None:
        result = vote_result(self._votes, self._replica.voters)
        if result is VoteResult.LOST:
            self._become_follower(self.term, "", "votes-lost")
        elif result is VoteResult.WON and self.role is RaftRole.PRE_CANDIDATE:
            self._reset_election_timer()
            self._become_candidate("pre-votes-won")
        elif result is VoteResult.WON:
            self._become_leader()

    def _become_leader(self) -> None:
        assert self.role is RaftRole.CANDIDATE, "only an election makes a leader (I-1)"
        assert self.hard_state.voted_for == self.id, "a leader has voted for itself (I-9)"
        self._votes = {}
        self._is_leader_gone = False
        self._leader = Leader(self._replica)
        self._change_role(RaftRole.LEADER, self.id, "votes-won")

    def _hears_leader(self) -> bool:
        """Whether this server leads, or must assume that a leader is alive (R-37).

        It assumes a live leader shortly after hearing from one, and shortly after its own restart.
        """
        now = self._replica.now
        if self._leader is not None or now < self._votes_from:
            return True
        heard_at = self._heard_leader_at
        return heard_at is not None and now - heard_at < self.config.stickiness_ticks

    def _on_vote_request(self, request: VoteRequest) -> None:
        position = LogPosition(request.last_term, request.last_index)
        decision = decide(
            Voter(
                term=self.term,
                voted_for=self.hard_state.voted_for,
                has_newer_log=position < self._log.position or self._may_have_forgotten(position),
                hears_leader=self._hears_leader(),
                sticks_to_leader=self.config.check_quorum,
            ),
            request,
        )
        if decision is VoteDecision.IGNORE:
            return
        granted = decision is VoteDecision.GRANT
        if not request.pre:
            if request.term > self.term:
                self._become_follower(request.term, "", "higher-term")
            if granted:
                self._replica.set_hard_state(self.term, request.sender)
                self._reset_election_timer()
        self._answer_vote(request, granted)

    def _answer_vote(self, request: VoteRequest, granted: bool) -> None:
        is_granted_pre_vote = request.pre and granted
        reply = VoteReply(
            sender=self.id,
            receiver=request.sender,
            # A granted pre-vote repeats the term of the planned election, not our own term.
            term=request.term if is_granted_pre_vote else self.term,
            cluster_id=self.config.cluster_id,
            granted=granted,
            pre=request.pre,
        )
        if is_granted_pre_vote:
            self._replica.send(reply)
        else:
            self._replica.send_when_durable(reply)

    def _on_vote_reply(self, reply: VoteReply) -> None:
        if reply.pre and reply.granted:
            is_expected = self.role is RaftRole.PRE_CANDIDATE and reply.term == self.term + 1
        elif reply.term > self.term:
            self._become_follower(reply.term, "", "higher-term")
            return
        elif reply.pre:
            is_expected = self.role is RaftRole.PRE_CANDIDATE
        else:
            is_expected = self.role is RaftRole.CANDIDATE and reply.term == self.term
        if is_expected:
            self._votes[reply.sender] = reply.granted
            self._count_votes()

    def _on_timeout_now(self, message: TimeoutNow) -> None:
        """Campaign at once, marked as a transfer: the leader hands over to this server (R-47)."""
        if message.term < self.term or self._leader is not None:
            return
        if message.term > self.term:
            self._become_follower(message.term, "", "higher-term")
        if self._may_campaign():
            self._campaign("transfer", transfer=True)

    # -- messages of a leader ----------------------------------------------------------------

    def _accept_leader(self, message: AppendRequest | HeartbeatRequest | SnapshotChunk) -> bool:
        """Follow the sender as leader and return True. Returns False, and answers with our term, if
        the sender's term is old."""
        if message.term < self.term:
            self._answer_old_leader(message.sender)
            return False
        if self._leader is not None and message.term == self.term:
            raise InvariantViolated(
                "two leaders in one term", term=self.term, server=self.id, other=message.sender
            )
        if (
            message.term > self.term
            or self.role is not RaftRole.FOLLOWER
            or self._leader_id != message.sender
        ):
            self._become_follower(message.term, message.sender, "leader-heard")
        self._heard_leader_at = self._replica.now
        self._is_leader_gone = False
        self._reset_election_timer()
        return True

    def _answer_old_leader(self, receiver: str) -> None:
        """Send our higher term to an old leader, so that it steps down. Otherwise a server whose
        term ran ahead could neither follow that leader nor replace it, because of pre-vote and
        stickiness (R-18)."""
        self._replica.send_when_durable(HeartbeatReply(**self._replica.envelope(receiver)))

    def _on_append_request(self, request: AppendRequest) -> None:
        if not is_well_formed(request):
            self.dropped_messages += 1
        elif self._accept_leader(request):
            handle_append(self._replica, request)

    def _on_heartbeat_request(self, request: HeartbeatRequest) -> None:
        if self._accept_leader(request):
            handle_heartbeat(self._replica, request)

    def _on_snapshot_chunk(self, chunk: SnapshotChunk) -> None:
        # The driver stores the data. To the core, a chunk only shows that the leader is alive. But
        # the first term after a migration has no leader: a chunk in that term is from a candidate.
        if chunk.term != self.config.log_generation.first_term:
            self._accept_leader(chunk)

    # -- answers to a leader -----------------------------------------------------------------

    def _progress_of_sender(
        self, reply: AppendReply | HeartbeatReply | SnapshotReply
    ) -> Progress | None:
        """The sender's `Progress`. None if it is no peer, or we do not lead in the reply's term."""
        if reply.term > self.term:
            self._become_follower(reply.term, "", "higher-term")
        if self._leader is None or reply.term < self.term:
            return None
        progress = self._leader.peers.get(reply.sender)
        if progress is not None:
            progress.hear(self._replica.now)
        return progress

    def _on_append_reply(self, reply: AppendReply) -> None:
        progress = self._progress_of_sender(reply)
        if progress is not None and self._leader is not None:
            self._leader.handle_append_reply(reply, progress)
            self._resign_if_due()

    def _on_heartbeat_reply(self, reply: HeartbeatReply) -> None:
        progress = self._progress_of_sender(reply)
        if progress is not None and self._leader is not None:
            self._leader.handle_heartbeat_reply(reply, progress)
            self._resign_if_due()

    def _on_snapshot_reply(self, reply: SnapshotReply) -> None:
        # The driver follows the transfer. To the core, the reply only shows that the peer is alive.
        self._progress_of_sender(reply)
