"""The interface of views. These base classes cache nothing: each `open` is a stale read."""

import math
import time
from typing import Any, Final, NamedTuple, cast

from msgspec.structs import replace

from registry.agent.protocols import Backend
from registry.agent.views.freshness import ANY_AGE, RequiredFreshness, may_answer
from registry.agent.views.own_changes import OwnChanges
from registry.enums import ReadMode
from registry.runtime.single_flight import SingleFlight
from registry.state.acl.grants import Grant
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.lists.pages import Pages
from registry.values.telemetry.publisher import Publisher

#: The longest wait of one blocking read.
WAIT_MS: Final = 300_000

#: An age below this counts as 0, so that a change of servers or the gap between two heartbeats does
#: not look like an outage.
AGE_S_MIN: Final = 1.0


class _Comparison(NamedTuple):
    """The outcome of comparing a view with the leader's result, after a change at this agent."""

    began_s: float
    view_index: int
    is_equal: bool


class View[T = Any]:
    """The result of one query for one token.

    `result` equals a stale read with that token. An update replaces the object, so `is` tells
    whether the result has changed. Callers must not modify it. Its `known_leader` and
    `last_contact_ms` date from the read; use `age_s` for the current age.
    """

    #: Incremented to end the waits of callers whose index comes from a state that no longer exists.
    index_resets = 0
    #: Equal for views with equal results, whatever their tokens are. Empty if it is unknown.
    digest = b""
    _comparison = _Comparison(began_s=0.0, view_index=-1, is_equal=False)

    def __init__(self, views: Views, query: Query[T], token: str, result: ReadResult[T]) -> None:
        self.query = query
        self.token = token
        self.result = result
        self._views = views
        self._current_at_s = time.monotonic() - result.last_contact_ms / 1000

    @property
    def age_s(self) -> float:
        """Seconds since the view was last known to be current; 0 while it is being kept current."""
        age_s = self._unconfirmed_s()
        return age_s if age_s >= AGE_S_MIN else 0.0

    def _unconfirmed_s(self) -> float:
        """Seconds since `result` was last known to equal the leader's result."""
        return time.monotonic() - self._current_at_s

    def result_now(self, mode: ReadMode) -> ReadResult[T]:
        """Return `result` as the answer to a read in this mode, with its age in whole seconds."""
        age_s = int(self.age_s)
        return replace(self.result, known_leader=not age_s, last_contact_ms=age_s * 1000, mode=mode)

    def meets(self, freshness: RequiredFreshness) -> bool:
        """Whether the view has the required `freshness`. Use it right after `open`, because it does
        not check the token's permissions again.
        """
        return may_answer(freshness, "stale", self.age_s, True)

    def use(self, result: ReadResult, freshness: RequiredFreshness = ANY_AGE) -> bool:
        """Whether `result`, taken from this view earlier, may still be served. Marks the view used.

        False if the view has a newer result by now, is not cached, or does not meet `freshness`.
        """
        return False

    @property
    def is_overtaken(self) -> bool:
        """Whether the last comparison with the leader has shown `result` to be outdated."""
        return self._comparison.view_index == self.result.index and not self._comparison.is_equal

    def may_lack_own_change(self) -> bool:
        """Whether the view may lack a change that this agent has just made in the catalog."""
        own = self._views.own_changes
        if not own.recent:
            return False
        changed_at_s = own.changed_at_s(self.query)
        last = self._comparison
        if not changed_at_s:
            return False
        # The view has the change if it equalled the leader's result afterwards, and has not been
        # updated since. An update could bring an intermediate state without the change.
        if last.view_index == self.result.index and last.is_equal and last.began_s >= changed_at_s:
            return False
        return self.is_overtaken or not self.age_s  # in an outage, keep answering from the view

    async def with_own_changes(self) -> View[T]:
        """Return a view of the leader's result if it differs from this view's, else `self`."""
        name = self, self._views.own_changes.changed_at_s(self.query)
        return await self._views.calls.join(name, self._compare_with_leader)

    async def _compare_with_leader(self) -> View[T]:
        views = self._views
        began_s = time.monotonic()
        latest = await views.own_changes.ask_leader(
            views.backend, self.query, ReadOptions(), self.token
        )
        if latest is None:
            return self
        is_equal = latest.value == self.result.value
        if began_s >= self._comparison.began_s:  # answers can arrive out of order
            self._comparison = _Comparison(began_s, self.result.index, is_equal)
        return self if is_equal else View(views, self.query, self.token, latest)

    async def changed(self, min_index: int) -> None:
        """Wait until the index of `result` is above `min_index`. Raises what a read raises.

        It may return earlier, for example if the view is dropped, and on a client agent when it
        begins to age. So callers loop, and `find` or `open` the view again in each round.
        """
        self.result = await self._views.read(self.query, self.token, min_index)


