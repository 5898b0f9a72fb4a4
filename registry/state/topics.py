"""Change topics: they connect a change of the state with the blocking reads that wait for it.

A topic is a tuple that starts with its kind: `("kv", b"app/a")`, `("service", "web")`, `("table",
"nodes")`. `apply` collects the touched topics and publishes them once for each committed batch.
Waiters are stored by topic, so the cost of publishing depends on the touched topics and the woken
waiters, not on the number of sleeping ones.

A wait for a key prefix is stored by prefix. To find it, a touched key is cut to each length that a
waiting prefix has.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Self

#: A topic is (kind, name), such as ("service", "web"). KV keys are bytes. Topics get sorted, so all
#: names of one kind must have the same type.
Topic = tuple[str | bytes, ...]

#: Touched when any large key tree is deleted. It is only for waiting: writes use `kv_tree_topic`.
ANY_TREE: Topic = ("kv-trees",)

#: Published when the whole state was replaced. Wakes all waiters.
ALL: Topic = ("*",)

#: If a change affects more items than this, `touch_all` is called once. Calling `touch` for each
#: item would take over 5 ms.
_TOUCHED_MAX = 2000


def kv_topic(key: bytes) -> Topic:
    return ("kv", key)


def kv_prefix_topic(prefix: bytes) -> Topic:
    """The topic that a reader waits for to see changes of any key under `prefix`.

    Writes do not touch it directly: they touch `kv_topic` or `kv_tree_topic`.
    """
    return ("kv-prefix", prefix)


def kv_tree_topic(prefix: bytes) -> Topic:
    """The topic that a write touches when it deletes a large key tree. Do not wait for it."""
    return ("kv-tree", prefix)


def table_topic(table: str) -> Topic:
    """Touched by any change in a table."""
    return ("table", table)


def wake_topic(name: str) -> Topic:
    """Wakes readers, but stores no index. So a command may touch it at any feature level."""
    return ("wake", name)


def feed_topic(name: str) -> Topic:
    """Touched when a feed gets an item. A feed is a list whose items have their own indexes."""
    return ("feed", name)


class Waiter:
    """Waits for topics during a `with` block. `event` is set when one of them is published."""

    __slots__ = ("_waiters", "event", "topics")

    def __init__(self, waiters: TopicIndex[Waiter], topics: tuple[Topic, ...]) -> None:
        self._waiters = waiters
        self.topics = topics
        self.event = asyncio.Event()

    def __enter__(self) -> Self:
        self._waiters.add(self, self.topics)
        return self

    def __exit__(self, *_: object) -> None:
        self._waiters.remove(self, self.topics)


class TopicIndex[T]:
    """Maps topics to items, such as waiters or cache entries, and notifies them of changes.

    `touch` is called for each item of a published topic, perhaps repeatedly. `touch_all` is called
    instead if the whole state was replaced, or if too many items are affected.
    """

    def __init__(
        self, touch: Callable[[T], None], touch_all: Callable[[], None] | None = None
    ) -> None:
        self._touch = touch
        self._touch_all = touch_all
        self.items: dict[Topic, dict[T, None]] = {}
        self._prefix_lengths: Counter[int] = Counter()  # length -> number of stored prefixes

    def add(self, item: T, topics: tuple[Topic, ...]) -> None:
        """Store an item under these topics, which must differ from each other."""
        for topic in topics:
            self.items.setdefault(topic, {})[item] = None
            if topic[0] == "kv-prefix":
                self._prefix_lengths[len(topic[1])] += 1

    def remove(self, item: T, topics: tuple[Topic, ...]) -> None:
        for topic in topics:
            items = self.items[topic]
            del items[item]
            if not items:
                del self.items[topic]
            if topic[0] == "kv-prefix":
                length = len(topic[1])
                self._prefix_lengths[length] -= 1
                if not self._prefix_lengths[length]:
                    del self._prefix_lengths[length]

    def clear(self) -> None:
        self.items.clear()
        self._prefix_lengths.clear()

    def publish(self, topics: frozenset[Topic]) -> None:
        if not self.items and ALL not in topics:
            return
        touched = self.items if ALL in topics else self._touched(topics)
        items = [item for topic in touched for item in self.items.get(topic, ())]
        if self._touch_all is not None and (ALL in topics or len(items) > _TOUCHED_MAX):
            self._touch_all()
        else:
            for item in items:
                self._touch(item)

    def _touched(self, topics: frozenset[Topic]) -> dict[Topic, None]:
        """The stored topics that the published `topics` affect, without duplicates.

        The order is independent of the hash seed, so that a simulated run can be replayed.
        """
        found: dict[Topic, None] = {}
        trees = []
        stored = self.items
        lengths = self._prefix_lengths
        for topic in topics:
            if topic in stored:
                found[topic] = None
            if topic[0] == "kv":
                # Any caller can wait for prefixes of thousands of lengths.
                own = len(topic[1]) + 1
                for length in lengths if len(lengths) <= own else range(own):
                    if (prefix := ("kv-prefix", topic[1][:length])) in stored:
                        found[prefix] = None
            elif topic[0] == "kv-tree":
                trees.append(topic[1])
        if len(found) > 1:
            found = dict.fromkeys(sorted(found))
        if trees:  # the topics in a deleted tree may be too many to sort; keep their order
            for tree in sorted(trees):
                found.update(dict.fromkeys(self._in_tree(tree)))
        return found

    def _in_tree(self, prefix: str | bytes) -> Iterator[Topic]:
        """Yield the registered topics that are affected by deleting all keys under `prefix`."""
        yield ANY_TREE
        length = len(prefix)
        for topic in self.items:
            kind = topic[0]
            name = topic[-1]
            is_under = kind in ("kv", "kv-prefix") and name[:length] == prefix
            if is_under or (kind == "kv-prefix" and prefix[: len(name)] == name):
                yield topic


class TopicHub:
    """Wakes waiters when their topics are published.

    It must be used in the event loop that applies entries.
    """

    def __init__(self) -> None:
        self._waiters = TopicIndex[Waiter](lambda waiter: waiter.event.set())
        #: Each `TopicIndex` here is notified of a change before any waiter runs. Caches add their
        #: own.
        self.indexes: list[TopicIndex[Any]] = [self._waiters]
        self._listeners: list[Callable[[frozenset[Topic]], None]] = []

    def waiting(self, topics: Iterable[Topic]) -> Waiter:
        """Wait for topics.

        Enter this before you read the state, so that no change is missed in between.
        """
        return Waiter(self._waiters, tuple(dict.fromkeys(topics)))

    def count(self, topic: Topic) -> int:
        """Return the number of waiters for a topic."""
        return len(self._waiters.items.get(topic, ()))

    def listen(self, listener: Callable[[frozenset[Topic]], None]) -> None:
        """Call `listener` with each set of published topics, before waiters run.

        It must not raise or block.
        """
        self._listeners.append(listener)

    def publish(self, topics: frozenset[Topic]) -> None:
        for listener in self._listeners:
            listener(topics)
        for index in self.indexes:
            index.publish(topics)

    def __len__(self) -> int:
        """The number of distinct topics with waiters, for the metrics."""
        return len(self._waiters.items)
