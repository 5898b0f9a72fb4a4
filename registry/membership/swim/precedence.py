"""Decides which reports about nodes to believe: the rules of precedence.

Each report carries the node's incarnation, a number that only the node itself increases:

    alive    overrides every report with a smaller incarnation
    suspect  also overrides alive with an equal one
    dead     also overrides alive and suspect with an equal one; left is a dead message that the
             node sent about itself, and counts the same

So an accused node refutes with its next incarnation, and no older message can undo that. The order
in which messages arrive does not matter: the greater report wins in either order.

Incarnations wrap around at 2^32, and "greater" means less than half the range ahead (RFC 1982). If
they were simply compared, a forged accusation with the highest number could never be refuted.

Source: SWIM, section 4.2; Lifeguard; gossip.md, sections 5.3 and 5.4.
"""

import heapq
import itertools

from registry.membership.interfaces import LeaveSent
from registry.membership.swim.broadcast import Broadcast
from registry.membership.swim.context import Measured, SwimContext
from registry.membership.swim.members import NodeEntry
from registry.membership.swim.suspicion import Suspicion, SuspicionLimits
from registry.membership.swim.wire import (
    NODES_MAX,
    Alive,
    Dead,
    Encodable,
    NodeState,
    Suspect,
    SwimNode,
    encode,
)
from registry.values.telemetry.publisher import Publisher

_INCARNATIONS = 1 << 32


