"""SWIM with Lifeguard: finds out which nodes are alive. It has no socket, clock or global random.

    packets, streams, time ──> SwimCore ──> take_output: packets and streams to send, joins, notices
                                  │
                                  └──> Delegate: nodes that joined, left or changed; Serf messages

Each part has its file: `probe` pings nodes, `relay` pings them for other nodes, `precedence`
decides which reports to believe, `exchange` does push/pull. Gossip, which sends news to a few
nodes, is in this file. The parts share a `SwimContext`.

Bad input from the network is dropped, and counted by reason in `statistics`.

Source: SWIM (Das et al. 2002); Lifeguard (Dadgar et al. 2017); gossip.md, sections 2 to 7.
"""

import math
import random
from collections.abc import Iterator

from registry.errors import RemoteProtocolError, TooLarge
from registry.membership.addresses import Address
from registry.membership.interfaces import Delegate, StreamSteps, SwimOutput
from registry.membership.swim.config import SwimConfig
from registry.membership.swim.context import Measured, SwimContext
from registry.membership.swim.crypto import Keyring
from registry.membership.swim.exchange import Exchange
from registry.membership.swim.members import NodeEntry
from registry.membership.swim.packets import GossipEnvelope
from registry.membership.swim.precedence import Precedence
from registry.membership.swim.probe import Prober
from registry.membership.swim.relay import Relays
from registry.membership.swim.stream_reader import StreamResult, read_stream
from registry.membership.swim.wire import (
    META_BYTES_MAX,
    STREAM_BYTES_MAX,
    Ack,
    Alive,
    Dead,
    IndirectPing,
    Nack,
    Ping,
    Suspect,
    SwimNode,
    UserMessage,
    decode_packet_message,
    encode,
    encode_user,
)


