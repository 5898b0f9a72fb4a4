"""Change topics: they connect a change of the state with the blocking reads that wait for it.

A topic is a tuple that starts with its kind: `("kv", b"app/a")`, `("service", "web")`, `("table",
"nodes")`. `apply` collects the touched topics and publishes them once for each committed batch.
Waiters are stored by topic, so the cost of publishing depends on the touched topics and the woken
waiters, not on the number of sleeping ones.

A wait for a key prefix is stored by prefix. To find it, a touched key is cut to each length that a
waiting prefix has.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

#: The kind, then a name within the kind. Keys of the KV store are bytes.
Topic = tuple[str | bytes, ...]

#: Touched when any large tree is deleted. Wait for it, but do not publish it.
ANY_TREE: Topic = ("kv-trees",)

#: Published when the whole state was replaced. Wakes all waiters.
ALL: Topic = ("*",)


def kv_topic(key: bytes) -> Topic:
    return ("kv", key)


def kv_prefix_topic(prefix: bytes) -> Topic:
    """Touched by changes of any key that starts with `prefix`.

    Wait for it, but do not publish it.
    """
    return ("kv-prefix", prefix)


def kv_tree_topic(prefix: bytes) -> Topic:
    """All keys that start with `prefix` were deleted. Publish it, but do not wait for it."""
    return ("kv-tree", prefix)


def table_topic(table: str) -> Topic:
    """Touched by any change in a table."""
    return ("table", table)


class Waiter:
    """Waits for any number of topics. `event` is set when one of them is published."""

    __slots__ = ("event", "topics")

    def __init__(self, topics: tuple[Topic, ...]) -> None:
        self.topics = topics
        self.event = asyncio.Event()


class TopicHub:
    """Wakes waiters when their topics are published.

    It must be used in the event loop that applies entries.
    """

    def __init__(self) -> None:
        self._waiters: dict[Topic, dict[Waiter, None]] = {}
        self._prefix_lengths: Counter[int] = Counter()  # length -> number of waiting prefixes
        self._listeners: list[Callable[[frozenset[Topic]], None]] = []

    @contextmanager
    def waiting(self, topics: Iterable[Topic]) -> Iterator[Waiter]:
        """Wait for topics.

        Enter this before you read the state, so that no change is missed in between.
        """
        waiter = Waiter(tuple(dict.fromkeys(topics)))
        self._add(waiter)
        try:
            yield waiter
        finally:
            self._remove(waiter)

    def count(self, topic: Topic) -> int:
        """Return the number of waiters for a topic."""
        return len(self._waiters.get(topic, ()))

    def listen(self, listener: Callable[[frozenset[Topic]], None]) -> None:
        """Call `listener` with every published set, before waiters run.

        It must not raise or block.
        """
        self._listeners.append(listener)

    def publish(self, topics: frozenset[Topic]) -> None:
        for listener in self._listeners:
            listener(topics)
        if ALL in topics:
            for topic in self._waiters:
                self._wake(topic)
            return
        for topic in topics:
            if topic[0] == "kv-tree":
                self._wake_tree(topic[1])
                continue
            self._wake(topic)
            if topic[0] == "kv" and self._prefix_lengths:
                key = topic[1]
                for length in self._prefix_lengths:
                    if length <= len(key):
                        self._wake(("kv-prefix", key[:length]))

    def _wake_tree(self, prefix: str | bytes) -> None:
        """Wake waiters for keys in the tree, and for prefixes inside or above it."""
        self._wake(ANY_TREE)
        length = len(prefix)
        for topic in self._waiters:
            kind, name = topic[0], topic[-1]
            is_under = kind in ("kv", "kv-prefix") and name[:length] == prefix
            if is_under or (kind == "kv-prefix" and prefix[: len(name)] == name):
                self._wake(topic)

    def _wake(self, topic: Topic) -> None:
        for waiter in self._waiters.get(topic, ()):
            waiter.event.set()

    def _add(self, waiter: Waiter) -> None:
        for topic in waiter.topics:
            self._waiters.setdefault(topic, {})[waiter] = None
            if topic[0] == "kv-prefix":
                self._prefix_lengths[len(topic[1])] += 1

    def _remove(self, waiter: Waiter) -> None:
        for topic in waiter.topics:
            waiters = self._waiters[topic]
            del waiters[waiter]
            if not waiters:
                del self._waiters[topic]
            if topic[0] == "kv-prefix":
                length = len(topic[1])
                self._prefix_lengths[length] -= 1
                if not self._prefix_lengths[length]:
                    del self._prefix_lengths[length]

    def __len__(self) -> int:
        """The number of distinct topics with waiters, for the metrics."""
        return len(self._waiters)
