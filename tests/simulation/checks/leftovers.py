"""A leader's transfers and reads end with its term, and a follower deletes received snapshots."""

from registry.raft.messages import TERMS_PER_GENERATION, AnyMessage, SnapshotChunk
from registry.raft.ready import RaftRole, RoleChange
from simulation.checks.base import Check
from simulation.cluster.agent import DATA_DIR, Agent
from simulation.cluster.cluster import Cluster


class Leftovers(Check):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._leaders: dict[int, Agent] = {}  # by term
        self._writers: dict[str, Agent] = {}  # by the path of the snapshot

    def role_changed(self, server: Agent, change: RoleChange) -> None:
        if change.role is RaftRole.LEADER:
            self._leaders[change.term] = server
        elif server.driver._reads._confirmed:
            self.cluster.fail("stranded read", f"{server.name} is deposed, and keeps a read")

    def sent(self, server: Agent, message: AnyMessage) -> None:
        if type(message) is SnapshotChunk:
            self._writers.setdefault(f"{DATA_DIR}/raft/snapshots/{message.meta.id}", server)
            # A pre-candidate uses the first term of its log generation.
            if (
                message.term % TERMS_PER_GENERATION
                and self._leaders.get(message.term) is not server
            ):
                detail = f"{server.name} sends a snapshot in term {message.term} of another leader"
                self.cluster.fail("one leader", detail)

    async def verify(self) -> None:
        await self.cluster.within(30, "kept snapshot", self._kept_error)

    async def _kept_error(self) -> str:
        return ", ".join(
            f"{server.name} has {path}"
            for path, writer in self._writers.items()
            for server in self.cluster.servers
            if server is not writer and path in server.files.inodes
        )
