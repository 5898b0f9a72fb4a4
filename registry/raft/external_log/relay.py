"""Lets a follower that cannot reach the engine get its entries from the leader instead.

If the follower cannot reach a leader either, it asks the other servers whether it is behind.

    follower                                            leader
    HeartbeatReply(wanted_index) ─────────────────────>
                                 <───────────────────── AppendRequest(committed entries)

    follower without a leader                           any server with a leader and more entries
    VoteRequest(pre) ─────────────────────────────────>
                                 <───────────────────── VoteReply(refused)

The follower asks for each batch, so the leader keeps no state for it.
"""

from collections.abc import Sequence

from registry.raft.log import RaftLog
from registry.raft.messages import AppendRequest, Entry, VoteRequest
from registry.raft.replica import Replica


def relayed_entries(replica: Replica, peer: str, index: int, count: int) -> AppendRequest:
    """Build a request with up to `count` entries from `index`, which the log must have.

    It repeats the previous entry for comparison. Comparing terms is not enough, because an engine
    that lost entries may reuse a term.
    """
    log = replica.log
    high = min(log.last_index + 1, index + count)
    entries = list(log.entries(index, high, replica.config.max_append_bytes))
    if index > log.first_index:
        entries[:0] = log.entries(index - 1, index, 0)
    before = entries[0].index - 1
    return AppendRequest(
        **replica.envelope(peer),
        prev_index=before,
        prev_term=log.term(before) or 0,
        entries=tuple(entries),
    )


def contradicts(log: RaftLog, entries: Sequence[Entry]) -> bool:
    """Whether `entries` and the log differ at the last index that both have."""
    index = min(log.last_index, entries[-1].index)
    if index < max(entries[0].index, log.first_index - 1):
        return False
    entry = entries[index - entries[0].index]
    if index < log.first_index:
        return log.term(index) != entry.term
    return log.entries(index, index + 1, 0)[0] != entry


def continues(log: RaftLog, request: AppendRequest) -> bool:
    """Whether a well-formed request has new entries, and they belong to this log's history."""
    if not request.prev_index <= log.last_index < request.prev_index + len(request.entries):
        return False
    is_after_ours = log.term(request.prev_index) in (None, request.prev_term)
    return is_after_ours and not contradicts(log, request.entries)


def ask_whether_behind(replica: Replica) -> None:
    """Send a pre-vote to all servers, only to learn whether they have newer entries."""
    position = replica.log.position
    for server in replica.configuration.servers:
        if server.id != replica.id:
            envelope = replica.envelope(server.id)
            replica.send(
                VoteRequest(
                    **envelope, last_index=position.index, last_term=position.term, pre=True
                )
            )


class Lag:
    """Measures how long other servers have shown newer entries while our log has not grown.

    A single message that shows newer entries (a *sign*) proves nothing: when all servers lose the
    engine at once, some of them lack the last entries.
    """

    def __init__(self) -> None:
        self._index = 0  # our last index during the current measurement
        self._first_at = self._last_at = 0  # ticks of the first and the latest sign

    def note_sign(self, last_index: int, now: int) -> None:
        if last_index != self._index:
            self._index = last_index
            self._first_at = now
        self._last_at = now

    def ticks(self, last_index: int) -> int:
        """For how many ticks other servers have shown entries after our `last_index`, or 0."""
        return self._last_at - self._first_at if last_index == self._index else 0
