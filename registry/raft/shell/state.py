"""The state that the loop changes and the other parts of the shell read."""

from dataclasses import dataclass

from registry.raft.core import RaftCore
from registry.raft.ready import RaftRole

_LEADER = RaftRole.LEADER  # cached: enum lookups are slow, and each request needs this one


@dataclass(slots=True)
class ShellState:
    """The current core, and whether its role may be shown to the rest of the server."""

    #: Replaced when a new server starts or joins a cluster, and after each log migration.
    core: RaftCore
    is_running: bool = False
    #: Whether role and leader may be shown. False while a new cluster waits for its log engine.
    is_serving: bool = False
    has_ended: bool = False

    @property
    def role(self) -> RaftRole:
        return self.core.role if self.is_serving else RaftRole.FOLLOWER

    @property
    def is_leader(self) -> bool:
        return self.is_serving and self.core.role is _LEADER

    @property
    def leader_id(self) -> str:
        return (self.core.leader_id or "") if self.is_serving else ""

    def end(self) -> None:
        self.is_running = False
        self.is_serving = False
        self.has_ended = True
