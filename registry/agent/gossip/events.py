"""User events: sends them to all agents, stores the last 256, and wakes waiting readers.

A list of events has no Raft index. Its index is made from the id of the last event, so it can only
be compared for equality.

The event `NAME` of the HTTP API is the gossip event `consul:event:NAME`; its payload is a map in
MessagePack. The pool also delivers an event to its sender. That agent therefore stores the event
once, and in the same order as the others.
"""

import asyncio
import logging
import uuid
from base64 import b64encode
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import override

import msgspec

from registry.calls.datacenters import FireCall
from registry.errors import Rejected, TooLarge
from registry.state.regexp import PatternError, compile_pattern

logger = logging.getLogger("registry.agent")

PREFIX = "consul:event:"

#: The event that a new leader sends, with its node name. It makes agents sync with the catalog.
NEW_LEADER = "consul:new-leader"

#: The event that `force-leave` sends if the node had announced a restart. Its payload is the node's
#: name.
FORCED_LEAVE = "registry:forced-leave"

#: How long `fire` waits for gossip to deliver the event back to this agent. That is normally
#: instant.
RETURN_S = 1.0

EVENTS_KEPT = 256

#: Size limit of an encoded event; a gossip packet has no more room.
EVENT_BYTES_MAX = 512

#: Bytes that the encoding adds: the id, field names, lengths, and the prefix of the gossip event's
#: name. The name is sent twice: as the gossip event's name and in the encoded event.
_ENVELOPE_BYTES = 67
_FILTER_BYTES = 5


class AgentEvent(msgspec.Struct, frozen=True, kw_only=True):
    """One event. The filters are regular expressions; "" matches everything."""

    id: str
    name: str
    payload: bytes = b""
    node_filter: str = ""
    service_filter: str = ""
    tag_filter: str = ""
    version: int = 1
    l_time: int = 0  # Lamport time; 0 until the event is received

    def to_api(self) -> dict[str, object]:
        return {
            "ID": self.id,
            "Name": self.name,
            "Payload": b64encode(self.payload).decode() if self.payload else None,
            "NodeFilter": self.node_filter,
            "ServiceFilter": self.service_filter,
            "TagFilter": self.tag_filter,
            "Version": self.version,
            "LTime": self.l_time,
        }


class _Wire(msgspec.Struct, frozen=True, omit_defaults=True):
    """An encoded event. The names are those of Consul's protocol."""

    id: str = msgspec.field(name="ID")
    name: str = msgspec.field(name="n")
    payload: bytes = msgspec.field(default=b"", name="p")
    node_filter: str = msgspec.field(default="", name="nf")
    service_filter: str = msgspec.field(default="", name="sf")
    tag_filter: str = msgspec.field(default="", name="tf")
    version: int = msgspec.field(default=0, name="v")


def encode_event(event: AgentEvent) -> bytes:
    return msgspec.msgpack.encode(msgspec.convert(event, _Wire, from_attributes=True))


def decode_event(payload: bytes) -> AgentEvent:
    """Raises `ValueError` or `msgspec.MsgspecError` if the payload is not an event."""
    wire = msgspec.msgpack.decode(payload, type=_Wire)
    uuid.UUID(wire.id)
    return AgentEvent(**msgspec.structs.asdict(wire))


def _with_id(event: AgentEvent) -> AgentEvent:
    """Validate the event, and give it an id if it has none. Raises `Rejected`, `TooLarge`."""
    validate_event(event)
    return msgspec.structs.replace(event, id=event.id or str(uuid.uuid4()))


def validate_event(event: AgentEvent) -> None:
    """Raise `Rejected` or `TooLarge` if the event is invalid, with the texts of Consul."""
    if event.tag_filter and not event.service_filter:
        raise Rejected("Cannot provide tag filter without service filter")
    if _encoded_size(event) > EVENT_BYTES_MAX:
        raise TooLarge(
            f"user event exceeds configured limit of {EVENT_BYTES_MAX} bytes before encoding"
        )
    for kind in ("node", "service", "tag"):
        pattern = getattr(event, f"{kind}_filter")
        try:
            compile_pattern(pattern)
        except PatternError as error:
            raise Rejected(f"Invalid {kind} filter: error parsing regexp: {error}") from error


