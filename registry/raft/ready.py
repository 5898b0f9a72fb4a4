"""`Ready`: everything that a core wants done, in one value (R-1). A core has no other effects.

`registry.raft.shell.loop` executes one `Ready` after another, in this order:

    send  now              (append requests may leave before our own disk is done, section 3)
    write hard_state, entries, snapshot     -- as one batch, then sync (group commit, R-11)
    core.persisted(token)                   -- may release more work
    send  after            (votes, acknowledgements: only once the above is durable)
    apply committed        (in order, once; then core.applied(index))
    answer reads           (each once applied >= its index)
"""

import enum

import msgspec

from registry.raft.messages import AnyMessage, Entry, HardState, SnapshotMeta


class RaftRole(enum.Enum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class ReadState(msgspec.Struct, frozen=True):
    """A confirmed read with the caller's `context`. Answer it once applied >= `index`."""

    context: int
    index: int


_EXPLANATIONS = {
    "asked-to": "there is no active leader",
    "binding-lost": "the log engine no longer accepts this server",
    "clock-jumped": "the process or the machine was paused",
    "cut-off": "cut off from the other servers",
    "diverged": "this server's log differs from the log engine's",
    "engine-unavailable": "the log engine is unavailable",
    "entries-lost": "the log engine lost entries",
    "foreign-entries": "another server wrote to the log engine",
    "higher-term": "another server has a newer term",
    "leader-heard": "heard from the leader",
    "lease-acquired": "acquired the log engine's lease",
    "lease-lost": "lost the log engine's lease",
    "lease-unused": "cannot use the log engine's lease",
    "migration": "the log was migrated",
    "no-quorum": "lost contact with a majority of the voters",
    "pre-votes-won": "won the pre-vote",
    "removed": "no longer a voter",
    "repeated-epoch": "the log engine reused an epoch",
    "stuck-disk": "the disk is not responding",
    "timeout": "timed out waiting for a leader",
    "transfer": "leadership is being transferred",
    "votes-lost": "lost the election",
    "votes-won": "won the election",
}


class RoleChange(msgspec.Struct, frozen=True):
    """A new role or a new leader of this server."""

    role: RaftRole
    term: int
    leader_id: str  # "" = unknown
    reason: str  # a key of `_EXPLANATIONS`, or free text

    @property
    def explanation(self) -> str:
        """The reason in plain words, for the log."""
        return _EXPLANATIONS.get(self.reason, self.reason)

    @property
    def is_transfer(self) -> bool:
        """Whether the leader itself has asked for the change."""
        return self.reason == "transfer"


class Ready(msgspec.Struct, frozen=True, kw_only=True):
    token: int
    hard_state: HardState | None = None
    #: Entries to append. Existing ones from `entries[0].index` on are replaced in the same batch
    #
    entries: tuple[Entry, ...] = ()
    #: A snapshot to install, which replaces the log and the state up to its index.
    snapshot: SnapshotMeta | None = None
    now: tuple[AnyMessage, ...] = ()
    after: tuple[AnyMessage, ...] = ()
    committed: tuple[Entry, ...] = ()
    reads: tuple[ReadState, ...] = ()
    #: Contexts of reads that failed because leadership was lost.
    failed_reads: tuple[int, ...] = ()
    role_change: RoleChange | None = None
    #: Peers that need a snapshot transfer.
    snapshots_wanted: tuple[str, ...] = ()
