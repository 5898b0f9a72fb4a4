"""The cached responses: found by key, dropped by topic and by age."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping

import msgspec

from registry.http.api import ApiResponse
from registry.http.cache.validity import Validity
from registry.http.formatting import accepts_gzip
from registry.state.topics import Topic, TopicIndex

#: What determines the response to a GET: the path and the parameters as they were sent, but without
#: `index` and `wait`; the token; and whether the client accepts gzip.
CacheKey = tuple[bytes, bytes, str, bool]

#: Measured memory of the objects around a response.
_RESPONSE_BYTES = 1100


def cache_key(path: bytes, parameters: bytes, token: str, headers: Mapping[str, str]) -> CacheKey:
    return path, parameters, token, accepts_gzip(headers.get("accept-encoding", ""))


def _text_bytes(text: str) -> int:
    return len(text) if text.isascii() else 4 * len(text)


class CachedResponse(msgspec.Struct, eq=False, gc=False):
    """One entry. It enters the table before its read, so a change during the read drops it."""

    key: CacheKey
    pattern: str  # of the route, for its metrics
    topics: tuple[Topic, ...] = ()  # a change of one of these drops the entry
    needs_quorum: bool = False  # whether each use has to wait for a quorum round first
    response: ApiResponse | None = None  # None until it is read and encoded
    validity: Validity | None = None  # likewise
    index: int = 0  # X-Consul-Index
    is_empty: bool = False
    is_lock: bool = False  # whether it shows a key that a session holds
    size_bytes: int = 0


class ResponseTable:
    """Holds about `bytes_max` at most, and drops the oldest responses first.

    A hit changes nothing. A popular response is thus dropped too, which costs one read.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.size_bytes = 0
        self.by_key: OrderedDict[CacheKey, CachedResponse] = OrderedDict()
        self.by_topic = TopicIndex[CachedResponse](self.drop, self.clear)
        #: Hashes of recent keys, at most as many as the table has room for responses.
        self._seen: set[int] = set()

    def is_first_use(self, key: CacheKey) -> bool:
        """Note a use of the key, and return whether it is the first in recent times.

        Most responses that are asked for once are never asked for again. Storing them would cost
        time, and displace the popular ones.
        """
        digest = hash(key)
        if digest in self._seen or key in self.by_key:
            return False
        if len(self._seen) * _RESPONSE_BYTES >= self._bytes_max:
            self._seen.clear()
        self._seen.add(digest)
        return True

    def add(self, cached: CachedResponse) -> None:
        """Add an entry that has no response yet."""
        if old := self.by_key.get(cached.key):
            self.drop(old)
        self.by_key[cached.key] = cached
        self.by_topic.add(cached, cached.topics)

    def complete(self, cached: CachedResponse) -> None:
        """Count the size of an entry that has got its response, unless it was dropped before."""
        response, (path, parameters, token, _) = cached.response, cached.key
        assert response is not None, "the caller has set it"
        size = _RESPONSE_BYTES + len(parameters) + _text_bytes(token)
        size += 3 * len(path)  # the topics repeat it
        size += len(response.head) + len(response.body) + sum(map(len, response.pieces or ()))
        if size > self._bytes_max // 4:
            self.drop(cached)
        elif self.by_key.get(cached.key) is cached:
            cached.size_bytes = size
            self.size_bytes += size
            while self.size_bytes > self._bytes_max:
                self.drop(next(iter(self.by_key.values())))

    def drop(self, cached: CachedResponse) -> None:
        """Remove a response, if it is still here."""
        if self.by_key.get(cached.key) is cached:
            del self.by_key[cached.key]
            self.by_topic.remove(cached, cached.topics)
            self.size_bytes -= cached.size_bytes

    def clear(self) -> None:
        self.by_key.clear()
        self.by_topic.clear()
        self.size_bytes = 0
