"""Reads each query that agents subscribe to once per change, however many agents there are.

Tokens with different rules may see different rows. So the `SharedResult` of a query has one
`Audience` for each set of rules, and the query runs once for each audience.

Audiences that see the same rows share their memory (a *variant*). They never share a history,
because an earlier result may have had rows that only one audience may see.
"""

import asyncio
import logging
import time
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from msgspec.structs import replace

from registry.acl.filtered_results import is_anonymous
from registry.acl.usage import RecordingPermissions
from registry.errors import Overloaded, PermissionDenied, RegistryError
from registry.runtime.fairness.budget import Budget, Claim
from registry.runtime.fairness.flow_keys import FlowKey, current_caller
from registry.runtime.pacing.backlog import Backlog
from registry.runtime.tasks import is_set_within, task_group
from registry.server.acl.authorizer import ResolvedToken
from registry.server.reads.read_runner import Reads
from registry.server.views.history import History
from registry.server.views.rows import Content, Edit, content_of, edits_between, view_topics
from registry.state.base import Query
from registry.state.machine import StateMachine, encode_query
from registry.state.topics import Topic, TopicIndex
from registry.values.telemetry.recorder import Recorder

logger = logging.getLogger("registry.server")

#: How many results may be updated per loop iteration. Most updates take less than a millisecond.
_SLICES_PER_ITERATION: Final = 4
#: Updating a result runs its query once for each distinct set of token rules. It yields to the
#: event loop only after this time, so an agent usually gets all its updates in one answer.
_SLICE_S: Final = 0.005

#: After a result is updated, the next update waits as long as this one took, plus a time for each
#: subscribed view, within these limits. So a busy result cannot take over the server.
PAUSE_S_MIN, PAUSE_S_MAX, _PAUSE_S_PER_FOLLOWER = 0.02, 0.5, 0.0002
#: Longest extra pause of an expensive query (`Query.rest_factor`).
_REST_S_MAX: Final = 30.0

#: Estimated memory overhead of a result, an audience and a row.
_RESULT_BYTES, _AUDIENCE_BYTES, _ROW_BYTES = 2048, 1536, 48


class Follower(Protocol):
    caller: FlowKey

    def notify(self) -> None:
        """Called after the result was read again, whether or not it has changed."""

    def fail(self, error: RegistryError) -> None:
        """Called when the result is dropped. The follower must call `SharedResults.leave`."""


@dataclass(slots=True, eq=False)
class SharedResult:
    """One query that agents subscribe to, with its results for tokens with different rules."""

    key: bytes
    query: Query
    memory: Claim = field(init=False)
    audiences: dict[Hashable, Audience] = field(default_factory=dict)
    #: The audiences that need an update, because the result has changed or they are new.
    due: dict[Audience, None] = field(default_factory=dict)
    variants: dict[bytes, _Variant] = field(default_factory=dict)  # by digest
    topics: tuple[Topic, ...] = ()
    # Extra topics that the last results depend on (`Query.further_topics`).
    further_topics: dict[Topic, None] = field(default_factory=dict)
    #: The log index up to which the latest results include all changes.
    as_of: int = 0
    #: How many writes have touched the query's topics: `touches` in total, and `touches_read` when
    #: the query last ran.
    touches: int = 0
    touches_read: int = -1
    #: The task that runs the query again and then pauses; None while idle.
    task: asyncio.Task[None] | None = None
    #: Set to end an expensive query's extra pause, because a new subscriber waits for its rows.
    is_awaited: asyncio.Event = field(default_factory=asyncio.Event)

    def callers(self) -> Iterator[FlowKey]:
        return (each.caller for audience in self.audiences.values() for each in audience.followers)


@dataclass(slots=True, eq=False)
class _Variant:
    """One distinct set of rows of a result, stored once for all audiences that see it."""

    content: Content
    memory: Claim = field(init=False)
    audiences: dict[Audience, None] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Audience:
    """The subscribers of one query whose tokens have the same rules, and so see the same rows."""

    key: Hashable
    result: SharedResult
    resolved: ResolvedToken | None
    #: The token of one of the subscribers, used only to tell whether they are anonymous.
    token: str
    #: The value of `Query.captured_token` (a prepared query's own token) when the audience was
    #: created.
    captured: str
    memory: Claim = field(init=False)
    followers: dict[Follower, None] = field(default_factory=dict)
    #: The latest result and its recent diffs. None until the query has run.
    history: History | None = None
    #: Copies of the `SharedResult` fields, from this audience's last update.
    as_of: int = 0
    touches_read: int = -1

    def reaches(self, position: int) -> bool:
        """Whether our result includes all changes up to `position`, a log index already applied."""
        return self.as_of >= position or self.touches_read == self.result.touches