def _encoded_size(event: AgentEvent) -> int:
    filters = (event.node_filter, event.service_filter, event.tag_filter)
    size = _ENVELOPE_BYTES + 2 * _bytes(event.name) + len(event.payload)
    return size + sum(_FILTER_BYTES + _bytes(text) for text in filters if text)


def _bytes(text: str) -> int:
    return len(text.encode("utf-8", "surrogateescape"))


class LocalEvents:
    """The user events of a single agent: the last 256, newest last.

    `wanted` returns whether the filters of an event match this node; other events are not stored.
    """

    def __init__(self, wanted: Callable[[AgentEvent], bool] = lambda event: True) -> None:
        self._wanted = wanted
        self._kept: deque[AgentEvent] = deque(maxlen=EVENTS_KEPT)
        self._clock = 0
        self._changed = asyncio.Event()

    async def fire(self, event: AgentEvent) -> AgentEvent:
        """Store the event, and return it with its id. Raises `Rejected`, `TooLarge`."""
        fired = _with_id(event)
        self.receive(fired)
        return fired

    def receive(self, event: AgentEvent) -> None:
        """Store an event of this or another node, and wake waiting readers."""
        self._clock += 1
        if not self._wanted(event):
            return
        self._kept.append(msgspec.structs.replace(event, l_time=self._clock))
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    def list(self, name: str = "") -> list[AgentEvent]:
        """Return events, oldest first; all, or those with this name."""
        return [event for event in self._kept if not name or event.name == name]

    async def wait(self, timeout_s: float) -> bool:
        """Wait for the next event. Returns False after `timeout_s`."""
        changed = self._changed
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await changed.wait()
        return changed.is_set()


class GossipEvents(LocalEvents):
    """User events over a gossip pool; `send` broadcasts a gossip event."""

    def __init__(
        self, send: Callable[[str, bytes], None], wanted: Callable[[AgentEvent], bool]
    ) -> None:
        super().__init__(wanted)
        self._send = send
        self._awaited: dict[str, asyncio.Event] = {}  # events sent from here, by id

    @override
    async def fire(self, event: AgentEvent) -> AgentEvent:
        """Broadcast the event, wait until this agent has received it, and return it with its id.

        Raises `Rejected`, `TooLarge`.
        """
        fired = _with_id(event)
        returned = self._awaited.setdefault(fired.id, asyncio.Event())  # an id can be sent twice
        try:
            self._send(PREFIX + fired.name, encode_event(fired))
            with suppress(TimeoutError):
                async with asyncio.timeout(RETURN_S):
                    await returned.wait()
        finally:
            self._awaited.pop(fired.id, None)
        return fired

    def receive_gossip(self, name: str, payload: bytes) -> None:
        """Store a gossip event whose name starts with `PREFIX`; drops invalid ones."""
        try:
            event = decode_event(payload)
        except (ValueError, msgspec.MsgspecError) as error:
            logger.warning("dropped an event that cannot be read: name=%s error=%s", name, error)
            return
        if name != PREFIX + event.name:  # only `name` was authorized
            logger.warning("dropped an event whose payload has another name")
            return
        self.receive(event)
        if returned := self._awaited.get(event.id):
            returned.set()


async def fire_elsewhere(
    ask: Callable[[FireCall], Awaitable[object]], event: AgentEvent
) -> AgentEvent:
    """Send the event to the datacenter that `ask` reaches, and return it with its id.

    Raises `Rejected`, `TooLarge`, `NoPath`.
    """
    fired = _with_id(event)
    await ask(FireCall(fired.name, encode_event(fired)))
    return fired


def concerns(event: AgentEvent, node: str, services: dict[str, list[str]]) -> bool:
    """Return whether the event's filters match a node with these services and their tags.

    An invalid filter, from a node that did not validate it, matches nothing.
    """
    try:
        return _concerns(event, node, services)
    except PatternError:
        return False


def _concerns(event: AgentEvent, node: str, services: dict[str, list[str]]) -> bool:
    if not _passes(event.node_filter, node):
        return False
    if not event.service_filter:
        return True
    return any(
        _passes(event.service_filter, service)
        and (not event.tag_filter or any(_passes(event.tag_filter, tag) for tag in tags))
        for service, tags in services.items()
    )


def _passes(pattern: str, text: str) -> bool:
    return not pattern or compile_pattern(pattern).found_in(text)
