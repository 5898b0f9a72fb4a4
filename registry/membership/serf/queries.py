"""Both sides of queries: asks the pool, and answers the queries that the pool sends.

    ask ─> gossip ─> each member ─> ack, and the handler's answer, to the asker
                                    └─ with a relay factor also through others

Internal queries (`_serf_…`) are answered here and never shown to the application. The asker answers
its own queries too, over the network like all other members.

Source: gossip.md, sections 8.5, 8.7 and 10.
"""

import enum
import math
from dataclasses import dataclass, field

import msgspec

from registry.errors import LocalProtocolError, TimedOut, TooLarge
from registry.membership.addresses import pack_ip, unpack_ip
from registry.membership.serf import conflict, key_queries
from registry.membership.serf.clocks import SeenMessages
from registry.membership.serf.context import SerfContext
from registry.membership.serf.messages import (
    ConflictResponse,
    KeyResponse,
    QueryMessage,
    QueryResponse,
    RelayMessage,
    RelayTarget,
    encode,
    encode_unknown_member,
)
from registry.membership.serf.values import (
    PersistKeyring,
    QueryAnswer,
    QueryClosed,
    QueryEvent,
)
from registry.membership.swim.broadcast import Outbox
from registry.values.members import MemberStatus
from registry.values.sizes.bounded_dict import BoundedDict

#: The names of internal queries begin with this. The application never sees these queries.
INTERNAL_PREFIX = "_serf_"
PING = "_serf_ping"

#: A query's default timeout is `TIMEOUT_MULT * gossip interval * ceil(log10(members + 1))`.
TIMEOUT_MULT = 16

#: Longer timeouts of queries are reduced to this value.
TIMEOUT_MS_MAX = 3_600_000

#: The most received queries that wait for an answer. The oldest is dropped.
_ANSWERABLE_MAX = 4096

#: A member can relay query responses if its `protocol_max` is at least this.
_RELAY_SINCE = 5

#: Space to reserve for a payload's msgpack header, which is up to two bytes longer than a nil.
_RAW_HEADER_BYTES = 2


class SerfQueryFlag(enum.IntFlag):
    """Flags of queries and responses. ACK requests an acknowledgement, or marks one."""

    ACK = 1
    NO_BROADCAST = 2


def default_timeout_ms(gossip_interval_ms: int, member_count: int) -> int:
    """A query timeout long enough for gossip to reach all members, and for them to answer."""
    return gossip_interval_ms * TIMEOUT_MULT * math.ceil(math.log10(member_count + 1))


class NewQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A query from the application. A timeout of 0 means the pool's default."""

    name: str
    payload: bytes = b""
    timeout_ms: int = 0
    wants_acks: bool = False
    relay_factor: int = 0


@dataclass(slots=True)
class OpenQuery:
    """A query of this member that still accepts acknowledgements and answers."""

    l_time: int
    query_id: int
    deadline_ms: int
    _seen: set[tuple[str, bool]] = field(default_factory=set)

    def is_first(self, node: str, *, is_ack: bool) -> bool:
        """Whether this is the node's first ack or first answer. Relays can deliver duplicates."""
        is_first = (node, is_ack) not in self._seen
        self._seen.add((node, is_ack))
        return is_first


