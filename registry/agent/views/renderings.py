"""The store for renderings: what a front end has made from a result, such as encoded bytes.

DNS, the HTTP API and the config server each have their own store and memory budget.
"""

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from typing import Protocol
from weakref import ref

import msgspec

from registry.agent.views.freshness import CURRENT, RequiredFreshness
from registry.agent.views.view import View
from registry.runtime.single_flight import SingleFlight
from registry.state.topics import Topic, TopicIndex


class Source(Protocol):
    """The query result behind a rendering. It is checked at each cache hit, so keep it fast."""

    def use(self) -> bool:
        """Whether the result may still answer a read. If so, the call counts as a use."""
        ...


class FromView:
    """A `Source` that is valid while a view has the same result and meets `freshness`."""

    __slots__ = ("_freshness", "_result", "_shown_s", "_view", "last_contact_ms", "token")

    def __init__(
        self, view: View, freshness: RequiredFreshness, shown_s: int | None = None
    ) -> None:
        """`shown_s` is the age that the rendering shows, if any. Another age invalidates it."""
        # Weak references, so that a rendering does not keep an evicted view or an old result in
        # memory.
        self._view = ref(view)
        self._result = ref(view.result)
        self._freshness = freshness
        self._shown_s = shown_s
        self.token = view.token
        #: The age of the result at the last use.
        self.last_contact_ms = 0

    def use(self) -> bool:
        view = self._view()
        result = self._result()
        if view is None or result is None or view.may_lack_own_change():
            return False
        if view.use(result, CURRENT):  # the usual case, which needs only one look at the clock
            self.last_contact_ms = 0
            return not self._shown_s
        self.last_contact_ms = int(view.age_s * 1000)
        is_true = self._shown_s in (None, self.last_contact_ms // 1000)
        return is_true and view.use(result, self._freshness)


class Entry[K: Hashable, V](msgspec.Struct, eq=False, gc=False):
    key: K
    topics: tuple[Topic, ...]  # a write to any of these topics drops the entry
    value: V | None = None  # None until it is rendered
    source: Source | None = None  # None: always valid, because the key is a digest of the result
    size_bytes: int = 0


class Renderings[K: Hashable, V]:
    """An LRU cache of renderings, of about `bytes_max` in total.

    A rendering that would take more than the fraction `share_max` of the cache is not kept.
    """

    def __init__(self, bytes_max: int, share_max: float = 0.25) -> None:
        self.bytes_max = bytes_max
        self._entry_bytes_max = bytes_max * share_max
        self.size_bytes = self.hits = 0
        self.by_key: OrderedDict[K, Entry[K, V]] = OrderedDict()
        #: Finds the entries that a write invalidates. On a server, the owner subscribes this index
        #: to the state's changes.
        self.by_topic = TopicIndex[Entry[K, V]](self.drop, self.clear)
        self._making = SingleFlight()

    def find(self, key: K) -> V | None:
        """Return the cached rendering and mark it as used, or None if it is missing or outdated."""
        entry = self.by_key.get(key)
        if entry is None or entry.value is None:
            return None
        if not (entry.source is None or entry.source.use()):
            return None
        self.hits += 1
        self.by_key.move_to_end(key)
        return entry.value

    def put(self, key: K, value: V, source: Source | None, size_bytes: int) -> None:
        self.complete(self.add(key), value, source, size_bytes)

    async def find_or_make(self, key: K, make: Callable[[], Awaitable[tuple[V, int | None]]]) -> V:
        """Return the cached rendering, or make it. `key` must identify the content, like a digest.

        Concurrent callers share one call of `make`. `make` returns the rendering and its size in
        bytes. A size of None means "do not cache".
        """

        async def make_and_put() -> V:
            value, size_bytes = await make()
            if size_bytes is not None:
                self.put(key, value, None, size_bytes)
            return value

        found = self.find(key)
        return await self._making.join(key, make_and_put) if found is None else found

    def add(self, key: K, topics: tuple[Topic, ...] = ()) -> Entry[K, V]:
        """Add an empty entry before a read, so that a concurrent write drops the entry."""
        if old := self.by_key.get(key):
            self.drop(old)
        entry: Entry[K, V] = Entry(key, topics)
        self.by_key[key] = entry
        self.by_topic.add(entry, topics)
        return entry

    def complete(
        self, entry: Entry[K, V], value: V, source: Source | None, size_bytes: int
    ) -> None:
        """Give an entry its rendering, unless the entry was dropped meanwhile."""
        if size_bytes > self._entry_bytes_max:
            self.drop(entry)
        elif self.by_key.get(entry.key) is entry:
            entry.value = value
            entry.source = source
            entry.size_bytes = size_bytes
            self.size_bytes += size_bytes
            while self.size_bytes > self.bytes_max:
                self.drop(next(iter(self.by_key.values())))

    def drop(self, entry: Entry[K, V]) -> None:
        """Remove an entry, if it is still here."""
        if self.by_key.get(entry.key) is entry:
            del self.by_key[entry.key]
            self.by_topic.remove(entry, entry.topics)
            self.size_bytes -= entry.size_bytes

    def clear(self) -> None:
        self.by_key.clear()
        self.by_topic.clear()
        self.size_bytes = 0
