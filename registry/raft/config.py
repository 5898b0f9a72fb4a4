"""Limits and timing of one Raft core."""

from __future__ import annotations

import msgspec

from registry.raft.messages import Segment
from registry.values.value_room import USUAL


class RaftConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Limits and timing of one core. Times are in ticks; T, the election timeout, is
    `election_ticks`."""

    id: str
    cluster_id: str = ""
    #: A core serves one segment of the log. After a seal, the driver creates the next core.
    segment: Segment = Segment()
    election_ticks: int = 20
    #: Leader stickiness: a server that heard from the leader within this time refuses to help
    #: replace it (R-15, R-16). 0 means T. Leases rest on it, and after a known death of the leader
    #: an election waits only this long.
    sticky_ticks: int = 0
    heartbeat_ticks: int = 2
    max_entries_per_append: int = 64
    max_append_bytes: int = 1 << 20
    #: Window of unanswered appends per peer (R-27). A learner gets a quarter of it (R-30).
    max_inflight_messages: int = 256
    max_inflight_bytes: int = 4 << 20
    #: Own proposals that are not yet applied; further ones raise `Overloaded` (R-5).
    max_proposals: int = 4096
    max_proposal_bytes: int = 32 << 20
    #: Size of one entry: the API's limit for a transaction, plus its encoding (R-69).
    max_entry_bytes: int = USUAL.entry_bytes
    #: Size of the committed entries in one `Ready`, and how many such batches may wait for
    #: `applied`. A slow state machine thus delays further entries instead of filling the memory.
    max_apply_bytes: int = 8 << 20
    max_apply_batches: int = 64
    #: Reads that wait for a heartbeat round or for the first commit of the term.
    max_reads: int = 65_536
    pre_vote: bool = True
    check_quorum: bool = True
    lease_reads: bool = True
    #: Assumed maximum difference between the rates of two clocks (R-37).
    clock_drift_percent: int = 10
    #: A learner can be promoted if it is at most this many entries behind (R-43).
    max_trailing_for_promotion: int = 250

    def __post_init__(self) -> None:
        if not 0 < self.heartbeat_ticks < self.stickiness_ticks <= self.election_ticks:
            raise ValueError(
                "a heartbeat must be shorter than the election timeout and stickiness, which must "
                "not be longer than the election timeout"
            )

    @property
    def stickiness_ticks(self) -> int:
        """`sticky_ticks`, or T if that is 0."""
        return self.sticky_ticks or self.election_ticks

    @property
    def lease_ticks(self) -> int:
        """The length of a lease: stickiness less the clock drift, rounded up, and less one tick of
        counting error (R-36, R-37). At 0 or less there are no leases."""
        drift = -(-self.stickiness_ticks * self.clock_drift_percent // 100)
        return self.stickiness_ticks - drift - 1
