"""The messages between the servers of a cluster, and the values that they store.

Every message has a sender, a receiver, the sender's term and the cluster id (R-4). Messages are
tagged msgspec structs, sent as MessagePack. Receivers ignore unknown fields of newer versions.
"""

import enum
from typing import TypedDict

import msgspec


class EntryKind(enum.IntEnum):
    """The purpose of an entry; only COMMAND changes the state."""

    COMMAND = 0
    NOOP = 1  # a new leader's first entry
    CONFIGURATION = 2
    BARRIER = 3  # once it is applied, so are all entries before it


class Entry(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """One entry of the replicated log."""

    index: int
    term: int
    kind: EntryKind
    data: bytes = b""


class VotingRole(enum.IntEnum):
    VOTER = 0
    LEARNER = 1


class Peer(msgspec.Struct, frozen=True, array_like=True):
    """One server in a configuration."""

    id: str
    address: str  # "ip:port" of its RPC listener
    role: VotingRole = VotingRole.VOTER


class LogPosition(msgspec.Struct, frozen=True, array_like=True, order=True):
    """Term and index of a log's last entry. The greater one is more up to date (thesis 3.6.1)."""

    term: int = 0
    index: int = 0


#: Each `LogGeneration` of the log has its own range of terms, so that leaders before and after a
#: migration never share a term.
TERMS_PER_GENERATION = 1_000_000_000


class LogGeneration(msgspec.Struct, frozen=True, array_like=True):
    """The part of the log between two migrations, and whether Raft or a log engine stores it.

    If `engine` is set but `name` is empty, the cluster is new and its first leader has yet to
    create the log.
    """

    number: int = 0  # how many migrations came before this log generation
    engine: str = ""  # the log engine's name; "" means Raft
    name: str = ""  # the log's name in that engine
    seal: LogPosition = LogPosition()  # the last entry of the previous log generation
    servers_index: int = 0  # index of the last change of the servers before this log generation

    @property
    def first_term(self) -> int:
        return self.number * TERMS_PER_GENERATION

    def has_term(self, term: int) -> bool:
        return term // TERMS_PER_GENERATION == self.number

    def position_of(self, index: int) -> int:
        """Convert a Raft index to a position in the engine's log. Position 1 is the entry that
        migrated the log to the engine (`seal`)."""
        return index - self.seal.index + 1


class Configuration(msgspec.Struct, frozen=True, array_like=True):
    """The cluster's servers, sorted by id.

    `index` is the index of the log entry with this configuration (0: not in the log).
    `log_generation` says where later log entries are stored. An entry that changes the log
    generation is a *seal*.
    """

    servers: tuple[Peer, ...] = ()
    index: int = 0
    log_generation: LogGeneration = msgspec.field(default=LogGeneration(), name="segment")

    @property
    def servers_index(self) -> int:
        """The index of the entry that last changed the list of servers. A migration also writes a
        configuration entry, but does not count as a change."""
        return (
            self.log_generation.servers_index
            if self.index == self.log_generation.seal.index
            else self.index
        )


#: Value of `HardState.voted_for` for a server that gives no vote in that term.
ABSTAINS = "-"


class HardState(msgspec.Struct, frozen=True, array_like=True):
    """The term, and this server's vote in it ("" = none). Must survive every crash."""

    term: int = 0
    voted_for: str = ""


class SnapshotMeta(msgspec.Struct, frozen=True, array_like=True):
    """The position and configuration of a snapshot (R-51). `id` distinguishes snapshots of the same
    index; `size` is in bytes."""

    id: str
    index: int
    term: int
    configuration: Configuration
    size: int = 0
    checksum: str = ""


class EngineCondition(msgspec.Struct, frozen=True, omit_defaults=True):
    """What one server reports about its log engine. The texts are for operators."""

    problem: str = ""  # why the server cannot lead; "" if it can
    warnings: tuple[str, ...] = ()


class Message(msgspec.Struct, frozen=True, kw_only=True, tag=True, omit_defaults=True):
    """Fields of all messages: sender, receiver, the sender's term, and the cluster."""

    sender: str
    receiver: str
    term: int
    cluster_id: str = ""


class Envelope(TypedDict):
    """The fields of `Message`, as keyword arguments."""

    sender: str
    receiver: str
    term: int
    cluster_id: str


class VoteRequest(Message, tag="vote", frozen=True, kw_only=True):
    """Request for a vote. With `pre` it asks for a pre-vote, which raises no terms (R-15); `term`
    is then the term of the planned election. `transfer` marks an election that the leader itself
    asked for (R-16, R-47)."""

    last_index: int
    last_term: int
    pre: bool = False
    transfer: bool = False


class VoteReply(Message, tag="vote-reply", frozen=True, kw_only=True):
    granted: bool
    pre: bool = False


class AppendRequest(Message, tag="append", frozen=True, kw_only=True):
    """Entries that follow (`prev_index`, `prev_term`). `round` is the leader's latest heartbeat
    round. The reply repeats it, which confirms reads and leases (R-35, R-36)."""

    prev_index: int
    prev_term: int
    entries: tuple[Entry, ...] = ()
    commit_index: int = 0
    round: int = 0


class AppendReply(Message, tag="append-reply", frozen=True, kw_only=True):
    """A follower's answer to an `AppendRequest`.

    On success, `match_index` is the last index of the request, not of the follower's log (R-24). A
    rejection names the follower's last entry that may still match, so that the leader can skip
    whole terms (R-26).
    """

    success: bool
    match_index: int = 0  # on success
    rejected_prev: int = 0  # on rejection: the prev_index that did not match
    last_index: int = 0  # the follower's last index
    conflict_index: int = 0  # the follower's last index before prev_index with a term <= prev_term
    conflict_term: int = 0  # the follower's term at `conflict_index`
    round: int = 0  # the latest heartbeat round that the follower has seen in this term


class HeartbeatRequest(Message, tag="heartbeat", frozen=True, kw_only=True):
    """The leader's periodic sign of life.

    Under Raft, `commit_index` is capped at the peer's last matching entry (R-29). On a log engine
    there is no cap.
    """

    commit_index: int = 0
    round: int = 0
    commit_term: int = 0  # the term at `commit_index`; only set on a log engine


class HeartbeatReply(Message, tag="heartbeat-reply", frozen=True, kw_only=True):
    round: int = 0
    last_index: int = 0
    #: Only used with a log engine: the sender's problems with the engine. A sender that cannot
    #: reach the engine asks the leader for the entries from `wanted_index` on.
    condition: EngineCondition = EngineCondition()
    wanted_index: int = 0


class SnapshotChunk(Message, tag="snapshot", frozen=True, kw_only=True):
    """One chunk of a snapshot, at `offset`. The driver sends, receives and assembles the chunks.
    The core sees a chunk only without its data, as a sign that the leader is alive."""

    meta: SnapshotMeta
    offset: int = 0
    data: bytes = b""
    checksum: int = 0  # crc32 of data
    done: bool = False


class SnapshotReply(Message, tag="snapshot-reply", frozen=True, kw_only=True):
    """Acknowledges the first `offset` bytes of a snapshot. `refused` ends the transfer."""

    snapshot_id: str
    offset: int = 0
    refused: bool = False


class TimeoutNow(Message, tag="timeout-now", frozen=True, kw_only=True):
    """Asks the receiver to campaign at once, to take over the leadership (R-47)."""


class Sealed(Message, tag="sealed", frozen=True, kw_only=True):
    """Tells a server that missed a migration that the migration's entry (seal) is committed."""

    seal: LogPosition


class Probe(Message, tag="probe", frozen=True, kw_only=True):
    """A ping between servers on a log engine, so that each knows which others it reaches."""

    hears_receiver: bool = False
    generation: int = 0  # the highest failover count of the engine that the sender knows


class LogQuestion(Message, tag="log-question", frozen=True, kw_only=True):
    """Asks a server on a log engine where its log ends. The `LogReport` repeats `number`.

    With `is_challenge`, the server answers only if it can read `number` from its engine. That
    proves that both use the same database.
    """

    number: int
    is_challenge: bool = False


class LogReport(Message, tag="log-report", frozen=True, kw_only=True):
    """The end of a server's log, and what the server knows about its engine."""

    position: LogPosition
    number: int = 0  # from the `LogQuestion`; 0 if the report was not asked for
    generation: int = 0  # the highest failover count of the engine that the sender knows
    is_leader: bool = False
    is_diverged: bool = False
    has_lost_entries: bool = False  # the engine's log ends before `position`


AnyMessage = (
    VoteRequest
    | VoteReply
    | AppendRequest
    | AppendReply
    | HeartbeatRequest
    | HeartbeatReply
    | SnapshotChunk
    | SnapshotReply
    | TimeoutNow
    | Sealed
    | Probe
    | LogQuestion
    | LogReport
)