class QueryHandling:
    def __init__(self, context: SerfContext) -> None:
        self._context = context
        self.outbox = Outbox(context.settings.swim.retransmit_mult)
        self.seen = SeenMessages[int](context.config.query_buffer_size)  # by query id
        self._open: dict[int, OpenQuery] = {}
        #: The deadline of each unanswered query, by Lamport time and id.
        self._answerable = BoundedDict[tuple[int, int], int](_ANSWERABLE_MAX)
        self._persisting: dict[int, QueryEvent] = {}  # key changes to answer once they are saved
        self._tokens = 0
        #: The latest Lamport time of an accepted query.
        self.newest_time = 0

    # Asking.

    def ask(self, question: NewQuery) -> int:
        """Query all members. Returns the id that the answers will carry. Raises `TooLarge`."""
        context = self._context
        count = len(context.members.having(MemberStatus.ALIVE))
        interval_ms = context.settings.swim.gossip_interval_ms
        timeout_ms = question.timeout_ms or default_timeout_ms(interval_ms, count)
        query = QueryMessage(
            l_time=self.seen.clock.time,
            query_id=self._new_id(),
            address=pack_ip(context.address[0]),
            port=context.address[1],
            source=context.name,
            flags=SerfQueryFlag.ACK if question.wants_acks else 0,
            relay_factor=question.relay_factor,
            timeout_ns=timeout_ms * 1_000_000,
            name=question.name,
            payload=question.payload or None,
        )
        encoded = encode(query)
        if len(encoded) > context.config.query_bytes_max:
            raise TooLarge(f"query exceeds limit of {context.config.query_bytes_max} bytes")
        deadline_ms = context.now_ms + timeout_ms
        self._open[query.query_id] = OpenQuery(query.l_time, query.query_id, deadline_ms)
        self.receive(query)
        self.outbox.put(encoded)
        return query.query_id

    def _new_id(self) -> int:
        while (query_id := self._context.rng.getrandbits(31)) in self._open:
            continue
        return query_id

    def close(self, query_id: int) -> None:
        """Accept no more answers to the query."""
        self._open.pop(query_id, None)

    def receive_response(self, response: QueryResponse) -> None:
        """Handle a response. It is dropped if no open query matches."""
        query = self._open.get(response.query_id)
        if query is None or query.l_time != response.l_time:
            return
        is_ack = bool(response.flags & SerfQueryFlag.ACK)
        if not query.is_first(response.node, is_ack=is_ack):
            return
        answer = QueryAnswer(query.query_id, response.node, response.payload or b"", is_ack)
        self._context.outputs.append(answer)

    # Answering.

    def receive(self, query: QueryMessage) -> bool:
        """Answer the query unless it has filters. Returns whether to gossip it on."""
        if not self.seen.add(query.l_time, query.query_id):
            return False
        self.newest_time = max(self.newest_time, query.l_time)
        if not query.filters:  # neither Consul nor the registry sends any
            self._accept(query)
        return not query.flags & SerfQueryFlag.NO_BROADCAST

    def _accept(self, query: QueryMessage) -> None:
        timeout_ms = min(max(query.timeout_ns // 1_000_000, 0), TIMEOUT_MS_MAX)
        event = QueryEvent(
            l_time=query.l_time,
            query_id=query.query_id,
            name=query.name,
            payload=query.payload or b"",
            source=query.source,
            deadline_ms=self._context.now_ms + timeout_ms,
            reply_to=(unpack_ip(query.address), query.port),
            relay_factor=query.relay_factor,
        )
        if query.flags & SerfQueryFlag.ACK:
            self._send(event, SerfQueryFlag.ACK, None)
        self._answerable[query.l_time, query.query_id] = event.deadline_ms
        if query.name.startswith(INTERNAL_PREFIX):
            self._answer_internal(event)
        else:
            self._context.deliver(event)

    def respond(self, event: QueryEvent, payload: bytes) -> None:
        """Answer a query.

        Raises `TooLarge`, `TimedOut`, or `LocalProtocolError` if it was answered or dropped.
        """
        if self._context.now_ms > event.deadline_ms:
            raise TimedOut("response is past the deadline")
        if (event.l_time, event.query_id) not in self._answerable:
            raise LocalProtocolError("response already sent")
        self._send(event, 0, payload or None)
        del self._answerable[event.l_time, event.query_id]

    def _send(self, event: QueryEvent, flags: int, payload: bytes | None) -> None:
        context = self._context
        response = QueryResponse(event.l_time, event.query_id, context.name, flags, payload)
        encoded = encode(response)
        limit = context.config.response_bytes_max
        if len(encoded) > limit:
            raise TooLarge(f"response exceeds limit of {limit} bytes")
        context.lower.send_user(event.reply_to, encoded)
        if event.relay_factor > 0 and len(context.members) > event.relay_factor:
            self._relay(event, encoded)

    def _relay(self, event: QueryEvent, inner: bytes) -> None:
        context = self._context
        host, port = event.reply_to
        frame = encode(RelayMessage(RelayTarget(pack_ip(host), port), event.source, inner))
        if len(frame) > context.config.response_bytes_max:
            context.note("an answer is too long to be relayed", query=event.name)
            return
        alive = context.members.having(MemberStatus.ALIVE)
        fit = [m for m in alive if m.name != context.name and m.protocol_max >= _RELAY_SINCE]
        for member in context.rng.sample(fit, min(event.relay_factor, len(fit))):
            context.lower.send_user((member.address, member.port), frame)

    # Internal queries.

    def _answer_internal(self, event: QueryEvent) -> None:
        if event.name in key_queries.NAMES.values():
            self._answer_key_query(event)
        elif event.name == conflict.QUERY:
            self._answer_conflict(event)
        elif event.name != PING:  # a ping needs no answer beyond the acknowledgement
            self._context.note(f"unknown internal query: {event.name}")

    def _answer_conflict(self, event: QueryEvent) -> None:
        name = event.payload.decode(errors="replace")
        if name == self._context.name:
            return  # a party to the conflict does not vote
        member = self._context.members.get(name)
        if member is None:
            self._send(event, 0, encode_unknown_member())
        else:
            self._send(event, 0, encode(ConflictResponse(member, pack_ip(member.address))))

    def _answer_key_query(self, event: QueryEvent) -> None:
        ring = self._context.ring
        is_plain = ring is not None and not self._context.settings.swim.encrypts_outgoing
        if is_plain and event.name == key_queries.LIST:
            self._answer_keys(event, KeyResponse(result=False, message=key_queries.PLAIN_TEXT))
            return
        response = key_queries.execute(event.name, event.payload, ring)
        changed = response.result and event.name != key_queries.LIST
        if ring is None or not changed or self._context.settings.keyring_file is None:
            self._answer_keys(event, response)
        else:
            self._tokens += 1
            self._persisting[self._tokens] = event
            self._context.outputs.append(PersistKeyring(self._tokens, tuple(ring.keys)))

    def keyring_persisted(self, token: int, error: str | None) -> None:
        """Answer a key query after the keyring was saved, or could not be saved."""
        response = KeyResponse(result=not error, message=error or "")
        self._answer_keys(self._persisting.pop(token), response)

    def _answer_keys(self, event: QueryEvent, response: KeyResponse) -> None:
        own = len(encode(QueryResponse(event.l_time, event.query_id, self._context.name)))
        room = self._context.config.response_bytes_max - own - _RAW_HEADER_BYTES
        self._send(event, 0, key_queries.encode_truncated(response, room))

    # Time.

    def next_deadline_ms(self) -> int | None:
        return min((query.deadline_ms for query in self._open.values()), default=None)

    def advance(self) -> None:
        now_ms = self._context.now_ms
        for query in [q for q in self._open.values() if q.deadline_ms <= now_ms]:
            del self._open[query.query_id]
            self._context.outputs.append(QueryClosed(query.query_id))
        for key in [key for key, at in self._answerable.items() if at < now_ms]:
            del self._answerable[key]
