"""A vote or an acknowledgement leaves only when it is durable, and a server votes once a term."""

from registry.raft.messages import (
    AnyMessage,
    AppendReply,
    HardState,
    SnapshotMeta,
    VoteReply,
    VoteRequest,
)
from registry.raft.shell import disk
from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster


class Durability(Check):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._votes: dict[tuple[str, int], str] = {}  # voter and term -> candidate

    def sent(self, server: Agent, message: AnyMessage) -> None:
        if isinstance(message, AppendReply) and message.success:
            if not has_synced(server, index := message.match_index):
                self.cluster.fail("promise", f"{server.name} acknowledges unsynced entry {index}")
        elif isinstance(message, VoteRequest) and not message.pre:
            self._validate_durable(server, HardState(message.term, message.sender))
        elif isinstance(message, VoteReply) and message.granted and not message.pre:
            self._validate_durable(server, HardState(message.term, message.receiver))
            first = self._votes.setdefault((message.sender, message.term), message.receiver)
            if first != message.receiver:
                self.cluster.fail("one vote", f"{server.name} votes twice in term {message.term}")

    def _validate_durable(self, server: Agent, vote: HardState) -> None:
        stored = disk._read(server.disk.durable, disk._HARD_STATE, HardState) or HardState()
        if stored != vote and stored.term <= vote.term:
            self.cluster.fail("promise", f"{server.name} sends {vote}, but has stored {stored}")


def has_synced(server: Agent, index: int) -> bool:
    durable = server.disk.durable
    if durable.get(disk._key(index)) is not None:
        return True
    base = disk._read(durable, disk._BASE, SnapshotMeta)
    return index <= (base.index if base else 0)
