"""How a follower handles a leader's messages (thesis 3.5; R-23 to R-26, R-52).

The caller has already checked the term and accepted the sender as leader.
"""

from registry.raft.invariants import InvariantViolated
from registry.raft.messages import (
    AppendReply,
    AppendRequest,
    HeartbeatReply,
    HeartbeatRequest,
    SnapshotMeta,
)
from registry.raft.replica import Replica


def is_well_formed(request: AppendRequest) -> bool:
    """Whether the entries follow `prev_index` without gaps, and have terms that are possible for a
    leader in the request's term."""
    term = request.prev_term
    for index, entry in enumerate(request.entries, request.prev_index + 1):
        if entry.index != index or not term <= entry.term <= request.term:
            return False
        term = entry.term
    return True


def handle_append(replica: Replica, request: AppendRequest) -> None:
    """Append the leader's entries, replace conflicting ones, and reply."""
    log = replica.log
    replica.leader_round = max(replica.leader_round, request.round)
    if request.entries and replica.disk_is_stuck:
        return  # drop the append, or unsynced entries would fill the memory
    prev_term = log.term(request.prev_index)
    if request.prev_index > log.commit_index:
        if prev_term != request.prev_term:
            _refuse(replica, request)
            return
    else:
        _validate_committed(replica, request)
    entries = request.entries
    verified = request.prev_index + len(entries)
    position = log.first_conflict(entries)
    if position < len(entries):
        fresh = entries[position:]
        if fresh[0].index <= log.last_index:
            replica.truncate(fresh[0].index)
        replica.append(fresh)
    # Commit only up to `verified`: our later entries may not be in the leader's log.
    log.commit_to(min(request.commit_index, verified))
    _accept(replica, request.sender, verified)


def _validate_committed(replica: Replica, request: AppendRequest) -> None:
    """Raise `InvariantViolated` if the append contradicts entries that are committed here.

    Raft rules that out, but each survivor of a manual recovery commits its own entries (R-59).
    Comparing the last shared entry is enough, because equal entries have equal predecessors (R-23).
    """
    log = replica.log
    count = min(log.commit_index - request.prev_index, len(request.entries))
    index = request.prev_index + count
    leader_term = request.entries[count - 1].term if count else request.prev_term
    # The term of a compacted entry is unknown, but it cannot exceed the term of a later entry.
    own_index = max(index, log.first_index - 1)
    term = log.term(own_index) or 0
    if leader_term > term or (leader_term < term and own_index == index):
        raise InvariantViolated(
            "the leader's log differs from what is committed here. Move this server's data "
            "directory away and start it again, so that the leader sends its data",
            index=index,
            term=term,
            leader_term=leader_term,
        )


def _accept(replica: Replica, leader: str, match_index: int) -> None:
    assert match_index <= replica.log.last_index, "only entries in the log are acknowledged (I-10)"
    replica.send_when_durable(
        AppendReply(
            sender=replica.id,
            receiver=leader,
            term=replica.term,
            cluster_id=replica.config.cluster_id,
            success=True,
            match_index=match_index,
            last_index=replica.log.last_index,
            round=replica.leader_round,
        ),
        log_index=match_index,
    )


def _refuse(replica: Replica, request: AppendRequest) -> None:
    """Reject the append, with a hint where the logs may still match (R-26).

    The hint is our last earlier entry whose term is at most `prev_term`. Entries with higher terms
    cannot be in the leader's log before `prev_index`.
    """
    log = replica.log
    hint = log.last_index_with_term_up_to(request.prev_term, request.prev_index - 1)
    replica.send_when_durable(
        AppendReply(
            **replica.envelope(request.sender),
            success=False,
            rejected_prev=request.prev_index,
            last_index=log.last_index,
            conflict_index=hint,
            conflict_term=log.term(hint) or 0,
            round=replica.leader_round,
        )
    )


def handle_heartbeat(replica: Replica, request: HeartbeatRequest) -> None:
    """Adopt the heartbeat's commit index and reply. The leader never sends a commit index beyond
    the entries that we have acknowledged (R-29)."""
    replica.leader_round = max(replica.leader_round, request.round)
    replica.log.commit_to(request.commit_index)
    replica.send_when_durable(
        HeartbeatReply(
            sender=replica.id,
            receiver=request.sender,
            term=replica.term,
            cluster_id=replica.config.cluster_id,
            round=request.round,
            last_index=replica.log.last_index,
        )
    )


def handle_snapshot(replica: Replica, meta: SnapshotMeta, sender: str) -> None:
    """Install a snapshot, or only raise the commit index if the log has its entries (R-52)."""
    log = replica.log
    if meta.index <= log.commit_index:
        _accept(replica, sender, log.commit_index)
        return
    if log.term(meta.index) == meta.term:
        # Keep the log. It already has all entries of the snapshot, and may have later entries that
        # we have acknowledged.
        log.commit_to(meta.index)
    else:
        replica.writes.cut(log.commit_index)
        log.restore(meta)
        replica.set_configuration(meta.configuration)
    _accept(replica, sender, meta.index)
