"""Stores cached HTTP responses, and computes their keys and sizes."""

from collections.abc import Mapping

import msgspec

from registry.agent.views.renderings import Renderings
from registry.http.api import ApiResponse
from registry.http.responses.encoder import accepts_gzip

#: The key of a cached GET response: (raw path, raw query string without `index` and `wait`, token,
#: whether the client accepts gzip).
CacheKey = tuple[bytes, bytes, str, bool]

#: The measured memory overhead of one cached response, in addition to its own bytes.
_RESPONSE_BYTES = 1100

#: The average memory of a header. Responses share most of their headers.
_HEADER_BYTES = 40


def cache_key(path: bytes, parameters: bytes, token: str, headers: Mapping[str, str]) -> CacheKey:
    return path, parameters, token, accepts_gzip(headers.get("accept-encoding", ""))


def _text_bytes(text: str) -> int:
    return len(text) if text.isascii() else 4 * len(text)


class CachedResponse(msgspec.Struct, frozen=True, eq=False, gc=False):
    """A finished response, and what a blocking read needs to know of its result."""

    response: ApiResponse
    pattern: str  # the route's pattern, for metrics
    index: int  # X-Consul-Index
    is_empty: bool
    is_lock: bool  # whether the response shows a locked key
    modify_index: int  # of the key, if the response shows a single key; else 0


def size_of(key: CacheKey, response: ApiResponse) -> int:
    """The bytes that a cached response needs."""
    path, parameters, token, _ = key
    size = _RESPONSE_BYTES + len(parameters) + _text_bytes(token)
    size += 3 * len(path)  # the entry's topics contain the path too
    size += _HEADER_BYTES * len(response.head)
    return size + len(response.body) + sum(map(len, response.pieces or ()))


class ResponseTable(Renderings[CacheKey, CachedResponse]):
    """The cached responses of the HTTP API. It also remembers recently requested keys."""

    def __init__(self, bytes_max: int) -> None:
        super().__init__(bytes_max)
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
        if len(self._seen) * _RESPONSE_BYTES >= self.bytes_max:
            self._seen.clear()
        self._seen.add(digest)
        return True