class Views:
    """The views of one agent. Tokens must be "" while access control is off."""

    def __init__(self, backend: Backend, calls: SingleFlight | None = None) -> None:
        """A temporary `Views` for another datacenter passes `calls`, to share the agent's RPCs."""
        self.backend = backend
        #: The index of the last change of permissions that this agent has seen. No view is read
        #: from an older state.
        self.position = 0
        #: Publishes a token when a server reports that it was deleted or changed.
        self.token_changes = Publisher[str]()
        #: Lets identical reads share one call to a server (`registry.agent.reads`).
        self.calls = calls or SingleFlight()
        #: Start time of the last read that the leader did not answer. Reset when the leader
        #: answers.
        self.unanswered_at_s = -math.inf
        self.own_changes = OwnChanges()

    def note_own_change(self, service: str) -> None:
        """Let the next reads include a change that the leader has just accepted from this agent."""
        self.own_changes.note(service)

    def covers(self, query: Query) -> bool:
        """Whether views of this query are cached. If not, an ordinary read is cheaper."""
        return False

    def is_cacheable(self, query: Query, token: str) -> bool:
        """Like `covers`, but also False if the query is too long or its view was just refused."""
        return False

    def has_room(self) -> bool:
        """Whether there is room for an optional view, such as one for a blocking read."""
        return False

    def age_in_outage_s(self, token: str) -> float | None:
        """Return the age of the token's views in an outage. None if it has no such views."""
        return None

    def has_stored(self, query: Query, token: str) -> bool:
        """Whether `open` can fall back on a result from before the restart."""
        return False

    def stored_grant(self, token: str) -> tuple[Grant, float] | None:
        """Return the token's grant from before the restart with its time, or None."""
        return None

    def peek[T](self, query: Query[T], token: str) -> View[T] | None:
        """Return the view if there is one, whether or not its result may be served now."""
        return None

    def find[T](self, query: Query[T], token: str) -> View[T] | None:
        """Return the view if its result may be served now. This counts as a use."""
        return None

    async def open[T](self, query: Query[T], token: str) -> View[T]:
        """Return the query's view, loading it if necessary. Raises the errors of a read.

        Concurrent callers share the load. The caller may always serve the returned result once,
        even if it was too large to cache and `View.use` is therefore false.
        """
        return View(self, query, token, await self.read(query, token))

    async def run(self) -> None:
        """Keep the views current until cancelled, if that needs a task."""

    async def stop(self) -> None:
        """Save the views for the agent's next run, if this class stores them."""

    def _max_stale_ms(self) -> int | None:
        return None

    async def read[T](self, query: Query[T], token: str, min_index: int = 0) -> ReadResult[T]:
        """A stale read for a view. It blocks if `min_index` is set."""
        options = ReadOptions(
            mode="stale",
            max_stale_ms=self._max_stale_ms(),
            min_position=self.position,
            min_index=min_index,
            wait_ms=WAIT_MS,
            takes_pages=True,
        )
        result = await self.backend.read(query, options, token)
        if isinstance(result.value, Pages):
            return replace(result, value=cast("T", await result.value.read_shared()))
        return result
