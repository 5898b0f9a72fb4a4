"""State that the parts of the SWIM core share: identity, nodes, time and outputs."""

import random
from collections import Counter, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from registry.membership.addresses import Address
from registry.membership.interfaces import (
    Delegate,
    LeaveSent,
    LogNotice,
    OpenStream,
    Recipient,
    SendPacket,
    StreamContent,
    SwimOutput,
)
from registry.membership.swim.awareness import Awareness
from registry.membership.swim.broadcast import Broadcast, TransmitQueue
from registry.membership.swim.config import SwimConfig
from registry.membership.swim.members import NodeEntry, NodeTable
from registry.membership.swim.packets import (
    COMPOUND_ENTRY_BYTES,
    COMPOUND_HEADER_BYTES,
    COMPOUND_PARTS_MAX,
    GossipEnvelope,
)
from registry.membership.swim.stream_reader import StreamResult
from registry.membership.swim.wire import Encodable, NodeState, encode, encode_user
from registry.values.telemetry.log_fields import LogFields

#: Packets get a checksum if the receiver's `protocol_max` is at least this.
_CRC_SINCE = 5

#: A pool up to this size is *small*: each node sends each message to all other nodes, and needs no
#: extra probes. That costs little: ten nodes send a message 90 times instead of 80.
SMALL_POOL_NODES = 10

#: A callback for the reply to a TCP request. It returns an iterator that does the work in steps.
OnReply = Callable[[StreamResult], Iterator[None]]


class Measured(NamedTuple):
    """One measurement for the metrics: a duration if `took_ms` is set, otherwise a count of one."""

    name: str
    took_ms: float | None = None


@dataclass(eq=False)
class SwimContext:
    config: SwimConfig
    name: str
    #: Our advertised address. Its port is also assumed for nodes that announce no port.
    address: Address
    rng: random.Random
    envelope: GossipEnvelope
    delegate: Delegate = field(init=False)  # set by `SwimCore.start`
    now_ms: float = 0.0
    is_leaving: bool = False
    leave_broadcast: Broadcast | None = None
    outputs: list[SwimOutput] = field(default_factory=list)
    streams: dict[int, OnReply] = field(default_factory=dict)
    #: How many received packets and messages were dropped, by reason.
    dropped: Counter[str] = field(default_factory=Counter)
    #: Measurements that the shell has not collected yet. The oldest are dropped on overflow.
    measured: deque[Measured] = field(default_factory=lambda: deque(maxlen=4096))
    _seq_no: int = 0
    _tokens: int = 0

    def __post_init__(self) -> None:
        self.nodes = NodeTable(self.rng)
        self.health = Awareness(self.config.awareness_max)
        overhead = COMPOUND_HEADER_BYTES + self.envelope.overhead_bytes
        #: Number of bytes for messages in a packet, after the compound header and encryption.
        self.packet_room = self.config.packet_bytes_max - overhead
        bytes_max = self.packet_room - COMPOUND_ENTRY_BYTES
        self.queue = TransmitQueue(self.config.retransmit_mult, bytes_max)

    @property
    def myself(self) -> NodeEntry:
        entry = self.nodes.get(self.name)
        assert entry is not None, "this node is in its own list from the start and never dropped"
        return entry

    def is_other(self, entry: NodeEntry) -> bool:
        return entry.name != self.name

    @property
    def is_small_pool(self) -> bool:
        return len(self.nodes) <= SMALL_POOL_NODES

    def hears_gossip(self, entry: NodeEntry) -> bool:
        if entry.state is NodeState.LEFT or not self.is_other(entry):
            return False
        # A node may have been declared dead by mistake. Gossip tells it so, and it can refute.
        dead_for_ms = self.now_ms - entry.changed_ms
        is_dead = entry.state is NodeState.DEAD
        return not is_dead or dead_for_ms <= self.config.gossip_to_the_dead_ms

    def hearers(self) -> list[NodeEntry]:
        return [entry for entry in self.nodes if self.hears_gossip(entry)]

    @property
    def has_hearers(self) -> bool:
        return any(self.hears_gossip(entry) for entry in self.nodes)

    def next_turn_ms(self, missed_ms: float, interval_ms: int) -> float:
        """Return the next tick of a periodic timer that missed its tick at `missed_ms`."""
        return self.now_ms + (missed_ms - self.now_ms) % max(interval_ms, 1)

    def next_seq_no(self) -> int:
        self._seq_no = (self._seq_no + 1) & 0xFFFF_FFFF
        return self._seq_no

    def note(
        self, text: str, *, is_warning: bool = True, is_of_probe: bool = False, **fields: object
    ) -> None:
        self.outputs.append(LogNotice(text, LogFields(fields), is_warning, is_of_probe))

    def drop(
        self, reason: str, detail: str = "", *, is_warning: bool = True, **fields: object
    ) -> None:
        """Count dropped input. Log only the 1st, 2nd, 4th, 8th … drop for each reason.

        Otherwise any sender could fill the log.
        """
        self.dropped[reason] += 1
        count = self.dropped[reason]
        if count & (count - 1) == 0:
            text = f"gossip dropped: {detail}" if detail else "gossip dropped"
            self.outputs.append(
                LogNotice(text, LogFields(fields, reason=reason, count=count), is_warning)
            )

    # Packets.

    def send(self, address: Address, message: Encodable) -> None:
        """Send a message to an address. Broadcasts fill the rest of the packet."""
        data = encode(message)
        broadcasts = self.take_broadcasts(
            address, self.packet_room - len(data) - COMPOUND_ENTRY_BYTES
        )
        self.send_all(address, [data, *broadcasts])

    def send_all(self, address: Address, messages: list[bytes]) -> None:
        """Send messages in one packet, or in several if there are too many for one."""
        entry = self.nodes.at(address)
        with_crc = entry is not None and entry.versions.protocol_max >= _CRC_SINCE
        for start in range(0, len(messages), COMPOUND_PARTS_MAX):
            parts = messages[start : start + COMPOUND_PARTS_MAX]
            packet = self.envelope.encode_packet(parts, with_crc=with_crc)
            self.outputs.append(SendPacket(address, packet))

    def take_broadcasts(self, address: Address, room: int) -> list[bytes]:
        """Return broadcasts that fit into `room` bytes: news about nodes, then Serf messages."""
        hearers = (node.address for node in self.hearers()) if self.is_small_pool else ()
        recipient = Recipient(address, frozenset(hearers))
        taken = self.queue.take(room, COMPOUND_ENTRY_BYTES, len(self.nodes), recipient)
        if self.leave_broadcast is not None and self.leave_broadcast.is_finished:
            self.leave_broadcast = None
            self.outputs.append(LeaveSent())
        room -= sum(len(message) + COMPOUND_ENTRY_BYTES for message in taken)
        above = self.delegate.broadcasts(room, COMPOUND_ENTRY_BYTES + 1, recipient)
        return taken + [encode_user(message) for message in above]

    # Streams.

    def open_stream(
        self, address: Address, content: StreamContent, *, timeout_ms: int, on_reply: OnReply
    ) -> int:
        self._tokens += 1
        self.streams[self._tokens] = on_reply
        self.outputs.append(OpenStream(self._tokens, address, content, timeout_ms))
        return self._tokens

    def stream_content(self, message: bytes) -> StreamContent:
        """Prepare a short encoded message for sending over TCP, with encryption if configured."""
        data = self.envelope.encode_stream(message)
        return StreamContent(lambda: data)