class SwimCore:
    """The SWIM protocol as run by one node. Call `start` first.

    Methods without `now_ms` happen at the time of the last input, or of the last `at`.
    `now_ms` may have a fraction, which makes round-trip times more exact.
    """

    def __init__(
        self,
        config: SwimConfig,
        name: str,
        address: Address,
        *,
        rng: random.Random,
        keyring: Keyring | None = None,
        former_incarnation: int = 0,
    ) -> None:
        self._config = config
        self._former_incarnation = former_incarnation
        #: Encrypts and unpacks messages. The shell also uses it, for TCP connections.
        self.envelope = GossipEnvelope(keyring, config.verifies_incoming, config.encrypts_outgoing)
        self._context = SwimContext(config, name, address, rng, self.envelope)

    def start(self, delegate: Delegate, now_ms: float) -> None:
        """Start as an alive node. Calls `delegate.node_joined` for this node."""
        context = self._context
        context.delegate = delegate
        context.now_ms = now_ms
        self._precedence = Precedence(context)
        self._prober = Prober(context, self._precedence)
        self._relays = Relays(context)
        self._exchange = Exchange(context, self._precedence)
        self._gossip_ms = now_ms + context.rng.random() * self._config.gossip_interval_ms
        self._precedence.add_this_node(_validate_meta(delegate.meta()), self._former_incarnation)

    # Time.

    def at(self, now_ms: float) -> None:
        """Set the current time, which the following method calls use."""
        context = self._context
        context.now_ms = now_ms
        if self._gossip_ms < now_ms and self._is_quiet():
            self._gossip_ms = context.next_turn_ms(self._gossip_ms, self._config.gossip_interval_ms)
        self._prober.skip_idle_turns()

    def _is_quiet(self) -> bool:
        """Whether the gossip timer can sleep, because there is nothing to send.

        The timer keeps running during probes and suspicions: if it fires late, `advance` knows that
        this process was paused.
        """
        context = self._context
        has_suspects = self._precedence.next_deadline_ms() is not None
        if has_suspects or self._prober.is_probing or context.is_leaving:
            return False
        has_news = len(context.queue) > 0 or context.delegate.has_broadcasts()
        return not (has_news and context.has_hearers)

    def next_deadline_ms(self) -> int:
        """Return the latest time at which `advance` must be called. Each input can change it."""
        deadlines = (
            None if self._is_quiet() else self._gossip_ms,
            self._prober.next_deadline_ms(),
            self._exchange.next_deadline_ms(),
            self._relays.next_deadline_ms(),
            self._precedence.next_deadline_ms(),
        )
        return math.ceil(min(deadline for deadline in deadlines if deadline is not None))

    def advance(self, now_ms: float) -> None:
        """Run all timers that have expired by `now_ms`."""
        self.at(now_ms)
        # The gossip timer fires several times a second. If it is late, this process was paused.
        late_ms = now_ms - self._gossip_ms
        if late_ms > self._config.probe_timeout_ms:
            # Extend the deadlines: answers from healthy nodes may be waiting unread in the sockets.
            self._precedence.postpone(late_ms)
            self._prober.postpone(late_ms)
        self._precedence.advance()
        self._relays.advance()
        self._prober.advance()
        self._exchange.advance()
        if now_ms >= self._gossip_ms:
            self._gossip_ms = now_ms + self._config.gossip_interval_ms
            self._gossip()

    def _gossip(self) -> None:
        """Send news to a few nodes."""
        context = self._context
        for node in self._gossip_targets():
            node.gossiped_ms = context.now_ms
            if messages := context.take_broadcasts(node.address, context.packet_room):
                context.send_all(node.address, messages)
            elif not context.is_small_pool:
                return  # the queue is empty, so there is nothing for the other nodes either

    def _gossip_targets(self) -> list[NodeEntry]:
        """Pick nodes to gossip to: at random, or in a small pool those that have waited longest."""
        context = self._context
        count = self._config.gossip_nodes
        if not context.is_small_pool:
            return context.nodes.choose(count, context.hears_gossip)
        nodes = context.hearers()
        context.rng.shuffle(nodes)
        return sorted(nodes, key=lambda node: node.gossiped_ms)[:count]

    # The network.

    def receive_packet(self, data: bytes, source: Address, now_ms: float) -> None:
        """Handle one datagram. Never raises, whatever the bytes are."""
        self.at(now_ms)
        try:
            for message in self.envelope.decode_packet(data):
                self._receive_message(message, source)
        except RemoteProtocolError as error:
            self._context.drop("packet", str(error), source=f"{source[0]}:{source[1]}")

    def _receive_message(self, data: bytes, source: Address) -> None:
        """Handle one message of a packet. An invalid message does not affect the others."""
        try:
            message = decode_packet_message(data)
        except RemoteProtocolError as error:
            self._context.drop("message", str(error), source=f"{source[0]}:{source[1]}")
            return
        match message:
            case Alive():
                self._precedence.alive(message)
            case Suspect():
                self._precedence.suspect(message)
                self._refute_directly(message.node, source)
            case Dead():
                self._precedence.dead(message)
                self._refute_directly(message.node, source)
            case UserMessage():
                self._context.delegate.message_received(message.data)
            case Ping():
                self._on_ping(message, source)
            case IndirectPing():
                self._relays.serve(message, source)
            case Ack():
                if not self._prober.ack(message):
                    self._relays.ack(message.seq_no)
            case Nack():
                self._prober.nack(message.seq_no)

    def _on_ping(self, ping: Ping, source: Address) -> None:
        context = self._context
        if ping.node not in ("", context.name):
            context.drop("ping-for-another", node=ping.node, source=f"{source[0]}:{source[1]}")
            return
        context.send(ping.source or source, Ack(ping.seq_no, context.delegate.ack_payload()))

    def _refute_directly(self, accused: str, source: Address) -> None:
        """If a message accuses us of being dead or suspect, tell its sender that we are alive.

        The accuser may have missed an earlier refutation that was spread by gossip. Unknown source
        addresses get no answer, because a forged source would let an attacker amplify traffic.
        """
        context = self._context
        is_about_us = accused == context.name and not context.is_leaving
        if is_about_us and context.nodes.at(source) is not None:
            context.send_all(source, [encode(self._precedence.own_alive_message())])

    def read_stream(self, data: bytes | None, bytes_max: int = STREAM_BYTES_MAX) -> StreamResult:
        """Decode the message of a stream. Any thread may call this."""
        return read_stream(self.envelope, data, self._context.nodes.listing.decoded.get, bytes_max)

    def handle_request(self, result: StreamResult) -> StreamSteps:
        return self._exchange.serve(result)

    def handle_reply(self, token: int, result: StreamResult) -> Iterator[None]:
        on_reply = self._context.streams.pop(token, None)
        assert on_reply is not None, "each stream is answered exactly once"
        return on_reply(result)

    # Requests of the layers above.

    def join(self, address: Address) -> int:
        """Start a push/pull with a node. Returns the token that `JoinFinished` will carry."""
        return self._exchange.join(address)

    def rejoin(self, address: Address) -> None:
        self._exchange.rejoin(address)

    def reconnect(self, name: str, address: Address) -> None:
        self._exchange.reconnect(name, address)

    def expel(self, name: str) -> None:
        self._precedence.expel(name)

    def declare_dead(self, node: SwimNode) -> None:
        """Announce that a node is dead, skipping the suspicion. If it is alive, it will refute."""
        context = self._context
        message = Dead(node.incarnation, node.name, context.name)
        # A join does not add suspected nodes to our list. If the node is unknown, just gossip.
        if context.nodes.get(node.name) is None:
            context.queue.add(node.name, encode(message))
        else:
            self._precedence.dead(message)

    def leave(self) -> None:
        """Announce that this node leaves. `LeaveSent` follows when that was sent often enough.

        The caller needs its own timeout, and must keep the core running while other nodes may still
        probe it.
        """
        self._precedence.leave()

    def update_meta(self, meta: bytes) -> None:
        """Replace and announce this node's encoded tags. Raises `TooLarge` if they are too long."""
        self._precedence.change_meta(_validate_meta(meta))

    def forget(self, name: str) -> None:
        """Remove a dead or left node. A live one stays, as gossip would add it again at once."""
        entry = self._context.nodes.get(name)
        if entry is not None and entry.is_gone and self._context.is_other(entry):
            self._context.nodes.drop(entry)

    def send_user(self, address: Address, data: bytes) -> None:
        self._context.send_all(address, [encode_user(data)])

    # Outputs and state.

    def take_output(self) -> list[SwimOutput]:
        outputs, self._context.outputs = self._context.outputs, []
        return outputs

    def take_measured(self) -> list[Measured]:
        measured = list(self._context.measured)
        self._context.measured.clear()
        return measured

    @property
    def nodes(self) -> list[SwimNode]:
        return [entry.view() for entry in self._context.nodes]

    def node(self, name: str) -> SwimNode | None:
        entry = self._context.nodes.get(name)
        return entry.view() if entry else None

    @property
    def incarnation(self) -> int:
        return self._context.myself.incarnation

    @property
    def has_hearers(self) -> bool:
        return self._context.has_hearers

    @property
    def is_answered(self) -> bool:
        """Whether any probe has succeeded lately."""
        return self.has_hearers and self._prober.is_answered

    @property
    def health_score(self) -> int:
        """Our own health: 0 is best. The higher it is, the longer we wait to suspect others."""
        return self._context.health.score

    def statistics(self) -> dict[str, int]:
        context = self._context
        return {
            "nodes": len(context.nodes),
            "health_score": context.health.score,
            "broadcast_queue": len(context.queue),
            **{f"dropped_{reason}": count for reason, count in sorted(context.dropped.items())},
        }


def _validate_meta(meta: bytes) -> bytes:
    if len(meta) > META_BYTES_MAX:
        raise TooLarge(f"Meta exceeds {META_BYTES_MAX} bytes: {len(meta)}")
    return meta