#: A cache of diffs: (digest of the old result, digest of the new result) -> edits.
_Diffs = dict[tuple[bytes, bytes], list[Edit]]


class SharedResults:
    """The results of all queries that agents subscribe to here. `run` keeps them current."""

    def __init__(
        self, machine: StateMachine, reads: Reads, memory: Budget, recorder: Recorder
    ) -> None:
        self._machine = machine
        self._reads = reads
        self._memory = memory
        self._recorder = recorder
        self._results: dict[bytes, SharedResult] = {}
        self._by_topic = TopicIndex(self._touch)
        self._outdated = Backlog(self._start, _SLICES_PER_ITERATION)
        self._slices = Backlog(asyncio.Event.set, _SLICES_PER_ITERATION)
        self._tasks: asyncio.TaskGroup | None = None
        machine.topics.indexes.append(self._by_topic)

    def __len__(self) -> int:
        """The number of distinct results in memory, over all queries."""
        return sum(len(result.variants) for result in self._results.values())

    async def run(self) -> None:
        async with task_group() as self._tasks:
            self._tasks.create_task(self._slices.run())
            await self._outdated.run()

    def join(
        self, follower: Follower, query: Query, resolved: ResolvedToken | None, token: str
    ) -> Audience:
        """Subscribe `follower` to the query, and return the `Audience` for its token's rules."""
        name = encode_query(query)
        caller = current_caller.get()
        if (result := self._results.get(name)) is None:
            result = self._results[name] = SharedResult(name, query)
            result.memory = self._claim(caller, result.audiences.values())
        captured = query.captured_token(self._machine.reader) if resolved else ""
        key = resolved and _filter_of(resolved), is_anonymous(token), captured
        if (audience := result.audiences.get(key)) is None:
            audience = result.audiences[key] = Audience(key, result, resolved, token, captured)
            audience.memory = self._claim(caller, [audience])
            result.due[audience] = None
        audience.followers[follower] = None
        if result.due or not audience.reaches(self._machine.index):
            result.is_awaited.set()
        if result.due:
            self._schedule(result)
        return audience

    def leave(self, follower: Follower, audience: Audience) -> None:
        del audience.followers[follower]
        if audience.followers:
            return
        result = audience.result
        del result.audiences[audience.key]
        result.due.pop(audience, None)
        _leave_variant(audience)
        audience.history = None  # free the rows now: the audience and its claim form a cycle
        audience.memory.release()
        if not result.audiences:
            del self._results[result.key]
            self._by_topic.remove(result, result.topics)
            self._outdated.discard(result)
            result.memory.release()
            if result.task is not None:
                result.task.cancel()

    def _claim(self, caller: FlowKey, audiences: Iterable[Audience]) -> Claim:
        """Reserve memory in the budget. If the reservation is evicted, the audiences' views end."""
        full = Overloaded("this server keeps too many results for views")
        return Claim(self._memory, caller, partial(_fail, audiences, full))

    # When results are read

    def _touch(self, result: SharedResult) -> None:
        result.touches += 1
        self._schedule(result)

    def _schedule(self, result: SharedResult) -> None:
        if result.task is None:
            self._outdated.add(result, result.callers())

    def _start(self, result: SharedResult) -> None:
        assert self._tasks is not None, "the backlog runs in that group"
        result.task = self._tasks.create_task(self._refresh(result))

    async def _refresh(self, result: SharedResult) -> None:
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        has_changed = result.touches > result.touches_read
        result.is_awaited.clear()
        try:
            if has_changed:
                self._invalidate(result)
            await self._update_due(result)
        except Exception:
            # Catch everything: a bug in one query must not stop the server.
            logger.exception("a view could not be read: query=%s", type(result.query).__name__)
            error = RegistryError("internal error: the log of the server has details")
            _fail(result.audiences.values(), error)
        took_s = now_s() - began_s
        if has_changed:
            followers = sum(len(each.followers) for each in result.audiences.values())
            pause_s = took_s + _PAUSE_S_PER_FOLLOWER * followers
            await asyncio.sleep(min(max(pause_s, PAUSE_S_MIN), PAUSE_S_MAX))
            if rest_s := min(took_s * result.query.rest_factor, _REST_S_MAX):
                await is_set_within(result.is_awaited, rest_s)
        result.task = None
        if result.audiences and (result.due or result.touches_read != result.touches):
            self._schedule(result)

    def _invalidate(self, result: SharedResult) -> None:
        """Mark the result as outdated for all subscribers, and update its watched topics."""
        topics = view_topics(result.query, self._machine.reader, result.further_topics)
        self._by_topic.remove(result, result.topics)
        self._by_topic.add(result, topics)
        result.topics = topics
        result.further_topics = {}
        result.touches_read, result.as_of = result.touches, self._machine.index
        result.due = dict.fromkeys(result.audiences.values())

    # What each audience sees

    async def _update_due(self, result: SharedResult) -> None:
        due, result.due = result.due, {}
        diffs: _Diffs = {}
        began_s = time.perf_counter()
        for audience in due:
            if time.perf_counter() - began_s > _SLICE_S:
                self._slices.add(waiter := asyncio.Event(), result.callers())
                await waiter.wait()
                began_s = time.perf_counter()
            if not audience.followers:
                continue  # all followers have left meanwhile
            try:
                await self._update(audience, diffs)
            except RegistryError as error:
                _fail([audience], error)

    async def _update(self, audience: Audience, diffs: _Diffs) -> None:
        result = audience.result
        history = audience.history
        self._validate_captured(audience)
        content = await self._read(audience)
        self._validate_captured(audience)
        is_new = history is None or history.content.version != content.version
        edits = await _edits(history.content, content, diffs) if history and is_new else []
        if not audience.followers:
            return
        audience.touches_read = result.touches_read
        audience.as_of = max(result.as_of, content.version.index)
        for follower in audience.followers:
            follower.notify()
        if is_new:
            self._advance(audience, content, edits)
        if result.audiences:
            result.memory.resize(_RESULT_BYTES)

    def _validate_captured(self, audience: Audience) -> None:
        """End the views if a prepared query now has another token. Agents then open them again."""
        query = audience.result.query
        captured = audience.captured
        if captured and captured != query.captured_token(self._machine.reader):
            raise PermissionDenied

    async def _read(self, audience: Audience) -> Content:
        result = audience.result
        self._recorder.count("views.server.reads")
        found = await self._reads.read_as(result.query, audience.resolved, audience.token)
        if further := result.query.further_topics(found.value):
            result.further_topics |= dict.fromkeys(further)
            if not set(further).issubset(result.topics):
                self._touch(result)  # the newly found topics may have changed since the read
        return await content_of(found)

    def _advance(self, audience: Audience, content: Content, edits: list[Edit]) -> None:
        """Give the audience a new result. Audiences with equal results share the rows."""
        variants = audience.result.variants
        version = content.version
        _leave_variant(audience)
        if (variant := variants.get(version.digest)) is None:
            variant = variants[version.digest] = _Variant(content)
            variant.memory = self._claim(audience.memory.caller, variant.audiences)
        variant.audiences[audience] = None
        if audience.history is None:
            audience.history = History(variant.content)
        else:
            audience.history.advance(variant.content, edits)
        variant.memory.resize(version.size + _ROW_BYTES * content.row_count)
        if audience.followers:  # claiming memory may have evicted this audience
            audience.memory.resize(_AUDIENCE_BYTES + audience.history.size - version.size)


async def _edits(old: Content, new: Content, diffs: _Diffs) -> list[Edit]:
    if (key := (old.version.digest, new.version.digest)) not in diffs:
        diffs[key] = await edits_between(old, new)
    return diffs[key]


def _leave_variant(audience: Audience) -> None:
    if audience.history is not None:
        variants = audience.result.variants
        digest = audience.history.content.version.digest
        del variants[digest].audiences[audience]
        if not variants[digest].audiences:
            variants.pop(digest).memory.release()


def _filter_of(resolved: ResolvedToken) -> Hashable:
    """Return a key that is equal for tokens with the same rules.

    If the use of permissions is recorded, each token has its own key.
    """
    if resolved.grant is None or isinstance(resolved.permissions, RecordingPermissions):
        return resolved.permissions
    return replace(resolved.grant, accessor="", expires_ms=0)


def _fail(audiences: Iterable[Audience], error: RegistryError) -> None:
    for follower in [each for audience in audiences for each in audience.followers]:
        follower.fail(error)
