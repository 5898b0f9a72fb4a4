"""One server's state in any role: term, vote, log, configuration, and outgoing messages.

The role modules (`follower`, `leader`) change a `Replica`; `core` owns it and changes the role.
This module also enforces the one rule for all votes and acknowledgements: a message that
depends on data which is not durable yet leaves only after the sync (consensus.md, section 3).
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from registry.raft.config import RaftConfig
from registry.raft.log import RaftLog
from registry.raft.membership import decode_configuration, voter_ids
from registry.raft.messages import (
    AnyMessage,
    AppendReply,
    Configuration,
    Entry,
    EntryKind,
    Envelope,
    HardState,
)
from registry.raft.ready import ReadState

#: Entries to read at a time when searching for an older configuration.
_SEARCH_ENTRIES = 256


@dataclass(slots=True)
class PendingWrite:
    """The disk write of one `Ready`, until it is synced."""

    token: int
    last_index: int  # the last index that this write makes durable; a truncation lowers it
    hard_state: HardState  # the term and vote that this write makes durable
    tick: int


class Writes:
    """The writes that are not known to be durable yet, in the order in which they end (R-3)."""

    __slots__ = ("_under_way",)

    def __init__(self) -> None:
        self._under_way: deque[PendingWrite] = deque()

    def add(self, write: PendingWrite) -> None:
        assert not self._under_way or self._under_way[-1].token < write.token, "writes keep order"
        self._under_way.append(write)

    def cut(self, last_index: int) -> None:
        """Record that the log was truncated after `last_index`.

        Pending writes then no longer make the entries after that index count as durable.
        """
        for write in self._under_way:
            write.last_index = min(write.last_index, last_index)

    def complete(self, token: int) -> PendingWrite | None:
        """Remove the durable writes up to `token`. Returns the last one, None without any."""
        done = None
        while self._under_way and self._under_way[0].token <= token:
            done = self._under_way.popleft()
        return done

    def waiting_since(self) -> int | None:
        """The tick at which the oldest write began; None if there is none."""
        return self._under_way[0].tick if self._under_way else None


class Replica:
    """Mutable state shared by the parts of one core; owned by `RaftCore`."""

    __slots__ = (
        "_initial_configuration",
        "after",
        "at_once",
        "config",
        "configuration",
        "durable_hard_state",
        "failed_reads",
        "hard_state",
        "id",
        "is_sealed",
        "leader_round",
        "log",
        "now",
        "reads",
        "snapshots_wanted",
        "voters",
        "writes",
    )

    def __init__(
        self, config: RaftConfig, log: RaftLog, hard_state: HardState, configuration: Configuration
    ) -> None:
        self.config = config
        self.id = config.id
        self.log = log
        self.hard_state = hard_state
        self.durable_hard_state = hard_state
        self.now = 0  # ticks since this core was created
        self.leader_round = 0  # the latest heartbeat round of our leader in this term
        self.writes = Writes()
        self._initial_configuration = configuration
        self.set_configuration(configuration)
        # The content of the next Ready.
        self.at_once: list[AnyMessage] = []
        self.after: list[AnyMessage] = []
        self.reads: list[ReadState] = []
        self.failed_reads: list[int] = []
        self.snapshots_wanted: list[str] = []

    @property
    def term(self) -> int:
        return self.hard_state.term

    @property
    def is_voter(self) -> bool:
        return self.id in self.voters

    @property
    def is_being_removed(self) -> bool:
        """Whether the latest configuration, not known to be committed, removes this voter."""
        latest = self.configuration
        if latest.index <= self.log.commit_index or self.is_voter:
            return False
        return self.id in voter_ids(self.configuration_before(latest.index))

    def set_hard_state(self, term: int, voted_for: str = "") -> None:
        """Set term and vote. Send any message that relies on them through `send_when_durable`.

        A higher term also drops unsent votes and acknowledgements, because the data that they vouch
        for may never be written.
        """
        assert term >= self.hard_state.term, "the term never falls (I-6)"
        if term > self.hard_state.term:
            self.after.clear()
            self.leader_round = 0
        else:
            assert self.hard_state.voted_for in ("", voted_for), "one vote in each term (I-9)"
        self.hard_state = HardState(term, voted_for)

    # -- messages ----------------------------------------------------------------------------

    def envelope(self, receiver: str) -> Envelope:
        cluster_id = self.config.cluster_id
        return Envelope(sender=self.id, receiver=receiver, term=self.term, cluster_id=cluster_id)

    def send(self, message: AnyMessage) -> None:
        """Send a message that needs no durable data."""
        self.at_once.append(message)

    def send_when_durable(self, message: AnyMessage, log_index: int = 0) -> None:
        """Send a message that depends on our term, our vote, and our log up to `log_index`: now if
        these are durable, otherwise after the next sync."""
        is_durable = (
            self.hard_state == self.durable_hard_state and log_index <= self.log.durable_index
        )
        if is_durable:
            self.at_once.append(message)
        else:
            self.after.append(message)

    @property
    def disk_is_stuck(self) -> bool:
        """Whether a sync has been running for longer than the election timeout (R-29)."""
        since = self.writes.waiting_since()
        return since is not None and self.now - since > self.config.election_ticks

    # -- log and configuration ---------------------------------------------------------------

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries. A configuration among them is in effect at once (R-40)."""
        assert entries[-1].term <= self.hard_state.term, "no entry is from a future term"
        self.log.append(entries)
        configuration = EntryKind.CONFIGURATION
        for entry in entries:
            if entry.kind is configuration:
                self.set_configuration(decode_configuration(entry))

    def truncate(self, index: int) -> None:
        """Drop entries from `index` on, and restore the configuration before them (R-40)."""
        self.log.truncate(index)
        self.writes.cut(index - 1)
        # Drop acknowledgements of the removed entries: these will never be written.
        self.after = [
            m for m in self.after if not (isinstance(m, AppendReply) and m.match_index >= index)
        ]
        if self.configuration.index >= index:
            self.set_configuration(self.configuration_before(index))

    def set_configuration(self, configuration: Configuration) -> None:
        self.configuration = configuration
        self.voters = voter_ids(configuration)
        self.is_sealed = configuration.log_generation.number > self.config.log_generation.number

    def configuration_before(self, index: int) -> Configuration:
        """The configuration that was in effect just before the entry at `index`.

        Searches the log backwards, which is slow only if the previous membership change is far
        back. The search is rare, and stops at the start of the compacted log.
        """
        high = index
        while high > self.log.first_index:
            low = max(self.log.first_index, high - _SEARCH_ENTRIES)
            for entry in reversed(self._entries(low, high)):
                if entry.kind is EntryKind.CONFIGURATION:
                    return decode_configuration(entry)
            high = low
        if (meta := self.log.snapshot_meta) is not None:
            return meta.configuration
        # The log has no configuration entry: use the configuration that the core started with.
        return self._initial_configuration

    def _entries(self, low: int, high: int) -> list[Entry]:
        found: list[Entry] = []
        while low < high:
            part = self.log.entries(low, high, self.config.max_apply_bytes)
            found += part
            low = part[-1].index + 1
        return found
