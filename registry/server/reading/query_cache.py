"""`QueryCache`: answers one type of query faster than its `run`, from data in a server's memory."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any, ClassVar

from registry.acl.permissions import Permissions
from registry.state.base import Query


class QueryCache(ABC):
    """A feature adds one in `AgentExtension.query_caches`. Without it, answers are the same.

    `Reads` has checked the consistency mode and the token before it asks the cache.
    """

    kind: ClassVar[type[Query]]
    #: Whether answers share their rows. Then it only answers reads that take pages.
    shares_rows: ClassVar[bool] = False

    @property
    def kinds(self) -> tuple[type[Query], ...]:
        """A cache that answers several types overrides this, instead of setting `kind`."""
        return (self.kind,)

    def covers(self, query: Any, permissions: Permissions) -> bool:
        """Whether `find` can answer this query. Otherwise it runs on the store."""
        return True

    @abstractmethod
    async def find(self, query: Any, permissions: Permissions) -> tuple[int, Any] | None:
        """Like `Query.run_as`, on a state no older than this call. A list may be `Pages`.

        Before its first pause it may return None, or raise `TakesLong`. The store then answers.
        """

    async def warm_up(self) -> None:  # noqa: B027 - optional
        """Fill the cache when the server starts."""
