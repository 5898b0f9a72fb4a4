"""`QueryCache`: answers one type of query faster than its `run`, from data in a server's memory."""

from abc import ABC, abstractmethod
from typing import Any, ClassVar

from registry.acl.permissions import Permissions
from registry.state.base import Query


class QueryCache(ABC):
    """Base class of the caches. A cache must give the same answers as the plain query.

    A feature adds its caches in `AgentExtension.query_caches`.

    `Reads` has checked the consistency mode and the token before it asks the cache.
    """

    kind: ClassVar[type[Query]]
    #: Whether answers share row objects. If so, only reads with `takes_pages` use this cache.
    shares_rows: ClassVar[bool] = False

    @property
    def kinds(self) -> tuple[type[Query], ...]:
        """The types of queries that this cache answers. By default, only `kind`."""
        return (self.kind,)

    def covers(self, query: Any, permissions: Permissions) -> bool:
        """Whether `find` can answer this query. Otherwise it runs on the store."""
        return True

    @abstractmethod
    async def find(self, query: Any, permissions: Permissions) -> tuple[int, Any] | None:
        """Like `Query.run_as`, on a state no older than this call. A list may be `Pages`.

        To leave the query to the store, return None or raise `TakesLong`, before suspending.
        """

    async def warm_up(self) -> None:  # noqa: B027 - optional
        """Fill the cache when the server starts."""
