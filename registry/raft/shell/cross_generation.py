"""Messages between servers that are in different log generations, after a migration.

A term belongs to one log generation, and a core never sees a term of another one. So a server that
missed a seal stays a correct member of its old log generation, until it moves on in one step:

    from an earlier log generation    answer with `Sealed`, which commits the seal if the sender has
    it from a later log generation       buffer it for the next core; if none comes, ask for a
    snapshot

See `registry/raft/external_log/DESIGN.md`.
"""

import math
from collections import deque
from collections.abc import Callable

from registry.raft.core import RaftCore
from registry.raft.messages import (
    AnyMessage,
    AppendReply,
    AppendRequest,
    Envelope,
    HeartbeatReply,
    HeartbeatRequest,
    Sealed,
    SnapshotChunk,
    VoteReply,
    VoteRequest,
)
from registry.raft.ready import RaftRole
from registry.raft.shell.compaction import Compaction
from registry.raft.shell.parts import ShellParts

#: The most messages kept for the next log generation: enough for an election and the first appends.
_BUFFERED_MAX = 16

#: How many election timeouts without a chunk pass before we ask another candidate for a snapshot.
#: Two transfers at a time would discard each other's chunks.
_CANDIDATE_TIMEOUTS = 4


class CrossGenerationMessages:
    """Handles messages from servers that are a log migration ahead of or behind this server."""

    def __init__(
        self, parts: ShellParts, compaction: Compaction, clock: Callable[[], float]
    ) -> None:
        self._parts = parts
        self._compaction = compaction
        self._clock = clock
        self._early: deque[AnyMessage] = deque(maxlen=_BUFFERED_MAX)
        self._asks_from_s = 0.0
        self._transfer_at_s = -math.inf  # when we last got a snapshot chunk or asked for a snapshot

    def handle(self, message: AnyMessage, core: RaftCore) -> None:
        if not core.accepts(message):
            return
        if message.term < core.config.log_generation.first_term:
            self._compaction.observe(message)
            self.announce(core, message.sender)
            # A `VoteReply` in term 0 asks for a snapshot. Ignore it if our log generation began
            # with a manual recovery, and so has no seal: each surviving server then keeps its own
            # data.
            if (
                isinstance(message, VoteReply)
                and not message.term
                and core.config.log_generation.seal.index
            ):
                self._compaction.send_snapshots([message.sender], RaftRole.PRE_CANDIDATE)
        elif isinstance(message, Sealed):
            core.commit_seal(message.seal)
        elif isinstance(message, SnapshotChunk):
            self._transfer_at_s = self._clock()
            self._compaction.receiving.accept(message)
        else:
            self._buffer(message, core)

    def announce(self, core: RaftCore, peer: str) -> None:
        """Tell `peer` that the latest migration of the log is committed."""
        envelope = _envelope(core, peer, core.config.log_generation.first_term)
        self._parts.transport.send([Sealed(**envelope, seal=core.config.log_generation.seal)])

    def take_early(self) -> list[AnyMessage]:
        """Remove and return the buffered messages of servers that migrated before this server."""
        early = list(self._early)
        self._early.clear()
        return early

    def _buffer(self, message: AnyMessage, core: RaftCore) -> None:
        if not self._early:
            # Wait before asking for a snapshot: this server usually migrates itself a moment later.
            settings = self._parts.settings
            patience_s = settings.sticky_ticks * settings.tick_ms / 1000 if core.last_index else 0
            self._asks_from_s = self._clock() + patience_s
        self._early.append(message)
        if self._clock() >= self._asks_from_s and message.term >= core.term:
            self._answer_as_blank(message, _envelope(core, message.sender, message.term))
            if isinstance(message, VoteRequest):
                self._ask_candidate(message.sender, core)

    def _ask_candidate(self, peer: str, core: RaftCore) -> None:
        """Ask a candidate of a later log generation for a snapshot, with a `VoteReply` in term 0.

        We cannot wait for a leader to send one, because the election may need our vote.
        """
        pause_s = _CANDIDATE_TIMEOUTS * self._parts.settings.election_timeout_ms / 1000
        if self._clock() >= self._transfer_at_s + pause_s:
            self._transfer_at_s = self._clock()
            self._parts.transport.send([VoteReply(**_envelope(core, peer, 0), granted=False)])

    def _answer_as_blank(self, message: AnyMessage, envelope: Envelope) -> None:
        """Answer a leader of a later log generation as if our log were empty, to get a snapshot.

        The leader may safely count this answer for its lease: we have not voted in its log
        generation, and our next core waits before it votes, as after a restart (R-37).
        """
        send = self._parts.transport.send
        if isinstance(message, HeartbeatRequest):
            send([HeartbeatReply(**envelope)])
        elif isinstance(message, AppendRequest):
            rejected = message.prev_index
            number = message.round
            send([AppendReply(**envelope, success=False, rejected_prev=rejected, round=number)])


def _envelope(core: RaftCore, peer: str, term: int) -> Envelope:
    return Envelope(sender=core.id, receiver=peer, term=term, cluster_id=core.config.cluster_id)
