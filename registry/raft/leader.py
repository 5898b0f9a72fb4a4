"""The leader's work: replicate, commit, answer reads, change membership, transfer leadership.

    propose ─> log ─┬─> own disk ───────────> durable_index ─┐
                    └─> appends to peers ──> match per peer ─┴─> majority ─> commit_index

A `Leader` object exists for one leadership only and is discarded when that ends. So no state of an
earlier term can be mistaken for that of the current one (consensus.md, section 2).

Source: Ongaro thesis, sections 3.5, 3.6.2, 4.1 to 4.3, 6.4, 10.2.1.
"""

from collections import deque
from collections.abc import Sequence
from typing import Literal

from registry.errors import LocalProtocolError, Overloaded, TooLarge
from registry.raft.invariants import InvariantViolated
from registry.raft.log import ENTRY_OVERHEAD_BYTES
from registry.raft.membership import (
    ChangePending,
    ChangeRejected,
    ConfigChange,
    Promote,
    Seal,
    encode_configuration,
    next_configuration,
    sealed_configuration,
    voter_ids,
)
from registry.raft.messages import (
    AppendReply,
    AppendRequest,
    Configuration,
    Entry,
    EntryKind,
    HeartbeatReply,
    HeartbeatRequest,
    LogPosition,
    TimeoutNow,
    VotingRole,
)
from registry.raft.progress import Inflight, Progress, ProgressState
from registry.raft.quorum import majority, reached_by_majority
from registry.raft.reads import Rounds
from registry.raft.ready import ReadState
from registry.raft.replica import Replica
from registry.raft.transfer import Transfer, TransferInProgress, best_target, choose_target

#: A learner may have a quarter as many appends in flight as a voter, so that it does not slow down
#: the voters (R-30). There is a minimum, or network latency alone would keep the learner behind.
_LEARNER_SHARE = 4
_LEARNER_MESSAGES_MIN = 8

#: The entries of appends and their size in bytes, by their first index. Several peers usually need
#: the same entries. The slices are valid only until the log grows.
_Slices = dict[int, tuple[tuple[Entry, ...], int]]