class Precedence:
    def __init__(self, context: SwimContext) -> None:
        self._context = context
        # A heap of (deadline, tie-break, node, suspicion). A changed deadline adds a new entry, and
        # the outdated entry is dropped when it reaches the top.
        self._timers: list[tuple[float, int, NodeEntry, Suspicion]] = []
        self._ties = itertools.count()
        #: Publishes each node that another node accuses, or that may have moved to a new address.
        self.suspects = Publisher[NodeEntry]()
        #: Publishes each node that has joined or returned.
        self.newcomers = Publisher[NodeEntry]()

    # This node.

    def add_this_node(self, meta: bytes, former_incarnation: int) -> None:
        context = self._context
        entry = NodeEntry(
            context.name,
            context.address,
            meta,
            context.config.versions,
            _next_incarnation(former_incarnation),
            NodeState.ALIVE,
            context.now_ms,
        )
        context.nodes.add(entry)
        self._broadcast(entry, self.own_alive_message())
        context.delegate.node_joined(entry.view())

    def change_meta(self, meta: bytes) -> None:
        entry = self._context.myself
        entry.meta = meta
        entry.incarnation = _next_incarnation(entry.incarnation)
        self._broadcast(entry, self.own_alive_message())
        self._context.delegate.node_updated(entry.view())

    def leave(self) -> None:
        """Announce that this node leaves."""
        context = self._context
        if context.is_leaving:
            return
        context.is_leaving = True
        name = context.name
        self.dead(Dead(context.myself.incarnation, name, name))
        if not context.has_hearers:
            # No node would receive the announcement.
            context.leave_broadcast = None
            context.outputs.append(LeaveSent())

    def own_alive_message(self) -> Alive:
        entry = self._context.myself
        return Alive(entry.incarnation, entry.name, entry.address, entry.meta, entry.versions)

    def _refute(self, entry: NodeEntry, incarnation: int) -> None:
        """Announce that we are alive, with an incarnation above the one in a false report."""
        is_ahead = is_newer(incarnation, entry.incarnation)
        entry.incarnation = _next_incarnation(incarnation if is_ahead else entry.incarnation)
        # We were probably accused for being slow, so be slower to accuse others (Lifeguard).
        self._context.health.change(1)
        self._broadcast(entry, self.own_alive_message())

    # Alive.

    def alive(self, message: Alive, *, gossip_on: bool = True) -> None:
        """Apply an alive message. A refutation is gossiped even without `gossip_on`."""
        context = self._context
        is_self = message.node == context.name
        entry = context.nodes.get(message.node)
        if (is_self and context.is_leaving) or (
            entry is not None and _is_repeat(message, entry, is_self=is_self)
        ):
            return
        if not self._is_acceptable(message):
            return
        if entry is None or entry.is_dropped:  # the Serf layer may have just dropped the node
            if len(context.nodes) >= NODES_MAX:
                context.drop("too-many-nodes", node=message.node)
                return
            entry = self._add_node(message)
        is_reclaimed = entry.address != message.address
        if is_reclaimed and not self._may_reclaim(entry, message):
            context.dropped["name-conflict"] += 1
            context.delegate.conflict(entry.view(), _claimed_node(message))
            self._hurry_if_moved(entry)
            if entry.alive_elsewhere and entry.state is NodeState.ALIVE:
                self.suspects.publish(entry)
        elif is_self:
            self._alive_about_this_node(entry, message)
        elif is_reclaimed or is_newer(message.incarnation, entry.incarnation):
            self._accept_alive(entry, message, gossip_on=gossip_on)

    def _is_acceptable(self, message: Alive) -> bool:
        versions = message.versions
        if not 0 < versions.protocol_min <= versions.protocol_max:
            self._context.drop("versions", node=message.node, versions=versions)
            return False
        node = _claimed_node(message)
        if reason := self._context.delegate.alive_error(node):
            # Gossip can reach a new node before the reply to its join, which is no fault.
            has_joined = len(self._context.nodes) > 1
            self._context.drop("refused", reason, is_warning=has_joined, node=message.node)
            self.suspect_if_foreign(node)
            return False
        return True

    def suspect_if_foreign(self, node: SwimNode) -> None:
        """Suspect a known node that now reports another cluster from the same address.

        Such a node still answers pings, so probes would never remove it. If the report is false,
        the node refutes the suspicion.
        """
        context = self._context
        entry = context.nodes.get(node.name)
        if entry is None or entry.address != node.address or entry.meta == node.meta:
            return
        if node.state is NodeState.ALIVE and context.delegate.is_foreign(node):
            self.suspect(Suspect(entry.incarnation, entry.name, context.name))

    def _add_node(self, message: Alive) -> NodeEntry:
        entry = NodeEntry(
            message.node,
            message.address,
            b"",
            message.versions,
            max(0, message.incarnation - 1),
            NodeState.DEAD,
            self._context.now_ms,
        )
        self._context.nodes.add(entry)
        return entry

    def _may_reclaim(self, entry: NodeEntry, message: Alive) -> bool:
        """Whether another address may take over the name.

        The name is free if the node has left, or has been dead for `dead_node_reclaim_ms`. The same
        agent at a new address may take its name as soon as the old node is dead.
        """
        if entry.state is NodeState.LEFT:
            return True
        context = self._context
        if context.is_other(entry) and context.delegate.is_same_agent(
            entry.view(), _claimed_node(message)
        ):
            entry.alive_elsewhere = message
            return entry.state is NodeState.DEAD
        reclaim_ms = self._context.config.dead_node_reclaim_ms
        dead_for_ms = self._context.now_ms - entry.changed_ms
        return entry.state is NodeState.DEAD and 0 < reclaim_ms < dead_for_ms

    def _alive_about_this_node(self, entry: NodeEntry, message: Alive) -> None:
        """Refute an alive message about this node, unless it is an echo of our own message."""
        is_echo = is_newer(entry.incarnation, message.incarnation) or (
            message.incarnation == entry.incarnation
            and message.meta == entry.meta
            and message.versions == entry.versions
        )
        if not is_echo:
            self._refute(entry, message.incarnation)

    def _accept_alive(self, entry: NodeEntry, message: Alive, *, gossip_on: bool) -> None:
        context = self._context
        was_gone = entry.is_gone
        old_meta = entry.meta
        entry.suspicion = entry.alive_elsewhere = None
        entry.incarnation = message.incarnation
        entry.meta = message.meta
        entry.versions = message.versions
        context.nodes.move(entry, message.address)
        entry.change(NodeState.ALIVE, context.now_ms)
        context.measured.append(Measured("memberlist.msg.alive"))
        if gossip_on:
            self._broadcast(entry, message)
        else:
            context.nodes.listing.put(entry.view())
        if was_gone:
            context.delegate.node_joined(entry.view())
            self.newcomers.publish(entry)
        elif old_meta != entry.meta:
            context.delegate.node_updated(entry.view())

    # Suspect.

    def suspect(self, message: Suspect) -> None:
        context = self._context
        entry = context.nodes.get(message.node)
        if entry is None or _is_outdated(message, entry):
            return
        if entry.suspicion is not None:
            if entry.suspicion.confirm(message.accuser):
                self._schedule(entry, entry.suspicion)
                self._broadcast(entry, message)
        elif entry.state is NodeState.ALIVE:
            if context.is_other(entry):
                self._accept_suspect(entry, message)
            else:
                self._refute(entry, message.incarnation)

    def _accept_suspect(self, entry: NodeEntry, message: Suspect) -> None:
        context = self._context
        entry.incarnation = message.incarnation
        entry.change(NodeState.SUSPECT, context.now_ms)
        self._broadcast(entry, message)
        context.measured.append(Measured("memberlist.msg.suspect"))
        # Nodes that have left stay listed for a day, but can neither accuse nor pass on news.
        node_count = len(context.nodes) - len(context.nodes.listing.left)
        limits = SuspicionLimits.of(context.config, node_count)
        entry.suspicion = Suspicion(message.accuser, context.now_ms, limits)
        self._schedule(entry, entry.suspicion)
        self._hurry_if_moved(entry)
        if message.accuser != context.name:
            self.suspects.publish(entry)

    def _hurry_if_moved(self, entry: NodeEntry) -> None:
        """Shorten the timeout of a suspect that has announced a new address.

        Further accusers may never come, because few nodes still probe the old address.
        """
        suspicion = entry.suspicion
        if suspicion and entry.alive_elsewhere and suspicion.shorten():
            self._schedule(entry, suspicion)

    def _schedule(self, entry: NodeEntry, suspicion: Suspicion) -> None:
        timer = (suspicion.deadline_ms, next(self._ties), entry, suspicion)
        heapq.heappush(self._timers, timer)

    def lingering_suspects(self) -> list[NodeEntry]:
        """Return the nodes that have been suspects for longer than a real failure takes."""
        now_ms = self._context.now_ms
        return [
            entry
            for deadline_ms, _, entry, suspicion in self._timers
            if entry.suspicion is suspicion
            and deadline_ms == suspicion.deadline_ms
            and now_ms > suspicion.started_ms + suspicion.limits.certain_ms
        ]

    def postpone(self, by_ms: float) -> None:
        """Give every suspected node `by_ms` more time to refute."""
        self._timers.clear()
        for entry in self._context.nodes:
            if entry.suspicion is not None:
                entry.suspicion.started_ms += by_ms
                self._schedule(entry, entry.suspicion)

    def next_deadline_ms(self) -> float | None:
        while self._timers:
            deadline_ms, _, entry, suspicion = self._timers[0]
            if entry.suspicion is suspicion and deadline_ms == suspicion.deadline_ms:
                return deadline_ms
            heapq.heappop(self._timers)
        return None

    def advance(self) -> None:
        """Declare each suspect dead that has not refuted in time."""
        context = self._context
        while True:
            deadline_ms = self.next_deadline_ms()
            if deadline_ms is None or deadline_ms > context.now_ms:
                return
            entry = self._timers[0][2]
            context.note("suspicion timed out", node=entry.name, is_warning=False)
            self.dead(Dead(entry.incarnation, entry.name, context.name))

    # Dead.

    def dead(self, message: Dead) -> None:
        context = self._context
        entry = context.nodes.get(message.node)
        if entry is None or _is_outdated(message, entry) or entry.is_gone:
            return
        if not context.is_other(entry) and not context.is_leaving:
            self._refute(entry, message.incarnation)
            return
        entry.suspicion = None
        entry.incarnation = message.incarnation
        is_own_word = message.accuser == message.node
        entry.change(NodeState.LEFT if is_own_word else NodeState.DEAD, context.now_ms)
        broadcast = self._broadcast(entry, message)
        if not context.is_other(entry):
            context.leave_broadcast = broadcast
        context.measured.append(Measured("memberlist.msg.dead"))
        context.delegate.node_left(entry.view())
        if entry.alive_elsewhere is not None and entry.state is NodeState.DEAD:
            self.alive(entry.alive_elsewhere)

    def listed_as_left(self, node: SwimNode) -> None:
        """Apply a "left" from a push/pull. It is believed only about a node that is dead here.

        The report may be a day old, and the node may have returned with a lower incarnation. So a
        live node is only suspected, and can refute.
        """
        context = self._context
        message = Suspect(node.incarnation, node.name, context.name)
        entry = context.nodes.get(node.name)
        if entry is None or _is_outdated(message, entry):
            return
        self.suspect(message)
        # Do not wait for more accusers: nodes that know of the leave no longer probe this node.
        if entry.suspicion and entry.suspicion.shorten():
            self._schedule(entry, entry.suspicion)
        elif entry.state is NodeState.DEAD:
            # A dead node is soon forgotten, and an old alive message could then bring it back.
            entry.incarnation = node.incarnation
            entry.change(NodeState.LEFT, context.now_ms)
            context.nodes.listing.put(entry.view())

    def expel(self, name: str) -> None:
        """Mark a node as dead locally, without gossip: other nodes may still accept the node."""
        entry = self._context.nodes.get(name)
        if entry is not None and not entry.is_gone:
            entry.suspicion = entry.alive_elsewhere = None
            entry.change(NodeState.DEAD, self._context.now_ms)
            self._context.nodes.listing.put(entry.view())
            self._context.delegate.node_left(entry.view())

    # Spreading.

    def _broadcast(self, entry: NodeEntry, message: Encodable) -> Broadcast:
        """Gossip a change that was just made to `entry`, and update its cached encoding."""
        self._context.nodes.listing.put(entry.view())
        return self._context.queue.add(entry.name, encode(message))


