"""User events that are sent by gossip to every agent of the datacenter.

The event `NAME` of the HTTP API is the gossip event `consul:event:NAME`; its payload is a map in
MessagePack. The pool also delivers it to the agent that sent it. That agent therefore stores the
event once, and in the same order as the others.
"""

from __future__ import annotations

import asyncio
import logging
import uuid
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

import msgspec

from registry.agent.gossip.events import AgentEvent, LocalEvents, validate_event
from registry.server.rpc.calls import FireCall

if TYPE_CHECKING:
    from registry.agent.facade import Backend

logger = logging.getLogger("registry.agent")

PREFIX = "consul:event:"

#: Sent by each new leader, with the name of its node: agents then compare with the catalog.
NEW_LEADER = "consul:new-leader"

#: Sent by the leader, with the name of a node that has an order (`registry.agent.local.orders`).
ORDER = "registry:order"


#: Longest wait for an agent's own event. It arrives in the next turns of the event loop, unless the
#: pool is stopping.
RETURN_S = 1.0


class _Wire(msgspec.Struct, frozen=True, omit_defaults=True):
    """An encoded event. The field names are those of Consul's protocol."""

    ID: str
    n: str
    p: bytes = b""
    nf: str = ""
    sf: str = ""
    tf: str = ""
    v: int = 0


_decoder = msgspec.msgpack.Decoder(_Wire)


def encode_event(event: AgentEvent) -> bytes:
    wire = _Wire(
        ID=event.id,
        n=event.name,
        p=event.payload,
        nf=event.node_filter,
        sf=event.service_filter,
        tf=event.tag_filter,
        v=event.version,
    )
    return msgspec.msgpack.encode(wire)


def decode_event(payload: bytes) -> AgentEvent:
    """Raises `ValueError` or `msgspec.MsgspecError` if the payload is not an event."""
    wire = _decoder.decode(payload)
    uuid.UUID(wire.ID)
    return AgentEvent(
        id=wire.ID,
        name=wire.n,
        payload=wire.p,
        node_filter=wire.nf,
        service_filter=wire.sf,
        tag_filter=wire.tf,
        version=wire.v,
    )


def _with_new_id(event: AgentEvent) -> AgentEvent:
    """Validate the event and return it with a new id. Raises `Rejected`, `TooLarge`."""
    validate_event(event)
    return msgspec.structs.replace(event, id=str(uuid.uuid4()))


class SeenEvents(Protocol):
    """The events that an agent has received: `registry.agent.facade.Events` without `fire`."""

    def list(self, name: str = "") -> list[AgentEvent]: ...
    async def wait(self, timeout_s: float) -> bool: ...


class EventsElsewhere:
    """`registry.agent.facade.Events` for requests to another datacenter.

    `fire` sends the event there. `list` returns the events that this agent has received.
    """

    def __init__(self, seen: SeenEvents, there: Backend) -> None:
        self._seen, self._there = seen, there

    async def fire(self, event: AgentEvent) -> AgentEvent:
        """Send the event with a new id, and return it. Raises `Rejected`, `TooLarge`, `NoPath`."""
        fired = _with_new_id(event)
        await self._there.ask(FireCall(fired.name, encode_event(fired)))
        return fired

    def list(self, name: str = "") -> list[AgentEvent]:
        return self._seen.list(name)

    async def wait(self, timeout_s: float) -> bool:
        return await self._seen.wait(timeout_s)


class GossipEvents(LocalEvents):
    """`registry.agent.facade.Events` over a gossip pool; `send` broadcasts a gossip event."""

    def __init__(
        self, send: Callable[[str, bytes], None], wanted: Callable[[AgentEvent], bool]
    ) -> None:
        super().__init__(wanted)
        self._send = send
        self._awaited: dict[str, asyncio.Event] = {}  # by the id of an event sent from here

    async def fire(self, event: AgentEvent) -> AgentEvent:
        """Send the event with a new id, and return once it is listed here.

        Raises `Rejected`, `TooLarge`.
        """
        fired = _with_new_id(event)
        returned = self._awaited[fired.id] = asyncio.Event()
        try:
            self._send(PREFIX + fired.name, encode_event(fired))
            with suppress(TimeoutError):
                async with asyncio.timeout(RETURN_S):
                    await returned.wait()
        finally:
            del self._awaited[fired.id]
        return fired

    def receive_gossip(self, name: str, payload: bytes) -> None:
        """Store a gossip event whose name starts with `PREFIX`; drops invalid ones."""
        try:
            event = decode_event(payload)
        except (ValueError, msgspec.MsgspecError) as problem:
            logger.warning("dropped an event that cannot be read: name=%s error=%s", name, problem)
            return
        self.receive(event)
        if returned := self._awaited.get(event.id):
            returned.set()
