"""The base class of queries about what a server keeps in memory, beside its store."""

from typing import Protocol, override

from registry.acl.permissions import Permissions
from registry.state.acl.declarations import validate_declared
from registry.state.base import Query
from registry.state.recent_changes import RecentChanges
from registry.state.topics import TopicHub
from registry.storage.store import Reader


class StateMemory(Protocol):
    """The attributes of `StateMachine` that a `MemoryQuery` may read."""

    recent: RecentChanges
    topics: TopicHub

    @property
    def index(self) -> int: ...
    @property
    def reader(self) -> Reader: ...


class MemoryQuery[T = object](Query[T], frozen=True, kw_only=True):
    """A query about what a server keeps in memory, not in the store. `find` replaces `run`."""

    @override
    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        validate_declared(cls, Query, "authorize", "visible")

    def find(self, memory: StateMemory, cluster_id: str) -> tuple[int, T]:
        """Return `(index, value)`. `cluster_id` is the cluster of the server."""
        raise NotImplementedError

    def find_as(
        self, permissions: Permissions, memory: StateMemory, cluster_id: str
    ) -> tuple[int, T]:
        """Like `find`, but return only what the token may see."""
        index, value = self.find(memory, cluster_id)
        return index, self.visible(permissions, value)
