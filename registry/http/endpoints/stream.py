"""`/v1/stream`: changes of many things as server-sent events on one connection.

    event: reset                         the topic's items follow; forget all others
    data: {"Topic":"services"}

    event: change                        a null `Value` means that the item was deleted
    data: {"Topic":"services","Key":"web","Value":{…}}

    event: ready                         the client is up to date with this index
    id: 1234-5f0c9a6be1d27384
    data: {"Index":1234}

To resume, a client sends the last id (`Last-Event-ID`, as browsers do) to any server and gets the
changes since then. If the server no longer knows them, it resets the topic. The second part of the
id identifies the cluster, because each cluster has its own indexes.

The server reports which items have changed (`registry.state.recent_changes`), and the stream reads
them. Changes in quick succession are merged: only the latest value is sent. So a slow client gets
fewer events, and nothing is queued for it.

With `?stale`, any server answers from its own state, also without a leader.

With access control, a change of the token's permissions resets all topics, and the stream ends when
the token is deleted or expires.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import Any, Final

import msgspec

from registry.errors import PermissionDenied, RegistryError, TokenNotFound
from registry.http.api import ApiRequest, ApiResponse, Routes, encode_json
from registry.http.endpoints.health import TOO_MANY_SERVICES, UNSUPPORTED, refuse
from registry.http.endpoints.kv import key_json
from registry.http.endpoints.stream_topics import Feed, FollowedFeed, FollowedTopic, Item
from registry.http.operations import TEXT, ErrorResponse, Parameter, SuccessResponse
from registry.http.reads import ask
from registry.http.requests.params import CONSISTENCY, DATACENTER, INDEX
from registry.http.requests.targets import validate_datacenter
from registry.http.responses.encoder import batches
from registry.runtime.background import in_background
from registry.runtime.tasks import task_group
from registry.state.base import Query
from registry.state.kv import KvGet
from registry.state.lists.pages import PAGE_BYTES, Pages
from registry.state.recent_changes import Followed
from registry.state.recent_queries import Changed, ChangedAfter
from registry.values.sizes import limits

EVENTS_TYPE: Final = "text/event-stream"

#: Lists with more rows than this are encoded in the background.
_LOOP_ROWS_MAX = 256

#: The shortest pause between two batches of events. Changes during the pause are merged.
MERGED_S: Final = 0.1
#: The pause after a batch is this many times as long as the batch took. Otherwise a large service
#: whose checks change constantly would keep the agent busy.
PAUSE_FACTOR: Final = 2
PAUSE_MAX_S: Final = 1.0
#: "ready" is repeated after this time without changes, so that proxies keep the connection open.
CONFIRMED_MS: Final = 15_000
#: Delay before another attempt after an error.
RETRY_S: Final = 1.0
#: Most items to read at the same time.
AT_ONCE: Final = 20
TOPICS_MAX: Final = limits.TOPICS.maximum
#: Approximate size of the parts in which events are sent.
PIECE_BYTES: Final = 64 * 1024

_ID: Final = r"([0-9]{1,19})(?:-([0-9a-f]*))?"

_TOPICS: Final = (
    "`key:NAME`, `prefix:NAME`, `names:PREFIX`, `service:NAME`, `passing:NAME`, `services`, "
    "`instances`, `node:NAME`, `nodes`, `node-summaries`, `checks`, `sessions`, `locks`, "
    "or that of a feature"
)


_UNKNOWN_TOPIC: Final = ErrorResponse(400, f"Unknown topic …: it has to be {_TOPICS}")
_TOO_MANY: Final = ErrorResponse(400, f"Too many topics: {TOPICS_MAX} at most")
_TOPIC: Final = Parameter(
    "topic",
    f"What to watch: {_TOPICS}.",
    {"type": "string", "examples": ["services", "prefix:app/"]},
    repeated=True,
    missing=ErrorResponse(400, f"Missing topic: {_TOPICS}"),
    errors=(_UNKNOWN_TOPIC, _TOO_MANY, TOO_MANY_SERVICES),
)
_SEEN: Final = Parameter(
    "index",
    "Send only changes after this index, or after `now`; by default everything.",
    {"type": "string", "pattern": f"^({_ID}|now)$"},
    errors=(INDEX.invalid,),
)
_LAST_ID: Final = Parameter(
    "Last-Event-ID", "The same as `index`, as browsers send it.", _SEEN.schema, location="header"
)


def routes_with(feeds: Mapping[str, Feed]) -> Routes:
    """Return the route of `/v1/stream`. `feeds` are the topics that features add."""
    routes = Routes(is_namespaced=True)

    @routes.get(
        "/v1/stream",
        DATACENTER,
        *CONSISTENCY,
        _TOPIC,
        _SEEN,
        _LAST_ID,
        UNSUPPORTED,
        SuccessResponse(TEXT, media=(EVENTS_TYPE,)),
    )
    async def stream(request: ApiRequest) -> ApiResponse:
        """Stream changes of many things on one connection.

        Server-sent events. `reset`: the topic's items follow; forget all others. `change`: the
        value of an item, null if deleted. `ready`: the client is up to date with this index; the
        event's id is for `Last-Event-ID`. `problem`: why reading fails.
        """
        return await _stream(request, feeds)

    return routes


async def _stream(request: ApiRequest, feeds: Mapping[str, Feed]) -> ApiResponse:
    validate_datacenter(request)
    refuse(request, "tag", "near", "node-meta", "passing", "prefer", "filter")
    topics = [_topic(text, feeds) for text in dict.fromkeys(_TOPIC.of(request))]
    # Service topics have their own limit, because each costs only one lookup.
    services = sum(topic.part.kind == "service" for topic in topics)
    if services > limits.SERVICES.maximum:
        raise TOO_MANY_SERVICES.error()
    if len(topics) - services > TOPICS_MAX:
        raise _TOO_MANY.error()
    own = [topic for topic in topics if isinstance(topic, FollowedTopic)]
    request.declare(each for topic in own for each in topic.kind.subjects_of(topic.name))
    seen = _LAST_ID.of(request) or _SEEN.of(request) or "0"
    index, cluster_id = (0, "") if seen == "now" else _seen(seen)
    follower = _Follower(request, topics, Changed(index, cluster_id, ()))
    # Read before sending the response's headers, so that an error gets a normal error response.
    first = await follower.changed()
    if seen == "now":
        first = msgspec.structs.replace(first, parts=tuple(() for _ in topics))
    headers = [("Cache-Control", "no-store")]
    events = follower.events(first)
    return ApiResponse(200, b"", EVENTS_TYPE, headers, stream=events, is_endless=True)


def _topic(text: str, feeds: Mapping[str, Feed]) -> FollowedTopic | FollowedFeed:
    if (topic := FollowedTopic.parse(text)) is not None:
        return topic
    if text not in feeds:
        raise _UNKNOWN_TOPIC.error(repr(text))
    return FollowedFeed(encode_json(text), feeds[text], Followed("feed", text.encode()))


def _seen(text: str) -> tuple[int, str]:
    """Split an event id, `INDEX` or `INDEX-CLUSTER`, into the index and the cluster id or ""."""
    found = re.fullmatch(_ID, text, re.ASCII)
    if found is None or int(found[1]) >= 1 << 63:
        raise INDEX.invalid.error()
    return int(found[1]), found[2] or ""


class _Follower:
    """Produces the events for one connection."""

    def __init__(
        self, request: ApiRequest, topics: list[FollowedTopic | FollowedFeed], seen: Changed
    ) -> None:
        self._request = request
        self._shared = request.shared
        self._options = msgspec.structs.replace(request.options, takes_pages=True)
        #: Streams share a read only if they have the same read options and token.
        self._scope = (self._options, request.token)
        self._topics = topics
        self._shows_key = request.shows_key if request.subjects else None
        self._parts = tuple(topic.part for topic in topics)
        #: The index and cluster id up to which the client has received all changes.
        self._seen = seen
        #: The index of the last item that was sent, by feed. It may be ahead of `_seen`.
        self._fed: dict[bytes, int] = {}

    async def changed(self, *, waits: bool = False) -> Changed:
        """Return the changes that the client does not have yet.

        `waits`: block until there is a change, or until "ready" is due again.
        """
        index = self._seen.index
        query = ChangedAfter(index=index, cluster_id=self._seen.cluster_id, parts=self._parts)
        options = self._options
        if waits:
            options = msgspec.structs.replace(options, min_index=index, wait_ms=CONFIRMED_MS)

        async def read() -> Changed:
            return (await ask(self._request, query, options)).value

        return await (self._shared.join((self._scope, options, query), read) if waits else read())

    async def events(self, found: Changed | None) -> AsyncIterator[bytes]:
        """Yield the events for `found`, then for further changes, without end."""
        loop = asyncio.get_running_loop()
        waits = True
        while True:
            try:
                found = found or await self.changed(waits=waits)
                began_s = loop.time()
                unsent = b""
                for topic, names in zip(self._topics, found.parts, strict=True):
                    if names == ():
                        continue
                    async for piece in self._changes(topic, names):
                        unsent += piece
                        if len(unsent) >= PIECE_BYTES:
                            yield unsent
                            unsent = b""
                            # Let other tasks run: a socket can accept megabytes without blocking.
                            await asyncio.sleep(0)
                self._seen = found
                yield unsent + _ready(found)
                long_s = min(PAUSE_MAX_S, PAUSE_FACTOR * (loop.time() - began_s))
                waits, pause_s = True, max(MERGED_S, long_s)
            except RegistryError as error:
                yield _event("problem", encode_json({"Text": str(error)}))
                if isinstance(error, PermissionDenied):
                    return
                # Retry without blocking, so that a "ready" event tells the client of the recovery.
                waits = False
                pause_s = RETRY_S
            found = None
            await asyncio.sleep(pause_s)

    async def _changes(
        self, topic: FollowedTopic | FollowedFeed, names: tuple[bytes, ...] | None
    ) -> AsyncIterator[bytes]:
        """Yield the events for the items with these names, or for all items if None."""
        if names is None:
            yield _event("reset", b'{"Topic":%b}' % topic.json)
        if isinstance(topic, FollowedFeed):
            async for piece in self._feed(topic, is_reset=names is None):
                yield piece
        elif names is None:
            for piece in await self._everything(topic):
                yield piece
        elif len(names) == 1:
            yield await self._item(topic, names[0])
        else:
            for at in range(0, len(names), AT_ONCE):
                yield await self._items(topic, names[at : at + AT_ONCE])

    async def _feed(self, feed: FollowedFeed, *, is_reset: bool) -> AsyncIterator[bytes]:
        sent = self._fed.pop(feed.json, 0)
        after = None if is_reset else max(sent, self._seen.index)
        try:
            async for index, (key, value) in feed.read(self._request, after):
                sent = index
                yield _change(feed, key, value)
        except TokenNotFound:
            raise
        except PermissionDenied:  # a denied topic must not end the other topics
            return
        self._fed[feed.json] = sent

    async def _everything(self, topic: FollowedTopic) -> list[bytes]:
        query = topic.kind.everything(topic.name)

        def show(items: Iterable[Item]) -> list[bytes]:
            events = (_change(topic, key, value) for key, value in items if self._shows(topic, key))
            return [b"".join(batch) for batch in batches(events, PIECE_BYTES)]

        kind = (self._scope, topic.json)
        return await self._shared.queued(kind, lambda: self._read(topic, query, show))

    async def _items(self, topic: FollowedTopic, names: Iterable[bytes]) -> bytes:
        """Return the events for the current values of these items."""
        async with task_group() as group:
            tasks = [group.create_task(self._item(topic, name)) for name in names]
        return b"".join([task.result() for task in tasks])

    async def _item(self, topic: FollowedTopic, name: bytes) -> bytes:
        query = topic.kind.one(name.decode("utf-8", "surrogateescape"))

        def show(items: Iterable[Item]) -> bytes:
            key = key_json(name)
            if not self._shows(topic, key):
                return b""
            return _change(topic, key, dict(items).get(key, b"null"))

        kind = (self._scope, topic.json, name)
        return await self._shared.queued(kind, lambda: self._read(topic, query, show))

    def _shows(self, topic: FollowedTopic, key: bytes) -> bool:
        """Whether to send the item with this JSON key, which `block_endpoints` may hide."""
        if self._shows_key is None or topic.kind.followed != "prefix":
            return True
        return self._shows_key(msgspec.json.decode(key))

    async def _read[T](
        self, topic: FollowedTopic, query: Query[Any], show: Callable[[Iterable[Item]], T]
    ) -> T:
        try:
            found = (await ask(self._request, query, self._options)).value
        except TokenNotFound:
            raise
        except PermissionDenied:  # a hidden key must not end the other topics
            return show(())
        if isinstance(found, Pages) and found.size <= PAGE_BYTES:
            found = list(found.rows())
        if isinstance(found, Pages) or (isinstance(found, list) and len(found) > _LOOP_ROWS_MAX):
            rows = found.rows() if isinstance(found, Pages) else found
            return await in_background(
                lambda throttle: show(throttle.through(topic.kind.show(throttle.through(rows))))
            )
        if isinstance(query, KvGet):
            found = [] if found is None else [(query.key, found)]
        return show(topic.kind.show(found))


def _change(topic: FollowedTopic | FollowedFeed, key: bytes, value: bytes) -> bytes:
    data = b'{"Topic":%b,"Key":%b,"Value":%b}' % (topic.json, key, value)
    return _event("change", data)


def _ready(seen: Changed) -> bytes:
    event_id = b"id: %d-%b\n" % (seen.index, seen.cluster_id.encode())
    return event_id + _event("ready", b'{"Index":%d}' % seen.index)


def _event(name: str, data: bytes) -> bytes:
    return b"event: %b\ndata: %b\n\n" % (name.encode(), data)
