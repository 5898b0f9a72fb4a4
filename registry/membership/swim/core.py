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

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterator
from typing import Any

from registry.errors import RemoteProtocolError, TooLarge
from registry.membership.addresses import Address
from registry.membership.interfaces import Delegate, StreamContent, StreamSteps, SwimOutput
from registry.membership.swim.awareness import Awareness
from registry.membership.swim.broadcast import TransmitQueue
from registry.membership.swim.config import SwimConfig
from registry.membership.swim.context import SwimContext
from registry.membership.swim.crypto import Keyring
from registry.membership.swim.exchange import Exchange
from registry.membership.swim.members import NodeEntry, NodeTable
from registry.membership.swim.packets import COMPOUND_ENTRY_BYTES, COMPOUND_HEADER_BYTES, Envelope
from registry.membership.swim.precedence import Precedence
from registry.membership.swim.probe import Prober
from registry.membership.swim.relay import Relays
from registry.membership.swim.stream_reading import StreamResult, read_stream
from registry.membership.swim.wire import (
    META_BYTES_MAX,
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
    encode_user_stream,
)


class SwimCore:
    """One node. Call `start` first; `registry.membership.interfaces.Swim` describes the methods.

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
    ) -> None:
        self._config = config
        self._name = name
        self._address = address
        self._rng = rng
        self._envelope = Envelope(
            keyring=keyring,
            compresses=config.compresses,
            verifies_incoming=config.verifies_incoming,
            encrypts_outgoing=config.encrypts_outgoing,
        )

    def start(self, delegate: Delegate, now_ms: float) -> None:
        config, rng = self._config, self._rng
        overhead = COMPOUND_HEADER_BYTES + COMPOUND_ENTRY_BYTES + self._envelope.overhead_bytes
        self._context = context = SwimContext(
            config=config,
            name=self._name,
            address=self._address,
            rng=rng,
            envelope=self._envelope,
            nodes=NodeTable(rng),
            queue=TransmitQueue(config.retransmit_mult, config.packet_bytes_max - overhead),
            health=Awareness(config.awareness_max),
            delegate=delegate,
            now_ms=now_ms,
        )
        self._precedence = Precedence(context)
        self._prober = Prober(context, self._precedence)
        self._precedence.on_suspected = self._prober.challenge
        self._relays = Relays(context)
        self._exchange = Exchange(context, self._precedence)
        self._precedence.on_joined = self._exchange.count_newcomer
        self._gossip_ms = now_ms + rng.random() * config.gossip_interval_ms
        self._handlers: dict[type[Any], Callable[[Any, Address], None]] = {
            Ping: self._on_ping,
            IndirectPing: self._relays.serve,
            Ack: self._on_ack,
            Nack: lambda nack, _: self._prober.nack(nack.seq_no),
            Suspect: self._on_suspect,
            Alive: lambda alive, _: self._precedence.alive(alive),
            Dead: self._on_dead,
            UserMessage: lambda user, _: delegate.message_received(user.data),
        }
        self._precedence.add_this_node(_validate_meta(delegate.meta()))

    # Time.

    def at(self, now_ms: float) -> None:
        """Set the time of the calls that follow."""
        self._context.now_ms = now_ms

    def next_deadline_ms(self) -> int:
        deadlines = (
            self._gossip_ms,
            self._prober.next_deadline_ms(),
            self._exchange.next_deadline_ms(),
            self._relays.next_deadline_ms(),
            self._precedence.next_deadline_ms(),
        )
        return math.ceil(min(deadline for deadline in deadlines if deadline is not None))

    def advance(self, now_ms: float) -> None:
        self.at(now_ms)
        # Gossip is due several times a second. If it is late, this process has not been running.
        late_ms = now_ms - self._gossip_ms
        if late_ms > self._config.probe_timeout_ms:
            self._extend_deadlines(late_ms)
        self._precedence.advance()
        self._relays.advance()
        self._prober.advance()
        self._exchange.advance()
        if now_ms >= self._gossip_ms:
            self._gossip_ms = now_ms + self._config.gossip_interval_ms
            self._gossip()

    def _extend_deadlines(self, for_ms: float) -> None:
        """Extend all deadlines after this process, or its machine, was paused.

        Answers may wait unread in the sockets, so healthy nodes would be suspected without this.
        """
        self._precedence.postpone(for_ms)
        self._prober.postpone(for_ms)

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
        """Return random nodes. In a small pool, return those that got gossip longest ago."""
        context, count = self._context, self._config.gossip_nodes
        if not context.is_small_pool:
            return context.nodes.choose(count, context.hears_gossip)
        nodes = context.hearers()
        self._rng.shuffle(nodes)
        return sorted(nodes, key=lambda node: node.gossiped_ms)[:count]

    # The network.

    def receive_packet(self, data: bytes, source: Address, now_ms: float) -> None:
        """Handle one datagram. Never raises, whatever the bytes are."""
        self.at(now_ms)
        try:
            for message in self._envelope.open_packet(data):
                self._receive_message(message, source)
        except RemoteProtocolError as problem:
            self._context.drop("packet", f"source={source[0]}:{source[1]} {problem}")

    def _receive_message(self, data: bytes, source: Address) -> None:
        """Handle one message of a packet. If it is invalid, the others still count."""
        try:
            message = decode_packet_message(data)
        except RemoteProtocolError as problem:
            self._context.drop("message", f"source={source[0]}:{source[1]} {problem}")
            return
        self._handlers[type(message)](message, source)

    def _on_ping(self, ping: Ping, source: Address) -> None:
        context = self._context
        if ping.node not in ("", context.name):
            context.drop("ping-for-another", f"node={ping.node} source={source[0]}:{source[1]}")
            return
        context.send(ping.source or source, Ack(ping.seq_no, context.delegate.ack_payload()))

    def _on_ack(self, ack: Ack, source: Address) -> None:
        if not self._prober.ack(ack):
            self._relays.ack(ack.seq_no)

    def _on_suspect(self, suspect: Suspect, source: Address) -> None:
        self._precedence.suspect(suspect)
        self._refute_directly(suspect.node, source)

    def _on_dead(self, dead: Dead, source: Address) -> None:
        self._precedence.dead(dead)
        self._refute_directly(dead.node, source)

    def _refute_directly(self, accused: str, source: Address) -> None:
        """Refute at once, straight to the node that accuses this one.

        Gossip may have missed that node when it spread an earlier refutation. Unknown addresses get
        no answer: they may be forged, and the answer is longer than the accusation.
        """
        context = self._context
        is_about_us = accused == context.name and not context.is_leaving
        if is_about_us and context.nodes.at(source) is not None:
            context.send_all(source, [encode(self._precedence.own_alive_message())])

    def receive_stream_request(self, data: bytes, source: Address, now_ms: float) -> bytes | None:
        """Handle a request; returns the response or None. Never raises, whatever the bytes are."""
        self.at(now_ms)
        steps = self.handle_request(self.read_stream(data), source)
        while True:
            try:
                next(steps)
            except StopIteration as end:
                answer: StreamContent | None = end.value
                return answer.seal() if answer is not None else None

    def stream_reply(self, token: int, data: bytes | None, now_ms: float) -> None:
        self.at(now_ms)
        for _ in self.handle_reply(token, self.read_stream(data)):
            """Run all steps at once."""

    def read_stream(self, data: bytes | None) -> StreamResult:
        return read_stream(self._envelope, data)

    def handle_request(self, result: StreamResult, source: Address) -> StreamSteps:
        return self._exchange.serve(result)

    def handle_reply(self, token: int, result: StreamResult) -> Iterator[None]:
        on_reply = self._context.streams.pop(token, None)
        assert on_reply is not None, "each stream is answered exactly once"
        return on_reply(result)

    def refuses_stream(self, data: bytes) -> bool:
        return self._envelope.refuses_stream(data)

    # Requests of the layers above.

    def join(self, address: Address) -> int:
        return self._exchange.join(address)

    def rejoin(self, address: Address) -> None:
        self._exchange.rejoin(address)

    def leave(self) -> None:
        self._precedence.leave()

    def update_meta(self, meta: bytes) -> None:
        self._precedence.change_meta(_validate_meta(meta))

    def forget(self, name: str) -> None:
        """Remove a dead or left node. A live one stays, as gossip would add it again at once."""
        entry = self._context.nodes.get(name)
        if entry is not None and entry.is_gone and self._context.is_other(entry):
            self._context.nodes.drop(entry)

    def send_user(self, address: Address, data: bytes) -> None:
        self._context.send_user(address, data)

    def send_user_reliably(self, address: Address, data: bytes) -> None:
        self._context.open_stream(
            address,
            self._context.sealed(encode_user_stream(data)),
            timeout_ms=self._config.stream_timeout_ms,
            on_reply=lambda result: iter(()),
            expects_reply=False,
        )

    # Outputs and state.

    def take_output(self) -> list[SwimOutput]:
        outputs, self._context.outputs = self._context.outputs, []
        return outputs

    @property
    def nodes(self) -> list[SwimNode]:
        return [entry.view() for entry in self._context.nodes]

    def node(self, name: str) -> SwimNode | None:
        entry = self._context.nodes.get(name)
        return entry.view() if entry else None

    @property
    def has_hearers(self) -> bool:
        return self._context.has_hearers

    @property
    def health_score(self) -> int:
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
