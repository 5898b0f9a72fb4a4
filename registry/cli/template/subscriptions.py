"""Follows the templates' queries in threads, and tells which results are outdated.

Services and keys share one stream. Each other query has a blocking read of its own.
"""

import itertools
import random
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Final, NamedTuple

from registry.cli.template.queries import Query
from registry.cli.template.topics import is_streamed, queries_of, topics_for
from registry.client import Client, Settings
from registry.errors import RegistryError
from registry.runtime.backoff import retry_pause_s

#: Constant changes delay a rendering by at most this many times the settling time.
_SETTLINGS_MAX: Final = 4


class _Item(NamedTuple):
    """An item of a topic has changed."""

    topic: str
    key: str


class _Position(NamedTuple):
    """The stream has reported all changes of these topics up to this event."""

    topics: list[str]
    id: str


class _Failure(NamedTuple):
    text: str


class _Reset:
    """Any result may be outdated."""


#: A `Query` means that its result is outdated.
_Message = Query | _Item | _Position | _Failure | _Reset
_OnFailure = Callable[[RegistryError, float], None]


class _Ended(Exception):
    pass


class _Follower:
    """A thread that passes on the messages of one endless request, which it starts again."""

    def __init__(
        self,
        settings: Settings,
        read: Callable[[Client, _OnFailure], Iterator[_Message]],
        deliver: Callable[[_Message], None],
    ) -> None:
        self._settings = settings
        self._read = read
        self._deliver = deliver
        self._client: Client | None = None
        self._ended = threading.Event()
        threading.Thread(target=self._run, name="follow", daemon=True).start()

    def end(self) -> None:
        self._ended.set()
        if client := self._client:
            client.close()

    def _run(self) -> None:
        with suppress(_Ended):
            for failures in itertools.count():
                try:
                    self._client = Client(self._settings)  # reads a replaced token file
                    self._raise_if_ended()
                    for message in self._read(self._client, self._failed):
                        self._deliver(message)
                except RegistryError as error:
                    self._failed(error, 0)
                self._ended.wait(retry_pause_s(failures, random.Random(), is_outage=False))

    def _failed(self, error: RegistryError, pause_s: float) -> None:
        self._raise_if_ended()
        self._deliver(_Failure(getattr(error, "reason", "") or str(error)))

    def _raise_if_ended(self) -> None:
        if self._ended.is_set():
            raise _Ended


class Subscriptions:
    """Call `start`, and then `follow` and `wait` in turn. Only `reset` is for other threads."""

    def __init__(self, settings: Settings, warn: Callable[[str], None]) -> None:
        self._settings = settings
        self._warn = warn
        self._messages = SimpleQueue[_Message]()
        self._queries: set[Query] = set()
        self._spellings: dict[Query, list[Query]] = {}  # by `Query.folded`
        self._topics: list[str] = []
        self._stream: _Follower | None = None
        self._blocking_reads: dict[Query, _Follower] = {}
        #: It moves only in `wait`, so it is older than each result that was fetched since. A new
        #: stream that continues there misses no change of its new topics.
        self._position = ""
        self._failures: set[str] = set()

    def start(self) -> None:
        """Return when the stream has begun, however long the agent is away."""
        self.follow(set())
        while not self._position:
            self._take(self._messages.get())

    def follow(self, queries: set[Query]) -> None:
        self._queries = queries
        self._spellings = {}
        for query in queries:
            self._spellings.setdefault(query.folded, []).append(query)
        if (topics := topics_for(queries)) != self._topics:
            self._topics = topics
            if self._stream:
                self._stream.end()
            self._stream = self._new_follower(partial(_stream, topics, self._position or "now"))
        blocking = {query for query in queries if not is_streamed(query)}
        for query in self._blocking_reads.keys() - blocking:
            self._blocking_reads.pop(query).end()
        for query in blocking - self._blocking_reads.keys():
            self._blocking_reads[query] = self._new_follower(partial(_blocking_reads, query))

    def close(self) -> None:
        for follower in filter(None, (self._stream, *self._blocking_reads.values())):
            follower.end()

    def reset(self) -> None:
        """Make `wait` return all queries. A signal handler may call it."""
        self._messages.put(_Reset())

    def wait(self, settle_s: float, timeout_s: float | None) -> set[Query]:
        """Return the outdated queries, once there was no further change for `settle_s`.

        Without a change, return after `timeout_s`.
        """
        outdated: set[Query] = set()
        ends_s = None if timeout_s is None else time.monotonic() + timeout_s
        latest_s = None
        while ends_s is None or (left_s := ends_s - time.monotonic()) > 0:
            try:
                message = self._messages.get(timeout=None if ends_s is None else left_s)
            except Empty:
                break
            if (queries := self._take(message)) or isinstance(message, _Reset):
                outdated |= queries
                latest_s = latest_s or time.monotonic() + _SETTLINGS_MAX * settle_s
                ends_s = min(latest_s, time.monotonic() + settle_s)
        return outdated

    def _take(self, message: _Message) -> set[Query]:
        match message:
            case Query():
                return self._queries & {message}
            case _Item(topic, key):
                spellings = (self._spellings.get(query, ()) for query in queries_of(topic, key))
                return set().union(*spellings)
            case _Reset():
                return self._queries
            case _Position(topics, event_id) if topics is self._topics:
                self._position = event_id
                if self._failures:  # the token or the cluster may be another one now
                    self._failures.clear()
                    self._warn("following changes again")
                    return self._queries
            case _Failure(text) if text not in self._failures:
                self._failures.add(text)
                self._warn(f"cannot follow changes, so the files stay as they are: {text}")
        return set()

    def _new_follower(self, read: Callable[[Client, _OnFailure], Iterator[_Message]]) -> _Follower:
        return _Follower(self._settings, read, self._messages.put)


def _stream(
    topics: list[str], after: str, client: Client, failed: _OnFailure
) -> Iterator[_Message]:
    for event in client.events(topics, after=after, on_failure=failed):
        match event.kind:
            case "change":
                yield _Item(event.data["Topic"], event.data["Key"])
            case "reset":
                yield _Reset()
            case "ready":
                yield _Position(topics, event.id)
            case "problem":
                yield _Failure(event.data["Text"])


def _blocking_reads(query: Query, client: Client, failed: _OnFailure) -> Iterator[_Message]:
    """A failure is left to the next GET, whose error names the template's line."""

    def end_if_asked(error: RegistryError, pause_s: float) -> None:
        if client.is_closed:
            failed(error, pause_s)

    with suppress(RegistryError):
        for _ in client.follow(*query.request, accept=(200, 404, 422), on_failure=end_if_asked):
            yield query
    yield query
