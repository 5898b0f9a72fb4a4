"""Indirect pings: when node A gets no ack from node B, it asks this node to ping B.

Source: gossip.md, section 4.
"""

from collections import deque
from dataclasses import dataclass

from registry.membership.addresses import Address
from registry.membership.swim.context import SwimContext
from registry.membership.swim.wire import Ack, IndirectPing, Nack, Ping

#: The most indirect pings served at a time; a healthy pool needs a handful. More are dropped, so
#: that no sender can fill our memory, or make us flood a node with pings.
RELAYS_MAX = 1024


@dataclass(slots=True)
class _Relay:
    requester: Address
    seq_no: int  # the sequence number that the requester chose
    wants_nack: bool


class Relays:
    def __init__(self, context: SwimContext) -> None:
        self._context = context
        self._open: dict[int, _Relay] = {}  # by the sequence number of our own ping
        # (deadline, sequence number). All relays have the same timeout, so this stays sorted.
        self._deadlines: deque[tuple[float, int]] = deque()

    def serve(self, request: IndirectPing, source: Address) -> None:
        context = self._context
        if len(self._open) >= RELAYS_MAX:
            context.drop("too-many-relays", f"indirect ping of {request.node}")
            return
        seq_no = context.next_seq_no()
        requester = request.source or source
        self._open[seq_no] = _Relay(requester, request.seq_no, request.wants_nack)
        self._deadlines.append((context.now_ms + context.config.probe_timeout_ms, seq_no))
        host, port = request.target
        ping = Ping(seq_no, request.node, context.address, context.name)
        context.send((host, port or context.address[1]), ping)

    def ack(self, seq_no: int) -> None:
        relay = self._open.pop(seq_no, None)
        if relay is not None:
            self._context.send(relay.requester, Ack(relay.seq_no))

    def next_deadline_ms(self) -> float | None:
        return self._deadlines[0][0] if self._deadlines else None

    def advance(self) -> None:
        while self._deadlines and self._deadlines[0][0] <= self._context.now_ms:
            _, seq_no = self._deadlines.popleft()
            relay = self._open.pop(seq_no, None)
            if relay is not None and relay.wants_nack:
                self._context.send(relay.requester, Nack(relay.seq_no))
