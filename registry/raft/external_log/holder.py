"""One leadership on a log engine: its uncommitted entries, its reads, its lease and its peers."""

from collections.abc import Sequence

from registry.errors import Overloaded, TooLarge
from registry.raft.external_log.relay import relayed_entries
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
    Configuration,
    Entry,
    EntryKind,
    HeartbeatReply,
    HeartbeatRequest,
    LogPosition,
    TimeoutNow,
)
from registry.raft.progress import Inflight, Progress
from registry.raft.quorum import majority
from registry.raft.ready import ReadState
from registry.raft.replica import Replica
from registry.raft.transfer import TransferInProgress, choose_target

#: The engine's lease (2 s) is this multiple of Raft's leader stickiness, and the read lease (1.7 s)
#: is this multiple of Raft's read lease.
LEASE_FACTOR = 2

#: The most entries in one append. A server stores that many in about a millisecond.
BATCH_ENTRIES = 256


def _first_entry(replica: Replica) -> Entry:
    """Return a new leader's first entry: a no-op, or its promotion if it is still a learner."""
    index = replica.log.last_index + 1
    configuration = replica.configuration
    if replica.is_voter:
        return Entry(index, replica.term, EntryKind.NOOP)
    promotion = Promote(id=replica.id, based_on=configuration.index)
    data = encode_configuration(next_configuration(configuration, promotion))
    return Entry(index, replica.term, EntryKind.CONFIGURATION, data)


