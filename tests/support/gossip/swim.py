"""SWIM cores on a virtual clock, with chosen delays, loss, partitions and stopped nodes.

The cores are the real ones; `with_serf` adds the real Serf layer to each. A stopped node behaves as
after a power failure: it answers nothing. A blocked node behaves as under SIGSTOP or on an
overloaded machine: its packets wait in its sockets. One seed determines all random choices, so a
run is repeatable.
"""

import heapq
import itertools
import math
import random
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from registry.membership.addresses import Address
from registry.membership.interfaces import (
    ANYBODY,
    CheckSteps,
    OpenStream,
    Recipient,
    SendPacket,
    SwimOutput,
)
from registry.membership.pool_core import PoolCore, PoolOutput
from registry.membership.serf.context import SerfContext
from registry.membership.serf.core import SerfCore
from registry.membership.settings import PoolSettings
from registry.membership.swim.config import SwimConfig
from registry.membership.swim.core import SwimCore
from registry.membership.swim.crypto import Keyring
from registry.membership.swim.wire import NodeState, SwimNode
from support.gossip.gossip_streams import receive_stream_request, stream_reply
from support.gossip.invariants import assert_swim


@dataclass(slots=True)
class RecordingDelegate:
    """An upper layer without messages of its own that records every call."""

    tags: bytes = b""
    events: list[tuple[str, str]] = field(default_factory=list)
    received: list[bytes] = field(default_factory=list)
    merged: list[bytes] = field(default_factory=list)
    rtts: list[tuple[str, float]] = field(default_factory=list)
    outgoing: list[bytes] = field(default_factory=list)
    refuses: Callable[[SwimNode], str | None] = lambda node: None

    def meta(self) -> bytes:
        return self.tags

    def message_received(self, data: bytes) -> None:
        self.received.append(data)

    def has_broadcasts(self) -> bool:
        return bool(self.outgoing)

    def broadcasts(self, limit: int, overhead: int, recipient: Recipient = ANYBODY) -> list[bytes]:
        taken: list[bytes] = []
        while self.outgoing and len(self.outgoing[0]) + overhead <= limit:
            limit -= len(self.outgoing[0]) + overhead
            taken.append(self.outgoing.pop(0))
        return taken

    def local_state(self, *, join: bool) -> bytes:
        return b"state" if join else b""

    def merge_remote_state(self, data: bytes, *, join: bool) -> tuple[()]:
        self.merged.append(data)
        return ()

    def node_joined(self, node: SwimNode) -> None:
        self.events.append(("join", node.name))

    def node_left(self, node: SwimNode) -> None:
        self.events.append(("leave", node.name))

    def node_updated(self, node: SwimNode) -> None:
        self.events.append(("update", node.name))

    def conflict(self, existing: SwimNode, other: SwimNode) -> None:
        self.events.append(("conflict", existing.name))

    def is_same_agent(self, existing: SwimNode, other: SwimNode) -> bool:
        return existing.meta == other.meta != b""

    def merge_error(self, nodes: Sequence[SwimNode]) -> CheckSteps:
        yield from ()
        return next((reason for node in nodes if (reason := self.refuses(node))), None)

    def reply_error(self, nodes: Sequence[SwimNode]) -> CheckSteps:
        yield from ()
        return None

    def cluster_error(self, nodes: Sequence[SwimNode], *, join: bool) -> CheckSteps:
        yield from ()
        return None

    def is_foreign(self, node: SwimNode) -> bool:
        return False

    def alive_error(self, node: SwimNode) -> str | None:
        return self.refuses(node)

    def ack_payload(self) -> bytes:
        return b"here"

    def ping_completed(self, name: str, rtt_ms: float, payload: bytes) -> None:
        self.rtts.append((name, rtt_ms))


