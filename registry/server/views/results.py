"""Keeps the results that agents follow current. Each is read once per change, for all of them.

A result belongs to a query and to the rules that filter it, not to a token. So agents whose tokens
have the same policies share it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Hashable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from msgspec.structs import replace

from registry.acl.filtering import is_anonymous
from registry.acl.usage import RecordingPermissions
from registry.errors import Overloaded, RegistryError
from registry.runtime.backlog import Backlog
from registry.runtime.shares import Budget, Claim, current_caller
from registry.runtime.tasks import task_group
from registry.server.access.authorizer import ResolvedToken
from registry.server.reading.reads import Reads
from registry.server.views.history import History
from registry.server.views.rows import content_of, edits_between, view_topics
from registry.state.base import Query
from registry.state.machine import StateMachine, encode_query
from registry.state.topics import Topic, TopicIndex
from registry.values.recorder import Recorder

logger = logging.getLogger("registry.server")

#: Reads that start in one iteration of the event loop. Most take less than a millisecond.
_READS_PER_ITERATION: Final = 4

#: After a read, changes gather for as long as it took, and for a time per follower, within these
#: limits. So one busy result cannot take all the time of a server.
PAUSE_S_MIN, PAUSE_S_MAX, _PAUSE_S_PER_FOLLOWER = 0.02, 0.5, 0.0002

#: What a result and each of its rows cost beside their bytes.
_RESULT_BYTES, _ROW_BYTES = 2048, 48


class Follower(Protocol):
    def notify(self) -> None:
        """The result was read again. It may be the same."""

    def fail(self, error: RegistryError) -> None:
        """The result is no longer kept. The follower must leave it."""


@dataclass(slots=True, eq=False)
class SharedResult:
    """The result of one query under one set of permissions."""

    key: Hashable
    query: Query
    resolved: ResolvedToken | None
    #: Any token with these permissions. It only tells whether they are anonymous.
    token: str
    memory: Claim = field(init=False)
    followers: dict[Follower, None] = field(default_factory=dict)
    topics: tuple[Topic, ...] = ()
    #: None until the first read has ended.
    history: History | None = None
    #: The result has all changes up to this index.
    as_of: int = 0
    #: The number of times that its topics were touched, now and before the last finished read.
    touches: int = 0
    touches_read: int = -1
    #: The read and the pause after it.
    task: asyncio.Task[None] | None = None

    def reaches(self, position: int) -> bool:
        """Whether it has all changes up to an index that the state has reached."""
        return self.as_of >= position or self.touches_read == self.touches


class SharedResults:
    """The followed results of one server. `run` reads them."""

    def __init__(
        self, machine: StateMachine, reads: Reads, memory: Budget, recorder: Recorder
    ) -> None:
        self._machine, self._reads, self._memory = machine, reads, memory
        self._recorder = recorder
        self._results: dict[Hashable, SharedResult] = {}
        self._by_topic = TopicIndex(self._touch)
        self._outdated = Backlog(self._start, _READS_PER_ITERATION)
        self._tasks: asyncio.TaskGroup | None = None
        machine.topics.indexes.append(self._by_topic)

    def __len__(self) -> int:
        return len(self._results)

    async def run(self) -> None:
        async with task_group() as self._tasks:
            await self._outdated.run()

    def join(
        self, follower: Follower, query: Query, resolved: ResolvedToken | None, token: str
    ) -> SharedResult:
        """Return the result for these permissions. A new one is read soon."""
        key = encode_query(query), resolved and _filter_of(resolved), is_anonymous(token)
        if (result := self._results.get(key)) is None:
            result = self._results[key] = SharedResult(key, query, resolved, token)
            full = Overloaded("this server keeps too many results for views")
            result.memory = Claim(self._memory, current_caller.get(), partial(_fail, result, full))
            self._outdated.add(result)
        result.followers[follower] = None
        return result

    def leave(self, follower: Follower, result: SharedResult) -> None:
        del result.followers[follower]
        if not result.followers:
            del self._results[result.key]
            self._by_topic.remove(result, result.topics)
            self._outdated.discard(result)
            result.memory.release()
            if result.task is not None:
                result.task.cancel()

    def _touch(self, result: SharedResult) -> None:
        result.touches += 1
        if result.task is None:
            self._outdated.add(result)

    def _start(self, result: SharedResult) -> None:
        assert self._tasks is not None, "the backlog runs in that group"
        result.task = self._tasks.create_task(self._refresh(result))

    async def _refresh(self, result: SharedResult) -> None:
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        try:
            await self._read(result)
        except RegistryError as error:
            _fail(result, error)
        except Exception:
            # The edge of a request: a bug in one query must not end the server.
            logger.exception("a view could not be read: query=%s", type(result.query).__name__)
            _fail(result, RegistryError("internal error: the log of the server has more"))
        for follower in result.followers:
            follower.notify()
        pause_s = now_s() - began_s + _PAUSE_S_PER_FOLLOWER * len(result.followers)
        await asyncio.sleep(min(max(pause_s, PAUSE_S_MIN), PAUSE_S_MAX))
        result.task = None
        if result.touches_read != result.touches:
            self._outdated.add(result)

    async def _read(self, result: SharedResult) -> None:
        self._recorder.count("views.server.reads")
        topics = view_topics(result.query, self._machine.reader)
        self._by_topic.remove(result, result.topics)
        self._by_topic.add(result, topics)
        result.topics = topics
        touches, as_of = result.touches, self._machine.index
        answer = await self._reads.read_as(result.query, result.resolved, result.token)
        content = await content_of(answer)
        if (history := result.history) is None:
            history = result.history = History(content)
        elif content.version != history.content.version:
            history.advance(content, await edits_between(history.content, content))
        result.touches_read, result.as_of = touches, max(as_of, answer.index)
        result.memory.resize(_RESULT_BYTES + history.size + _ROW_BYTES * len(content.rows))


def _filter_of(resolved: ResolvedToken) -> Hashable:
    """A value that is equal for tokens with the same rules."""
    if resolved.grant is None or isinstance(resolved.permissions, RecordingPermissions):
        return resolved.permissions  # the use of permissions is recorded for each token
    return replace(resolved.grant, accessor="", expires_ms=0)


def _fail(result: SharedResult, error: RegistryError) -> None:
    for follower in list(result.followers):
        follower.fail(error)
