"""The cached responses of one server: found by question and by packet, dropped by topic and by
age."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

import msgspec

from registry.http.api import ApiResponse
from registry.state.base import ReadOptions
from registry.state.topics import Topic, TopicIndex

#: What determines an answer: path, parameters but `index` and `wait`, token, `Accept-Encoding`.
CacheKey = tuple[str, bytes, str, str | None]

#: Packets that lead to one answer. A client that sends a new trace id each time uses them up.
PACKETS_MAX: Final = 16

#: Measured memory of the objects around an answer and around a packet.
_ANSWER_BYTES, _PACKET_BYTES = 1000, 100


def _text_bytes(text: str) -> int:
    return len(text) if text.isascii() else 4 * len(text)


class CachedResponse(msgspec.Struct, eq=False, gc=False):
    """One answer. It enters the table before its read, so a change during the read drops it."""

    question: CacheKey
    pattern: str  # of the route, for its metrics
    options: ReadOptions
    topics: tuple[Topic, ...] = ()
    permissions: object = None  # see `CacheValidator.permissions_of`
    #: If set, the answer is valid only while this is the applied index: its topics are not enough.
    applied_index: int | None = None
    response: ApiResponse | None = None  # None until it is read and encoded
    index: int = 0  # X-Consul-Index
    contact_ms: int = 0  # X-Consul-LastContact in `response`
    is_empty: bool = False
    is_lock: bool = False  # whether it shows a key that a session holds
    packets: tuple[bytes, ...] = ()
    size_bytes: int = 0


class ResponseTable:
    """Holds about `bytes_max` at most, and drops the oldest answers first.

    A hit changes nothing. A popular answer is thus dropped too, which costs one read.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.size_bytes = 0
        self.by_question: OrderedDict[CacheKey, CachedResponse] = OrderedDict()
        #: By the exact bytes of a request.
        self.by_packet: dict[bytes, CachedResponse] = {}
        self.by_topic = TopicIndex[CachedResponse](self.drop, self.clear)

    def add(self, kept: CachedResponse) -> None:
        """Add an answer that has no response yet."""
        if old := self.by_question.get(kept.question):
            self.drop(old)
        self.by_question[kept.question] = kept
        self.by_topic.add(kept, kept.topics)

    def complete(self, kept: CachedResponse) -> None:
        """Count the size of an answer that has got its response, unless it was dropped before."""
        response, (path, parameters, token, encoding) = kept.response, kept.question
        assert response is not None, "the caller has set it"
        texts = path, path, path, token, encoding or ""  # the topics repeat the path
        size = _ANSWER_BYTES + len(parameters) + sum(map(_text_bytes, texts))
        size += len(response.head) + len(response.body) + sum(map(len, response.pieces or ()))
        if size > self._bytes_max // 4:
            self.drop(kept)
        elif self.by_question.get(kept.question) is kept:
            self._grow(kept, size)

    def link(self, packet: bytes, kept: CachedResponse) -> None:
        """Let a packet lead to an answer, unless that was dropped."""
        if packet in self.by_packet or self.by_question.get(kept.question) is not kept:
            return
        size = _PACKET_BYTES + len(packet)
        if len(kept.packets) >= PACKETS_MAX:
            oldest, kept.packets = kept.packets[0], kept.packets[1:]
            del self.by_packet[oldest]
            size -= _PACKET_BYTES + len(oldest)
        kept.packets += (packet,)
        self.by_packet[packet] = kept
        self._grow(kept, size)

    def _grow(self, kept: CachedResponse, size_bytes: int) -> None:
        kept.size_bytes += size_bytes
        self.size_bytes += size_bytes
        while self.size_bytes > self._bytes_max:
            self.drop(next(iter(self.by_question.values())))

    def drop(self, kept: CachedResponse) -> None:
        """Remove an answer, if it is still here."""
        if self.by_question.get(kept.question) is kept:
            del self.by_question[kept.question]
            self.by_topic.remove(kept, kept.topics)
            for packet in kept.packets:
                del self.by_packet[packet]
            self.size_bytes -= kept.size_bytes

    def clear(self) -> None:
        self.by_question.clear()
        self.by_packet.clear()
        self.by_topic.clear()
        self.size_bytes = 0