class Leader:
    """The leader's state for one term. It ends at a higher term, or when `resign_reason` is set."""

    __slots__ = (
        "_counts_self",
        "_has_sent_timeout_now",
        "_heartbeat_at",
        "_is_lease_suspended",
        "_proposed",
        "_proposed_bytes",
        "_proposed_count",
        "_removal_round",
        "_replica",
        "_transfer",
        "_voting",
        "noop_index",
        "peers",
        "resign_reason",
        "rounds",
    )

    def __init__(self, replica: Replica) -> None:
        """Start the leadership with a no-op entry, which commits and reads depend on (R-21)."""
        self._replica = replica
        #: Why this leadership must end; "" while it goes on.
        self.resign_reason: Literal["", "removed", "stuck-disk", "no-quorum"] = ""
        self.rounds = Rounds(replica.config.lease_ticks)
        self._heartbeat_at = replica.now
        self._transfer: Transfer | None = None
        self._is_lease_suspended = False
        self._has_sent_timeout_now = False
        self._removal_round = 0  # the heartbeat round that announces our own removal; 0 = none
        self._proposed: deque[tuple[int, int, int]] = deque()  # (last index, count, bytes)
        self._proposed_count = 0
        self._proposed_bytes = 0
        self.noop_index = replica.log.last_index + 1
        replica.append([Entry(self.noop_index, replica.term, EntryKind.NOOP)])
        self.peers: dict[str, Progress] = {}
        self._voting: list[Progress] = []
        self._counts_self = False
        self._configure()
        self.rounds.begin(replica.now, None)  # our first appends carry this round's number
        self._confirm_rounds()

    # -- proposals ---------------------------------------------------------------------------

    def propose(self, data: Sequence[bytes], kind: EntryKind) -> list[tuple[int, int]]:
        """Append one entry per item, all or none; returns their (term, index) (R-66, R-69)."""
        self._check_accepting()
        if kind is EntryKind.CONFIGURATION:
            raise LocalProtocolError("configurations are proposed by propose_configuration")
        config = self._replica.config
        log = self._replica.log
        term = self._replica.term
        largest = max(map(len, data), default=0)
        if largest > config.max_entry_bytes:
            raise TooLarge(
                f"an entry of {largest} bytes is over the limit of {config.max_entry_bytes}"
            )
        size = sum(map(len, data))
        if (
            self._proposed_count + len(data) > config.max_proposals
            or self._proposed_bytes + size > config.max_proposal_bytes
        ):
            raise Overloaded(
                f"{self._proposed_count} proposals are waiting to be applied; retry later"
            )
        if not data:
            return []
        first = log.last_index + 1
        log.append([Entry(index, term, kind, item) for index, item in enumerate(data, first)])
        self._proposed.append((log.last_index, len(data), size))
        self._proposed_count += len(data)
        self._proposed_bytes += size
        return [(term, index) for index in range(first, log.last_index + 1)]

    def applied(self, index: int) -> None:
        """Stop counting the proposals up to `index` against the limits on waiting proposals."""
        proposed = self._proposed
        while proposed and proposed[0][0] <= index:
            _, count, size = proposed.popleft()
            self._proposed_count -= count
            self._proposed_bytes -= size

    def _check_accepting(self) -> None:
        if self._transfer is not None:
            raise TransferInProgress(self._transfer.target)
        if self._removal_round or self._replica.is_sealed:
            raise TransferInProgress("")

    # -- membership --------------------------------------------------------------------------

    def propose_configuration(self, change: ConfigChange | Seal) -> tuple[int, int]:
        """Append the next configuration, in effect at once (R-40); returns its (term, index).

        A change without effect appends a barrier instead, so that the caller has an entry to wait
        for. Raises `ChangeRejected`, or `ChangePending` if a later retry may succeed (R-41).
        """
        self._check_accepting()
        replica = self._replica
        log = self._replica.log
        index = log.last_index + 1
        if isinstance(change, Seal):
            position = LogPosition(replica.term, index)
            following = sealed_configuration(replica.configuration, change, position)
        else:
            following = next_configuration(replica.configuration, change)
        if following is replica.configuration:
            log.append([Entry(index, replica.term, EntryKind.BARRIER)])
            return replica.term, index
        self._check_change(change, following)
        changed_voters = set(voter_ids(following)) ^ set(replica.voters)
        assert len(changed_voters) <= 1, "quorums overlap (I-11)"
        entry = Entry(index, replica.term, EntryKind.CONFIGURATION, encode_configuration(following))
        replica.append([entry])
        self._configure()
        self._begin_round()  # contact any new peer at once
        self.advance_commit()
        return replica.term, index

    def _check_change(self, change: ConfigChange | Seal, following: Configuration) -> None:
        replica = self._replica
        if replica.configuration.index > replica.log.commit_index:
            raise ChangePending("another membership change is not committed yet; retry")
        # Wait until an entry of our own term is committed. Until then, an earlier leader's change
        # that we never saw may still take effect, and its quorums may not overlap with ours.
        # The Raft thesis lacks this rule.
        if not self.has_committed_in_term:
            raise ChangePending("the new leader has not committed anything yet; retry")
        if isinstance(change, Promote):
            self._check_caught_up(change.id)
        voters = voter_ids(following)
        if isinstance(change, Seal) or voters == replica.voters or change.force:
            return
        reachable = sum(1 for voter in voters if self._is_reachable(voter))
        if reachable < majority(len(voters)):
            raise ChangeRejected(
                f"only {reachable} of the {len(voters)} voters could be reached after this change; "
                "bring servers back first, or force it"
            )

    def _check_caught_up(self, server_id: str) -> None:
        progress = self.peers[server_id]
        behind = self._replica.log.last_index - progress.match
        if behind > self._replica.config.max_trailing_for_promotion:
            raise ChangeRejected(
                f"is {behind} entries behind; promote it once it has caught up", server=server_id
            )
        if progress.match < self._replica.configuration.index:
            # A voter with a blank disk could elect a leader that lacks committed entries.
            raise ChangeRejected(
                "has not confirmed yet that it is a member; retry", server=server_id
            )

    def _is_reachable(self, server_id: str) -> bool:
        return server_id == self._replica.id or self._is_alive(self.peers[server_id])

    def _is_alive(self, progress: Progress) -> bool:
        return self._replica.now - progress.heard_at < self._replica.config.election_ticks

    def _configure(self) -> None:
        """Apply the current configuration: the peers, the voters and the window sizes."""
        replica = self._replica
        config = self._replica.config
        members = {server.id: server.role for server in replica.configuration.servers}
        members.pop(replica.id, None)
        for server_id, role in members.items():
            progress = self.peers.get(server_id)
            if progress is None or progress.departs_at:
                # A removed server that returns may have lost its disk meanwhile, so its
                # earlier answers, and those still in flight, no longer count.
                progress = Progress(
                    next=replica.log.last_index,
                    inflight=Inflight(0, 0),
                    heard_at=replica.now,
                    since_round=self.rounds.current + 1,
                )
                self.peers[server_id] = progress
            messages = config.max_inflight_messages
            size = config.max_inflight_bytes
            if role is VotingRole.LEARNER:
                messages = max(messages // _LEARNER_SHARE, min(messages, _LEARNER_MESSAGES_MIN))
                size = max(1, size // _LEARNER_SHARE)
            progress.inflight.messages_max = messages
            progress.inflight.bytes_max = size
        for server_id, progress in self.peers.items():
            if server_id not in members and not progress.departs_at:
                # Keep sending for a while, so that the server learns of its removal.
                progress.departs_at = replica.now + config.election_ticks
        self.peers = dict(sorted(self.peers.items()))
        self._voting = [p for i, p in self.peers.items() if i in replica.voters]
        self._counts_self = replica.is_voter

    # -- commit ------------------------------------------------------------------------------

    @property
    def has_committed_in_term(self) -> bool:
        return self._replica.log.commit_index >= self.noop_index

    def advance_commit(self) -> None:
        """Commit up to the last entry that is durable on a quorum, if it is of our term (R-31)."""
        replica = self._replica
        log = self._replica.log
        index = self._reached_by_quorum([p.match for p in self._voting], log.durable_index)
        if index <= log.commit_index:
            return
        if index < self.noop_index:
            # An entry of an earlier term can still be overwritten, even if a majority has it
            # (thesis, figure 3.7).
            return
        if replica.is_sealed:
            # Commit only up to the entry that migrates the log (the seal). A new leader's no-op may
            # follow the seal, but the migrated log uses that index for another entry.
            index = min(index, replica.configuration.index)
        log.commit_to(index)
        is_removed = not self._counts_self and replica.configuration.index <= index
        if is_removed and not self._removal_round:
            # One more round tells the peers of the commit before we step down.
            self._begin_round()
            self._removal_round = self.rounds.current

    def _reached_by_quorum(self, values: list[int], own: int) -> int:
        """Return the highest value that a quorum has reached, given the other voters' `values` and
        our `own`. Ours counts only if this server is a voter."""
        if self._counts_self:
            values.append(own)
        return reached_by_majority(values)

    # -- reads -------------------------------------------------------------------------------

    def read(self, context: int, *, consistent: bool) -> None:
        replica = self._replica
        if len(self.rounds) >= replica.config.max_reads:
            raise Overloaded("too many reads are waiting to be confirmed; retry later")
        index = self.lease_index() if not consistent else None
        if index is None:
            self.rounds.waiting.append(context)
        else:
            replica.reads.append(ReadState(context, index))

    def lease_index(self) -> int | None:
        """The index at which the lease allows a read now; None without a lease (R-36)."""
        replica = self._replica
        commit_index = replica.log.commit_index
        if commit_index < self.noop_index:
            return None
        if replica.is_sealed:
            return None  # a peer may already be writing to the migrated log
        if not self._counts_self:
            # No lease while we are being removed: if only one voter remains, it could elect itself
            # after a restart without waiting for our lease to end.
            return None
        if not self._voting:
            return commit_index  # no other server can win an election
        if (
            replica.now >= self.rounds.lease_until
            or self._is_lease_suspended
            or replica.configuration.index > commit_index
            or not replica.config.check_quorum
            or not replica.config.lease_reads
        ):
            return None
        return commit_index

    def _read_index(self) -> int | None:
        """The index that must be applied before waiting reads are answered. None if they must keep
        waiting: before our term's first commit (R-34), and during a migration."""
        if self._replica.is_sealed:
            return None
        return self._replica.log.commit_index if self.has_committed_in_term else None

    def _begin_round(self) -> None:
        """Send a heartbeat to every peer, to confirm our leadership and send the commit index."""
        replica = self._replica
        self._heartbeat_at = replica.now
        self.rounds.begin(replica.now, self._read_index())
        for peer, progress in self.peers.items():
            self._send_heartbeat(peer, progress)
        self._confirm_rounds()

    def _send_heartbeat(self, peer: str, progress: Progress) -> None:
        replica = self._replica
        progress.commit_sent = min(replica.log.commit_index, progress.match)
        replica.send(
            HeartbeatRequest(
                sender=replica.id,
                receiver=peer,
                term=replica.term,
                cluster_id=replica.config.cluster_id,
                commit_index=progress.commit_sent,
                round=self.rounds.current,
            )
        )

    def _confirm_rounds(self) -> None:
        rounds = self.rounds
        replica = self._replica
        reached = self._reached_by_quorum([p.acked_round for p in self._voting], rounds.current)
        if reached <= rounds.confirmed:
            return
        replica.reads += [ReadState(*answered) for answered in rounds.confirm(reached)]
        if self._removal_round and reached >= self._removal_round:
            self.resign_reason = "removed"

    # -- time --------------------------------------------------------------------------------

    def tick(self) -> None:
        replica = self._replica
        now = self._replica.now
        if now - self._heartbeat_at >= replica.config.heartbeat_ticks:
            self._begin_round()
        else:
            self._flush_commit()
        self._drop_removed_peers()
        if self._transfer is not None and now >= self._transfer.deadline:
            self._give_up_transfer()
        # Resign only if there are other voters. If the sole voter stepped down, a slow disk would
        # become an outage. Staying is safe, as nothing is acknowledged before the sync.
        if replica.disk_is_stuck and self._voting:
            self.resign_reason = "stuck-disk"
        elif replica.config.check_quorum and not self._hears_quorum():
            self.resign_reason = "no-quorum"

    def ticks_to_work(self) -> int | None:
        """Ticks until `tick` has a message to send; None if there are no peers."""
        if not self.peers:
            return None
        replica = self._replica
        if self._transfer is not None:
            return 1
        for progress in self.peers.values():
            if progress.commit_sent < min(replica.log.commit_index, progress.match):
                return 1
        return self._heartbeat_at + replica.config.heartbeat_ticks - replica.now

    def _hears_quorum(self) -> bool:
        heard = sum(map(self._is_alive, self._voting)) + self._counts_self
        return heard >= majority(len(self._voting) + self._counts_self)

    def _flush_commit(self) -> None:
        """Send a new commit index to idle followers; busy ones learn it from the next append."""
        commit_index = self._replica.log.commit_index
        for peer, progress in self.peers.items():
            if progress.commit_sent < min(commit_index, progress.match):
                self._send_heartbeat(peer, progress)

    def _drop_removed_peers(self) -> None:
        now = self._replica.now
        removed_at = self._replica.configuration.index
        gone = [
            peer
            for peer, p in self.peers.items()
            if p.departs_at and (now >= p.departs_at or p.match >= removed_at)
        ]
        for peer in gone:
            del self.peers[peer]

    def connection_lost(self, peer: str) -> None:
        """Distrust the acknowledgements of `peer` until it confirms them again.

        The peer may have restarted from an older copy of its disk. Its earlier acknowledgements
        must then not count for a commit, and replication must restart at the real end of its log.
        """
        # Drop unsent heartbeats: their commit index assumes entries that the peer may have lost.
        unsent = self._replica.at_once
        unsent[:] = [m for m in unsent if m.receiver != peer or not isinstance(m, HeartbeatRequest)]
        progress = self.peers.get(peer)
        if progress is not None and progress.connection_lost(self.rounds.current + 1):
            self._begin_round()  # the peer's reply to this round confirms its log

    def clock_jumped(self) -> None:
        self.rounds.void_lease()

    # -- replication -------------------------------------------------------------------------

    def send_appends(self) -> None:
        """Send each peer the entries that it lacks, as far as flow control allows."""
        rounds = self.rounds
        if rounds.waiting and rounds.confirmed == rounds.current and self._read_index() is not None:
            self._begin_round()
        last_index = self._replica.log.last_index
        slices: _Slices = {}
        for peer, progress in self.peers.items():
            while self._may_send(progress, last_index):
                if not self._send_append(peer, progress, slices):
                    break
        if self._transfer is not None:
            self._continue_transfer(self._transfer)

    @staticmethod
    def _may_send(progress: Progress, last_index: int) -> bool:
        if progress.is_paused:
            return False
        # Send an empty probe only while the peer's log is not known to match ours.
        is_unproven = progress.state is ProgressState.PROBE and progress.match < last_index
        return progress.next <= last_index or is_unproven

    def _send_append(self, peer: str, progress: Progress, slices: _Slices) -> bool:
        """Send the next entries to `peer`, or an empty append. False if the peer must wait."""
        replica = self._replica
        log = self._replica.log
        prev_index = progress.next - 1
        assert prev_index <= log.last_index, "a leader never drops its own entries (I-2)"
        prev_term = log.term(prev_index)
        if prev_term is None:
            self._request_snapshot(peer, progress)
            return False
        if progress.next not in slices:
            slices[progress.next] = self._slice(progress.next)
        entries, size = slices[progress.next]
        if len(progress.inflight) and size > progress.inflight.room_bytes:
            return False
        commit_index = log.commit_index
        replica.send(
            AppendRequest(
                sender=replica.id,
                receiver=peer,
                term=replica.term,
                cluster_id=replica.config.cluster_id,
                prev_index=prev_index,
                prev_term=prev_term,
                entries=entries,
                commit_index=commit_index,
                round=self.rounds.current,
            )
        )
        last_sent = prev_index + len(entries)
        if progress.state is ProgressState.REPLICATE:
            progress.commit_sent = max(progress.commit_sent, min(commit_index, last_sent))
        progress.sent(last_sent, size)
        return True

    def _slice(self, low: int) -> tuple[tuple[Entry, ...], int]:
        """Return the entries for one append that starts at index `low`, and their size in bytes."""
        config = self._replica.config
        log = self._replica.log
        high = min(log.last_index + 1, low + config.max_entries_per_append)
        entries = tuple(log.entries(low, high, config.max_append_bytes)) if low < high else ()
        return entries, sum([len(entry.data) + ENTRY_OVERHEAD_BYTES for entry in entries])

    def _request_snapshot(self, peer: str, progress: Progress) -> None:
        # Skip silent peers: a transfer to a dead peer would block log compaction.
        if self._is_alive(progress):
            progress.become_snapshot()
            self._replica.snapshots_wanted.append(peer)

    def handle_append_reply(self, reply: AppendReply, progress: Progress) -> None:
        log = self._replica.log
        if reply.round < progress.since_round:
            return
        progress.last_index = reply.last_index
        progress.is_blank = not reply.last_index
        if not reply.success:
            last = log.last_index_with_term_up_to(reply.conflict_term, reply.conflict_index)
            progress.refused(reply.rejected_prev, retry_from=last + 1)
        elif reply.match_index > log.last_index:
            raise InvariantViolated(
                "a follower acknowledged entries that we never had",
                peer=reply.sender,
                match=reply.match_index,
                last=log.last_index,
            )
        elif progress.succeeded(reply.match_index):
            if progress.match + 1 >= log.first_index:
                progress.snapshot_finished(progress.match)
            self.advance_commit()
        self._handle_round(reply.round, progress)

    def handle_heartbeat_reply(self, reply: HeartbeatReply, progress: Progress) -> None:
        progress.last_index = reply.last_index
        progress.is_blank = not reply.last_index
        log = self._replica.log
        progress.heartbeat_answered()
        is_waiting = progress.state is ProgressState.REPLICATE and progress.match < log.last_index
        if is_waiting and progress.next > log.last_index and not progress.is_paused:
            # All entries are sent, but some are unanswered. An empty append finds out whether any
            # were lost.
            self._send_append(reply.sender, progress, slices={})
        self._handle_round(reply.round, progress)

    def _handle_round(self, number: int, progress: Progress) -> None:
        if number > progress.acked_round:
            progress.acked_round = min(number, self.rounds.current)
            self._confirm_rounds()

    # -- transfer of leadership --------------------------------------------------------------

    def transfer(self, target: str | None) -> None:
        """Start to transfer leadership (R-47). Raises `ChangeRejected` if `target` cannot lead."""
        voters = {i: p for i, p in self.peers.items() if i in self._replica.voters}
        chosen = choose_target(voters, target)
        deadline = self._replica.now + self._replica.config.election_ticks
        self._transfer = Transfer(chosen, deadline)
        self._is_lease_suspended = True

    @property
    def has_asked_successor(self) -> bool:
        """Whether a transfer is in progress, and its target was asked to campaign."""
        return self._transfer is not None and self._transfer.was_sent

    def _give_up_transfer(self) -> None:
        self._transfer = None
        # If a `TimeoutNow` was sent, it may still start an election at any time. The lease then
        # stays off for the rest of the term.
        self._is_lease_suspended = self._is_lease_suspended and self._has_sent_timeout_now

    def _continue_transfer(self, transfer: Transfer) -> None:
        replica = self._replica
        if self.peers[transfer.target].match < replica.log.last_index:
            return
        if transfer.was_sent and replica.now - transfer.sent_at < replica.config.heartbeat_ticks:
            return
        transfer.sent_at = replica.now
        self._send_timeout_now(transfer.target)

    def ask_successor_to_campaign(self) -> None:
        """Let the best voter campaign at once, instead of after an election timeout. Called before
        this leader steps down."""
        voters = {i: p for i, p in self.peers.items() if i in self._replica.voters}
        target = best_target(voters)
        assert target is not None, "a leader goes only where another voter is left"
        self._send_timeout_now(target)

    def _send_timeout_now(self, target: str) -> None:
        self._has_sent_timeout_now = True
        self._replica.send(TimeoutNow(**self._replica.envelope(target)))
