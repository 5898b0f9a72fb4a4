"""The leader's view of each peer's log, and the limits for unanswered appends.

    PROBE      the last matching entry is unknown: one append at a time, from `next`
    REPLICATE  it is known: appends are pipelined, `next` runs ahead of the replies
    SNAPSHOT   the peer needs entries that are compacted: no appends until it has a snapshot

        PROBE ──success──> REPLICATE ──rejection, loss──> PROBE (from match + 1)
        PROBE or REPLICATE ──entry is compacted──> SNAPSHOT ──installed, failed──> PROBE

Source: Ongaro thesis, sections 3.5 and 10.2.1.
"""

import enum
from collections import deque
from dataclasses import dataclass, field

import msgspec

from registry.raft.messages import EngineCondition


class ProgressState(enum.Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


@dataclass(slots=True)
class Inflight:
    """Unanswered appends: a sliding window, limited in messages and bytes (R-27)."""

    messages_max: int
    bytes_max: int
    bytes_sent: int = 0
    _sent: deque[tuple[int, int]] = field(default_factory=deque)  # (last index, bytes), ascending

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def is_full(self) -> bool:
        # Checked before sending, so an empty window accepts even a message over `bytes_max`.
        return len(self._sent) >= self.messages_max or self.bytes_sent >= self.bytes_max

    @property
    def room_bytes(self) -> int:
        return self.bytes_max - self.bytes_sent

    def add(self, last_index: int, size_bytes: int) -> None:
        self._sent.append((last_index, size_bytes))
        self.bytes_sent += size_bytes

    def free_up_to(self, index: int) -> None:
        """Remove the messages whose entries all lie at or below `index`: they are answered."""
        sent = self._sent
        while sent and sent[0][0] <= index:
            self.bytes_sent -= sent.popleft()[1]

    def free_one(self) -> None:
        """Remove the oldest message: it counts as lost."""
        self.bytes_sent -= self._sent.popleft()[1]

    def clear(self) -> None:
        self._sent.clear()
        self.bytes_sent = 0


class ProgressView(msgspec.Struct, frozen=True):
    """A frozen copy of one peer's progress, for reports and drivers."""

    state: ProgressState
    match: int
    next: int
    last_index: int
    inflight: int
    ticks_since_heard: int
    is_voter: bool
    is_departing: bool
    condition: EngineCondition = EngineCondition()
    is_blank: bool = False
    has_replied: bool = False


@dataclass(slots=True)
class Progress:
    """The leader's view of one peer's log.

    Invariant: 0 <= match < next.
    """

    next: int  # index of the next entry to send
    inflight: Inflight
    heard_at: int  # tick of the peer's last reply; initially, of our election
    match: int = 0  # highest index known to match our log and be durable on the peer; 0 = unknown
    state: ProgressState = ProgressState.PROBE
    is_probe_sent: bool = False  # in PROBE: send no more until the peer replies
    acked_round: int = 0  # highest heartbeat round that the peer has answered
    commit_sent: int = 0  # highest commit index sent to the peer
    last_index: int = 0  # the last index that the peer has reported; only a hint
    is_blank: bool = False  # whether the peer's last reply reported an empty log
    has_replied: bool = False  # whether `heard_at` is the time of a reply
    since_round: int = 0  # ignore replies to earlier rounds: the peer may have restarted since
    departs_at: int = 0  # tick at which a removed peer is dropped; 0 = not removed
    # The engine problems that the peer last reported.
    condition: EngineCondition = field(default_factory=EngineCondition)

    @property
    def is_paused(self) -> bool:
        """Whether no append may be sent now."""
        if self.state is ProgressState.REPLICATE:
            return self.inflight.is_full
        return self.state is ProgressState.SNAPSHOT or self.is_probe_sent

    def hear(self, now: int) -> None:
        self.heard_at = now
        self.has_replied = True

    def become_probe(self) -> None:
        """Go back to probing, from the last entry that the peer confirmed (R-27)."""
        self.state = ProgressState.PROBE
        self.next = self.match + 1
        self.is_probe_sent = False
        self.inflight.clear()

    def connection_lost(self, next_round: int) -> bool:
        """Treat appends in flight as lost and `match` as unknown until a reply to `next_round` or
        later. Returns whether `match` was known before.

        The state of a snapshot transfer is reported separately.
        """
        if self.state is ProgressState.REPLICATE:
            self.become_probe()
        was_known = self.match > 0
        self.match = self.commit_sent = 0
        self.since_round = next_round  # replies from before a restart may still arrive
        return was_known

    def become_snapshot(self) -> None:
        self.state = ProgressState.SNAPSHOT
        self.is_probe_sent = False
        self.inflight.clear()

    def sent(self, last_index: int, size_bytes: int) -> None:
        """Record that an append with entries up to `last_index` was sent."""
        assert not self.is_paused, "a paused peer gets no append (I-16)"
        assert self.match < self.next <= last_index + 1, "appends continue after the match"
        if self.state is ProgressState.REPLICATE:
            self.next = last_index + 1
            self.inflight.add(last_index, size_bytes)
        else:
            self.is_probe_sent = True

    def succeeded(self, match_index: int) -> bool:
        """Record that the peer has all entries up to `match_index`; returns whether that is new.

        Late and repeated replies never lower any value (R-24).
        """
        is_news = match_index > self.match
        if is_news:
            self.match = match_index
            self.next = max(self.next, match_index + 1)
        if self.state is ProgressState.REPLICATE:
            self.inflight.free_up_to(match_index)
        elif self.state is ProgressState.PROBE and match_index + 1 >= self.next:
            # The reply covers the probed entry, so the logs match there.
            self.state = ProgressState.REPLICATE
            self.next = self.match + 1
            self.is_probe_sent = False
        return is_news

    def refused(self, rejected_prev: int, retry_from: int) -> bool:
        """Handle the rejection of an append after `rejected_prev`, and continue from `retry_from`.
        Returns False for stale and repeated rejections, which change nothing (R-26, R-28)."""
        if self.state is ProgressState.REPLICATE:
            if rejected_prev <= self.match or rejected_prev >= self.next:
                return False
            self.become_probe()
            return True
        if self.state is ProgressState.SNAPSHOT or rejected_prev != self.next - 1:
            return False
        self.next = max(self.match + 1, min(retry_from, rejected_prev))
        self.is_probe_sent = False
        return True

    def heartbeat_answered(self) -> None:
        """Allow one more append. The peer has answered a heartbeat, so the appends that it has not
        answered may have been lost (R-27)."""
        self.is_probe_sent = False
        if self.state is ProgressState.REPLICATE and self.inflight.is_full:
            self.inflight.free_one()

    def snapshot_finished(self, index: int) -> None:
        """End the snapshot state: the peer has a snapshot up to `index` (0: it failed)."""
        if self.state is not ProgressState.SNAPSHOT:
            return
        self.become_probe()
        self.next = max(self.next, index + 1)
        # After a failure, wait for a reply of any kind before the next attempt.
        self.is_probe_sent = index == 0

    def view(self, now: int, *, is_voter: bool) -> ProgressView:
        return ProgressView(
            state=self.state,
            match=self.match,
            next=self.next,
            last_index=self.last_index,
            is_blank=self.is_blank,
            has_replied=self.has_replied,
            inflight=len(self.inflight),
            ticks_since_heard=now - self.heard_at,
            is_voter=is_voter,
            is_departing=self.departs_at > 0,
            condition=self.condition,
        )