@dataclass(slots=True, eq=False)
class SimulatedNode:
    """`driver` receives the inputs: the SWIM core itself, or the SWIM and Serf cores together."""

    name: str
    address: Address
    core: SwimCore
    driver: SwimCore | PoolCore
    delegate: RecordingDelegate  # unused with a Serf layer
    serf: SerfCore | None = None
    is_running: bool = True
    is_blocked: bool = False
    #: Actions that run in this order after the node is unblocked.
    waiting: list[Callable[[], None]] = field(default_factory=list)
    #: When the node's timer fires. Timers that were set for other times are ignored.
    wakes_ms: float = math.inf
    #: Outputs of the core other than packets and streams, in order.
    outputs: list[SwimOutput | PoolOutput] = field(default_factory=list)

    def sees(self, name: str) -> NodeState | None:
        node = self.core.node(name)
        return node.state if node else None


class SwimPool:
    """Nodes `n0`, `n1`, … on one network. Time passes only in `run`."""

    def __init__(
        self,
        seed: int,
        *,
        config: SwimConfig | None = None,
        keys: Sequence[bytes] = (),
        delay_ms: tuple[float, float] = (0.2, 2.0),
        with_serf: bool = False,
    ) -> None:
        self.seed = seed
        self.now_ms = 0.0
        self.loss = 0.0
        self.streams_fail = False
        self.packets = 0
        self.nodes: dict[str, SimulatedNode] = {}
        self._config = config or SwimConfig()
        self._keys = tuple(keys)
        self._delay_ms = delay_ms
        self._with_serf = with_serf
        self._rng = random.Random(seed)
        self._by_address: dict[Address, SimulatedNode] = {}
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._ties = itertools.count()
        self._side: dict[str, int] = {}

    # The pool.

    def add(self, name: str | None = None, *, tags: bytes = b"") -> SimulatedNode:
        """Start a node that knows no other. An existing name replaces that node."""
        number = len(self.nodes)
        name = name or f"n{number}"
        old = self.nodes.get(name)
        address = (
            old.address if old else (f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}", 8301)
        )
        core = SwimCore(
            self._config,
            name,
            address,
            rng=random.Random(self._rng.getrandbits(64)),
            keyring=self._ring(),
        )
        if self._with_serf:
            node = self._serf_node(name, address, core)
        else:
            node = SimulatedNode(name, address, core, core, RecordingDelegate(tags))
            core.start(node.delegate, self.now_ms)
        if old is not None:
            old.is_running = False
        self.nodes[name] = self._by_address[address] = node
        self._flush(node)
        return node

    def _serf_node(self, name: str, address: Address, core: SwimCore) -> SimulatedNode:
        settings = PoolSettings(
            name=name,
            tags={"role": "node"},
            bind=address,
            swim=self._config,
        )
        rng = random.Random(self._rng.getrandbits(64))
        serf = SerfCore(SerfContext(settings, address, core, rng, int(self.now_ms)))
        driver = PoolCore(core, serf, int(self.now_ms))
        return SimulatedNode(name, address, core, driver, RecordingDelegate(), serf)

    def _ring(self) -> Keyring | None:
        if not self._keys:
            return None
        return Keyring(self._keys, lambda: self._rng.randbytes(12))

    def grow(self, count: int) -> None:
        """Add `count` nodes; each joins through a random earlier one."""
        for _ in range(count):
            earlier = list(self.nodes.values())
            node = self.add()
            if earlier:
                node.core.join(self._rng.choice(earlier).address)
                self._flush(node)

    def stop(self, *names: str) -> None:
        for name in names:
            self.nodes[name].is_running = False

    def resume(self, *names: str) -> None:
        for name in names:
            node = self.nodes[name]
            node.is_running = True
            node.wakes_ms = math.inf
            self._wake(node)

    def block(self, name: str) -> None:
        self.nodes[name].is_blocked = True

    def unblock(self, name: str) -> None:
        """Continue the node. It handles its timers before its sockets, which is the worse order."""
        node = self.nodes[name]
        node.is_blocked = False
        waiting, node.waiting = node.waiting, []
        if node.is_running:
            node.driver.advance(self.now_ms)
            self._flush(node)
        for act in waiting:
            act()

    def split(self, *sides: Iterable[str]) -> None:
        """Cut all links between nodes of different sides."""
        self._side = {name: number for number, side in enumerate(sides) for name in side}

    def heal(self) -> None:
        self._side = {}
        self.loss = 0.0

    def ask(self, node: SimulatedNode, wish: Callable[[SwimCore], object]) -> None:
        """Call the core now, as the upper layer would, and send the messages that this causes."""
        node.driver.at(self.now_ms)
        wish(node.core)
        self._flush(node)

    @property
    def running(self) -> list[SimulatedNode]:
        return [node for node in self.nodes.values() if node.is_running]

    # Time.

    def run(self, duration_ms: float, until: Callable[[], bool] | None = None) -> bool:
        """Advance the time. Return True as soon as `until` is true; it is checked every 100 ms."""
        end_ms = self.now_ms + duration_ms
        is_reached = False
        while self.now_ms < end_ms and not is_reached:
            self._run_to(min(end_ms, self.now_ms + 100 if until else end_ms))
            is_reached = until is not None and until()
        # Only a few nodes, because checking all of them takes quadratic time in a large pool.
        for node in self.running[:5]:
            assert_swim(node.core)
        return is_reached

    def _run_to(self, end_ms: float) -> None:
        while self._queue and self._queue[0][0] <= end_ms:
            self.now_ms, _, act = heapq.heappop(self._queue)
            act()
        self.now_ms = end_ms

    def _later(self, delay_ms: float, act: Callable[[], None]) -> None:
        heapq.heappush(self._queue, (self.now_ms + delay_ms, next(self._ties), act))

    def _wake(self, node: SimulatedNode) -> None:
        """Advance the node at its next deadline, unless an earlier timer is set."""
        at_ms = node.driver.next_deadline_ms()
        if at_ms >= node.wakes_ms:
            return
        node.wakes_ms = at_ms

        def wake() -> None:
            if node.is_blocked:
                node.waiting.append(wake)
            elif node.is_running and node.wakes_ms == at_ms:
                node.wakes_ms = math.inf
                node.driver.advance(self.now_ms)
                self._flush(node)

        self._later(max(0.0, at_ms - self.now_ms), wake)

    # The network.

    def _flush(self, node: SimulatedNode) -> None:
        for output in node.driver.take_output():
            if isinstance(output, SendPacket):
                self._send(node, output)
            elif isinstance(output, OpenStream):
                self._open(node, output)
            else:
                node.outputs.append(output)
        self._wake(node)

    def _send(self, sender: SimulatedNode, packet: SendPacket) -> None:
        self.packets += 1
        receiver = self._by_address.get(packet.address)
        if receiver is None or self._rng.random() < self.loss or self._is_cut(sender, receiver):
            return

        def arrive() -> None:
            if receiver.is_blocked:
                receiver.waiting.append(arrive)
            elif receiver.is_running:
                receiver.driver.receive_packet(packet.data, sender.address, self.now_ms)
                self._flush(receiver)

        self._later(self._rng.uniform(*self._delay_ms), arrive)

    def _open(self, sender: SimulatedNode, stream: OpenStream) -> None:
        """Open a stream. Like TCP, it survives packet loss, but not a cut link."""
        receiver = self._by_address.get(stream.address)

        is_answered = False

        def replied(reply: bytes | None) -> None:
            nonlocal is_answered
            if sender.is_blocked:
                sender.waiting.append(lambda: replied(reply))
            elif sender.is_running and not is_answered:
                is_answered = True
                stream_reply(sender.driver, stream.token, reply, self.now_ms)
                self._flush(sender)

        def arrive() -> None:
            assert receiver is not None
            if receiver.is_blocked:
                # The kernel accepts the connection; the answer may arrive too late.
                receiver.waiting.append(arrive)
                self._later(stream.timeout_ms, lambda: replied(None))
                return
            if not receiver.is_running:
                self._later(stream.timeout_ms, lambda: replied(None))
                return
            reply = receive_stream_request(receiver.driver, stream.content.encode(), self.now_ms)
            self._flush(receiver)
            self._later(self._rng.uniform(*self._delay_ms), lambda: replied(reply or b""))

        if receiver is None or self.streams_fail or self._is_cut(sender, receiver):
            self._later(stream.timeout_ms, lambda: replied(None))
        else:
            self._later(self._rng.uniform(*self._delay_ms), arrive)

    def _is_cut(self, one: SimulatedNode, other: SimulatedNode) -> bool:
        return self._side.get(one.name) != self._side.get(other.name)
