"""A server's cached responses: found by key and by packet, dropped by topic and by age."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

import msgspec

from registry.http.api import ApiResponse
from registry.state.base import ReadOptions
from registry.state.topics import Topic, TopicIndex

#: What determines a response: path, parameters but `index` and `wait`, token, `Accept-Encoding`.
CacheKey = tuple[str, bytes, str, str | None]

#: Packets that lead to one response. A client that sends a new trace id each time uses them up.
PACKETS_MAX: Final = 16

#: Measured memory of the objects around a response and around a packet.
_RESPONSE_BYTES, _PACKET_BYTES = 1000, 100


def _text_bytes(text: str) -> int:
    return len(text) if text.isascii() else 4 * len(text)


class CachedResponse(msgspec.Struct, eq=False, gc=False):
    """One entry. It enters the table before its read, so a change during the read drops it."""

    key: CacheKey
    pattern: str  # of the route, for its metrics
    options: ReadOptions
    topics: tuple[Topic, ...] = ()
    permissions: object = None  # see `CacheValidator.permissions_of`
    #: If set, it is valid only while this is the applied index: its topics are not enough.
    applied_index: int | None = None
    response: ApiResponse | None = None  # None until it is read and encoded
    index: int = 0  # X-Consul-Index
    contact_ms: int = 0  # X-Consul-LastContact in `response`
    is_empty: bool = False
    is_lock: bool = False  # whether it shows a key that a session holds
    packets: tuple[bytes, ...] = ()
    size_bytes: int = 0


class ResponseTable:
    """Holds about `bytes_max` at most, and drops the oldest responses first.

    A hit changes nothing. A popular response is thus dropped too, which costs one read.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.size_bytes = 0
        self.by_key: OrderedDict[CacheKey, CachedResponse] = OrderedDict()
        #: By the exact bytes of a request.
        self.by_packet: dict[bytes, CachedResponse] = {}
        self.by_topic = TopicIndex[CachedResponse](self.drop, self.clear)

    def add(self, cached: CachedResponse) -> None:
        """Add an entry that has no response yet."""
        if old := self.by_key.get(cached.key):
            self.drop(old)
        self.by_key[cached.key] = cached
        self.by_topic.add(cached, cached.topics)

    def complete(self, cached: CachedResponse) -> None:
        """Count the size of an entry that has got its response, unless it was dropped before."""
        response, (path, parameters, token, encoding) = cached.response, cached.key
        assert response is not None, "the caller has set it"
        texts = path, path, path, token, encoding or ""  # the topics repeat the path
        size = _RESPONSE_BYTES + len(parameters) + sum(map(_text_bytes, texts))
        size += len(response.head) + len(response.body) + sum(map(len, response.pieces or ()))
        if size > self._bytes_max // 4:
            self.drop(cached)
        elif self.by_key.get(cached.key) is cached:
            self._grow(cached, size)

    def link(self, packet: bytes, cached: CachedResponse) -> None:
        """Let a packet lead to a response, unless that was dropped."""
        if packet in self.by_packet or self.by_key.get(cached.key) is not cached:
            return
        size = _PACKET_BYTES + len(packet)
        if len(cached.packets) >= PACKETS_MAX:
            oldest, cached.packets = cached.packets[0], cached.packets[1:]
            del self.by_packet[oldest]
            size -= _PACKET_BYTES + len(oldest)
        cached.packets += (packet,)
        self.by_packet[packet] = cached
        self._grow(cached, size)

    def _grow(self, cached: CachedResponse, size_bytes: int) -> None:
        cached.size_bytes += size_bytes
        self.size_bytes += size_bytes
        while self.size_bytes > self._bytes_max:
            self.drop(next(iter(self.by_key.values())))

    def drop(self, cached: CachedResponse) -> None:
        """Remove a response, if it is still here."""
        if self.by_key.get(cached.key) is cached:
            del self.by_key[cached.key]
            self.by_topic.remove(cached, cached.topics)
            for packet in cached.packets:
                del self.by_packet[packet]
            self.size_bytes -= cached.size_bytes

    def clear(self) -> None:
        self.by_key.clear()
        self.by_packet.clear()
        self.by_topic.clear()
        self.size_bytes = 0