class LeaseHolder:
    """The state of a leader on a log engine. Entries reach its local log only once committed."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.noop_index = replica.log.last_index + 1
        self.uncommitted = [_first_entry(replica)]
        self.reads: list[int] = []  # reads that wait for the engine to confirm where the log ends
        self.stored_index = 0  # index of the snapshot in the engine
        self.peers: dict[str, Progress] = {}
        self.renewed_at = replica.now  # start of the last renewal that succeeded
        self._renewal_began_at: int | None = None
        self._lease_until = 0
        # The last tick at which the engine made progress, or had no work from us.
        self._progress_at = replica.now
        self._heartbeat_at = replica.now
        # The index of our latest membership change.
        self._change_index = 0 if replica.is_voter else self.noop_index
        self._is_sealing = False
        self._successor = ""
        self._configure()

    # -- entries -----------------------------------------------------------------------------

    @property
    def _next_index(self) -> int:
        return self._replica.log.last_index + len(self.uncommitted) + 1

    def propose(self, data: Sequence[bytes], kind: EntryKind) -> list[tuple[int, int]]:
        """Queue one entry per item for the engine; returns the (term, index) of each.

        The queue needs no limit here, because the driver limits the waiting proposals.
        """
        self._validate_accepting()
        # Check again: the driver may have checked against Raft's limit just before a migration.
        if max(map(len, data), default=0) > (limit := self._replica.config.max_entry_bytes):
            raise TooLarge(f"an entry is over the limit of {limit} bytes of a log engine")
        term = self._replica.term
        first = self._next_index
        self.uncommitted += [Entry(at, term, kind, item) for at, item in enumerate(data, first)]
        return [(term, at) for at in range(first, first + len(data))]

    def _validate_accepting(self) -> None:
        if self._successor or self._is_sealing:
            raise TransferInProgress(self._successor)

    def propose_configuration(self, change: ConfigChange | Seal) -> tuple[int, int]:
        """Like `Leader.propose_configuration`, but the change is in effect only once committed."""
        self._validate_accepting()
        replica = self._replica
        if self._change_index > replica.log.last_index:
            raise ChangePending("another membership change is not committed yet; retry")
        if isinstance(change, Seal):
            position = LogPosition(replica.term, self._next_index)
            following = sealed_configuration(replica.configuration, change, position)
        else:
            following = next_configuration(replica.configuration, change)
        if following is replica.configuration:
            return self.propose([b""], EntryKind.BARRIER)[0]
        self._validate_change(change, following)
        data = encode_configuration(following)
        term, self._change_index = self.propose([data], EntryKind.CONFIGURATION)[0]
        self._is_sealing = isinstance(change, Seal)
        return term, self._change_index

    def _validate_change(self, change: ConfigChange | Seal, following: Configuration) -> None:
        """Raise `ChangeRejected` if the change could leave the cluster without a leader."""
        replica = self._replica
        voters = voter_ids(following)
        if (
            isinstance(change, Promote)
            and self.peers[change.id].match < replica.log.first_index - 1
        ):
            raise ChangeRejected(
                "has not confirmed yet that it has the state; retry", server=change.id
            )
        since = replica.now - replica.config.election_ticks
        reachable = sum(each == replica.id or self.peers[each].heard_at > since for each in voters)
        needed = 1 if following.log_generation.engine else majority(len(voters))
        if reachable < needed and (isinstance(change, Seal) or not change.force):
            raise ChangeRejected(
                f"only {reachable} of the {len(voters)} voters could be reached after this change; "
                "bring servers back first"
            )

    def next_batch(self) -> list[Entry]:
        """The entries of the next append: up to `max_append_bytes`, but at least one."""
        batch = self.uncommitted[:BATCH_ENTRIES]
        size = 0
        for count, entry in enumerate(batch):
            size += len(entry.data) + ENTRY_OVERHEAD_BYTES
            if count and size > self._replica.config.max_append_bytes:
                return batch[:count]
        return batch

    def committed(self, entries: Sequence[Entry]) -> None:
        """Record that these entries of ours are in the engine's log, and in the local one."""
        del self.uncommitted[: len(entries)]
        self._progress_at = self._replica.now
        if self._change_index >= entries[0].index:
            self._configure()
            if not self._replica.is_voter:
                self.transfer(None)

    # -- reads and the lease -----------------------------------------------------------------

    def read(self, context: int, *, consistent: bool) -> None:
        if len(self.reads) >= self._replica.config.max_reads:
            raise Overloaded("too many reads are waiting to be confirmed; retry later")
        if consistent or (index := self.lease_index()) is None:
            self.reads.append(context)
        else:
            self._replica.reads.append(ReadState(context, index))

    def confirm_reads(self, count: int) -> None:
        """Confirm the oldest `count` reads.

        Call this only after an engine call, begun after those reads arrived, has shown that the
        engine has no entries beyond ours.
        """
        replica = self._replica
        replica.reads += [ReadState(each, replica.log.commit_index) for each in self.reads[:count]]
        del self.reads[:count]
        self._progress_at = replica.now

    def lease_index(self) -> int | None:
        # No lease once a migration is proposed: other servers may learn of its commit before we do,
        # and start writing to the new log.
        if self._is_sealing or self._replica.now >= self._lease_until:
            return None
        return self._replica.log.commit_index

    def begin_renewal(self) -> None:
        self._renewal_began_at = self._replica.now

    def renewed(self) -> None:
        """Extend the read lease, counting from when the renewal was sent, not answered."""
        if self._renewal_began_at is not None:
            self.renewed_at = self._renewal_began_at
            self._lease_until = self.renewed_at + LEASE_FACTOR * self._replica.config.lease_ticks

    def clock_jumped(self) -> None:
        self._lease_until = 0
        self._renewal_began_at = None

    # -- time --------------------------------------------------------------------------------

    def tick(self) -> None:
        if not (self.uncommitted or self.reads):
            self._progress_at = self._replica.now
        if self.ticks_to_work() <= 0:
            self._send_heartbeats()

    def ticks_to_work(self) -> int:
        return self._heartbeat_at + self._replica.config.heartbeat_ticks - self._replica.now

    def resign_reason(self, patience_ticks: int) -> str:
        """Why this leadership must end now; "" if it goes on."""
        replica = self._replica
        if replica.now - min(self.renewed_at, self._progress_at) > patience_ticks:
            return "engine-unavailable"
        if replica.disk_is_stuck:
            return "stuck-disk"
        # Finish pending writes first. Resigning earlier would give their clients "outcome unknown".
        is_done = not self.uncommitted and replica.log.applied_index == replica.log.last_index
        return "transfer" if self._successor and is_done else ""

    # -- peers -------------------------------------------------------------------------------

    def _configure(self) -> None:
        replica = self._replica
        self.peers = {
            server.id: self.peers.get(server.id)
            or Progress(next=1, inflight=Inflight(0, 0), heard_at=replica.now)
            for server in replica.configuration.servers
            if server.id != replica.id
        }
        self._send_heartbeats()

    def _send_heartbeats(self) -> None:
        replica = self._replica
        self._heartbeat_at = replica.now
        index = replica.log.last_index
        term = replica.log.last_term
        for peer in self.peers:
            envelope = replica.envelope(peer)
            replica.send(HeartbeatRequest(**envelope, commit_index=index, commit_term=term))

    def handle_report(self, reply: HeartbeatReply) -> None:
        """Record a follower's progress, and send it the entries or snapshot that it needs."""
        log = self._replica.log
        if (progress := self.peers.get(reply.sender)) is not None:
            progress.hear(self._replica.now)
            progress.match = min(reply.last_index, log.last_index)
            progress.condition = reply.condition
            progress.is_blank = not reply.last_index
            if log.first_index <= reply.wanted_index <= log.last_index:
                self._replica.send(
                    relayed_entries(self._replica, reply.sender, reply.wanted_index, BATCH_ENTRIES)
                )
            is_behind = not reply.last_index or 0 < reply.wanted_index < log.first_index
            if is_behind and log.applied_index >= self.noop_index:
                self._replica.snapshots_wanted.append(reply.sender)

    def _voters(self) -> dict[str, Progress]:
        return {peer: each for peer, each in self.peers.items() if peer in self._replica.voters}

    def slowest_index(self) -> int:
        """The lowest last index among this server and the peers that still respond."""
        replica = self._replica
        since = replica.now - replica.config.election_ticks
        matches = [each.match for each in self.peers.values() if each.heard_at > since]
        return min([replica.log.last_index, *matches])

    def transfer(self, target: str | None) -> None:
        """Refuse further proposals, and resign when the earlier ones are applied."""
        voters = self._voters()
        able = {peer: each for peer, each in voters.items() if not each.condition.problem}
        if target in voters and target not in able:
            raise ChangeRejected("cannot lead: it cannot use the log engine", server=target)
        self._successor = choose_target(able or voters, target)

    def end(self) -> None:
        replica = self._replica
        replica.failed_reads += self.reads
        self.reads = []
        if self._successor:
            replica.send(TimeoutNow(**replica.envelope(self._successor)))