def _is_repeat(message: Alive, entry: NodeEntry, *, is_self: bool) -> bool:
    """Whether the message brings nothing new. Checked first, as nearly all messages are repeats.

    A message about this node itself with the current incarnation is no repeat, because its content
    may need a refutation.
    """
    if message.address != entry.address:
        return False
    if is_self:
        return _is_outdated(message, entry)
    return not is_newer(message.incarnation, entry.incarnation)


def _is_outdated(message: Alive | Suspect | Dead, entry: NodeEntry) -> bool:
    """Whether the message is about an earlier incarnation than the known one."""
    different = message.incarnation != entry.incarnation
    return different and not is_newer(message.incarnation, entry.incarnation)


def is_newer(incarnation: int, than: int) -> bool:
    """Whether `incarnation` is newer than `than`, allowing for wrap-around (RFC 1982).

    Of two numbers exactly half the range apart, each is newer than the other.
    """
    return 0 < (incarnation - than) % _INCARNATIONS <= _INCARNATIONS // 2


def _next_incarnation(incarnation: int) -> int:
    return (incarnation + 1) % _INCARNATIONS or 1  # skip 0, which means "never heard from"


def _claimed_node(message: Alive) -> SwimNode:
    return SwimNode(
        message.node,
        message.address,
        message.meta,
        message.incarnation,
        NodeState.ALIVE,
        message.versions,
    )
