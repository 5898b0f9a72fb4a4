"""Timing and limits of the shell; those of the core are in `registry.raft.config`."""

import msgspec

from registry.values.sizes.value_room import USUAL


class RaftSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Timing and limits (consensus.md, section 17)."""

    election_timeout_ms: int = 5000
    #: The longest time for which a server refuses to vote after hearing from the leader. Without
    #: this cap it would be the election timeout, and a high `raft_multiplier` would slow down the
    #: failover after a crash.
    stickiness_ms_max: int = 1000
    #: The largest entry that this server proposes. It accepts larger entries from a leader.
    entry_bytes_max: int = USUAL.entry_bytes
    proposals_max: int = 4096
    proposal_bytes_max: int = 32 << 20
    #: The most queued messages from peers. More are dropped, and Raft sends them again.
    messages_max: int = 8192
    compaction_threshold_entries: int = 16_384
    compaction_threshold_bytes: int = 64 << 20
    compaction_interval_ms: int = 30_000
    #: Entries kept in a compacted log for slow followers: at most this number, and at most this
    #: size.
    trailing_entries: int = 10_240
    trailing_bytes: int = 32 << 20
    snapshot_chunk_bytes: int = 256 << 10
    snapshot_bytes_per_second: int = 64 << 20
    #: The timeout of a snapshot transfer. Until the transfer ends, the log entries after the
    #: snapshot cannot be compacted (R-54).
    snapshot_transfer_ms_max: int = 600_000

    @classmethod
    def scaled(cls, raft_multiplier: int = 5) -> RaftSettings:
        """The timing of `performance.raft_multiplier`, 1 (fast machines) to 10."""
        return cls(election_timeout_ms=1000 * raft_multiplier)

    @property
    def tick_ms(self) -> float:
        return min(50.0, self.election_timeout_ms / 20)

    @property
    def election_ticks(self) -> int:
        return round(self.election_timeout_ms / self.tick_ms)

    @property
    def sticky_ticks(self) -> int:
        return min(self.election_ticks, round(self.stickiness_ms_max / self.tick_ms))

    @property
    def heartbeat_ticks(self) -> int:
        """The heartbeat interval: a tenth of the election timeout.

        It is capped at a quarter of the stickiness, so that a lease survives a lost heartbeat.
        """
        return max(1, min(self.election_ticks // 10, self.sticky_ticks // 4))
