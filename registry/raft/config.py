"""Limits and timing of one Raft core."""

import msgspec

from registry.raft.messages import LogGeneration
from registry.values.sizes.value_room import USUAL


class RaftConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Limits and timing of one core. Times are in ticks; T, the election timeout, is
    `election_ticks`."""

    id: str
    cluster_id: str = ""
    #: The part of the log that this core works on. Migrating the log to or from a log engine starts
    #: a new log generation, which needs a new core.
    log_generation: LogGeneration = LogGeneration()
    election_ticks: int = 20
    #: Leader stickiness: for this long after hearing from the leader, a server refuses to help
    #: replace it (R-15, R-16). Read leases rely on that. 0 means the election timeout.
    sticky_ticks: int = 0
    heartbeat_ticks: int = 2
    max_entries_per_append: int = 64
    max_append_bytes: int = 1 << 20
    #: The most unanswered appends per peer (R-27). For a learner the limit is a quarter (R-30).
    max_inflight_messages: int = 256
    max_inflight_bytes: int = 4 << 20
    #: The most proposals that may be waiting to be applied; more raise `Overloaded` (R-5).
    max_proposals: int = 4096
    max_proposal_bytes: int = 32 << 20
    #: The largest entry: the API's limit for a transaction, plus its encoding (R-69).
    max_entry_bytes: int = USUAL.entry_bytes
    #: The most bytes of committed entries in one `Ready`, and how many such batches may wait for
    #: `applied`. So entries do not pile up in memory if the state machine is slow.
    max_apply_bytes: int = 8 << 20
    max_apply_batches: int = 64
    #: The most reads that may wait for a heartbeat round or for the first commit of the term.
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
        """`sticky_ticks`, or the election timeout if that is 0."""
        return self.sticky_ticks or self.election_ticks

    @property
    def lease_ticks(self) -> int:
        """The length of a read lease; 0 or less means no leases (R-36, R-37).

        It is the stickiness, minus the possible clock drift, minus one tick of counting error.
        """
        drift = -(-self.stickiness_ticks * self.clock_drift_percent // 100)
        return self.stickiness_ticks - drift - 1
