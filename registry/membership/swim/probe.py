"""Probes one node after another, to find those that have failed.

    sent            + probe timeout                 + interval x (health score + 1)
     │ ping            │ no ack: ping again, also by   │ still no ack: suspect the node
     │ (+ suspect)     │ stream, ask helpers to ping   │

A helper sends a nack if the node does not answer it either. Nacks show that this node's own network
works and the probed node is probably down. If no nack arrives, this node may be cut off itself.

In a large pool, random probes sometimes find a failed node only after several intervals, and the
accusers come one by one. So each node does three more things, each at a cost that does not grow
with the pool:

* In each interval it also probes its successor in the ring. So every node is probed in every
  interval, by the nearest live node before it.
* When it hears of a suspicion, and is one of the last few nodes before the suspect in the ring, it
  probes the suspect at once: it *challenges* it. So within an interval the suspect gets the
  accusation from several nodes. It either refutes, or has as many accusers as count
  (`registry.membership.swim.suspicion`).
* In each interval it repeats the accusation to one suspect that *lingers*: the suspicion is older
  than a real failure needs to be confirmed. Most likely the suspect has refuted long ago, and this
  node has missed that. No other node would tell it, because they all ignore outdated accusations.

Twice as many probes would accuse twice as many live nodes on a lossy network. The second ping more
than compensates for that: at 20 % loss, without streams, a probe of a live node fails in 3 % of all
cases instead of 7 %.

A node that lacks CPU answers late, and late answers cause more pings. So each time that its own
timer is late, a node probes less often and waits longer, and it challenges no suspect. Each round
of probes takes back one step. This is not the health score, which dead nodes raise too.

Other agents need not support this, because they only see ordinary pings and suspicions.

Source: SWIM, section 4.1; Lifeguard, section IV.A; gossip.md, section 5.1. The second ping and
the three items above are our additions.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from registry.errors import RemoteProtocolError
from registry.membership.swim.awareness import Awareness
from registry.membership.swim.context import SMALL_POOL_NODES, Measured, SwimContext
from registry.membership.swim.members import NodeEntry
from registry.membership.swim.precedence import Precedence
from registry.membership.swim.stream_reader import NoReply, StreamResult
from registry.membership.swim.wire import (
    Ack,
    IndirectPing,
    NodeState,
    Ping,
    Suspect,
    encode,
)

#: The lowest `protocol_max` of a node that answers pings over TCP, and of one that sends nacks.
_STREAM_PING_SINCE = 3
_NACK_SINCE = 4

#: How many nodes probe a new suspect immediately. That gives enough accusers to reach the shortest
#: suspicion timeout, plus some spares.
_CHALLENGERS = 8

#: How many suspected nodes we probe out of turn at a time. A partition creates many suspects at
#: once, and that must not cause a burst of packets.
_CHALLENGES_MAX = 3

#: `is_answered` turns False after this many probe intervals without any answer.
_ANSWERED_INTERVALS = 10


@dataclass(slots=True, eq=False)
class Probe:
    """A running probe of one node. All its messages carry `seq_no`."""

    node: NodeEntry
    incarnation: int  # the node's incarnation when the probe began
    seq_no: int
    sent_ms: float
    indirect_at_ms: float
    deadline_ms: float
    has_asked_helpers: bool = False
    nacks_expected: int = 0
    nacked_by: int = 0
    answered_by_stream: bool = field(default=False)

    @property
    def due_ms(self) -> float:
        return self.deadline_ms if self.has_asked_helpers else self.indirect_at_ms


@dataclass(slots=True)
class ProbeSchedule:
    """Runs one probe at a time. The next one starts an interval after the last one started."""

    choose: Callable[[], NodeEntry | None]
    next_ms: float
    nodes_min: int  # the schedule pauses while the pool has fewer nodes
    probe: Probe | None = None


class Prober:
    """Pings other nodes to detect failures: each in turn, our ring successor, and new suspects."""

    def __init__(self, context: SwimContext, precedence: Precedence) -> None:
        self._context = context
        self._precedence = precedence
        self._running: dict[int, Probe] = {}
        # A random delay, so that nodes that start together do not probe together.
        interval_ms = context.config.probe_interval_ms
        start_ms = context.now_ms + context.rng.random() * interval_ms
        self._schedules = (
            ProbeSchedule(self._next_in_turn, start_ms, nodes_min=2),
            # At the same moment, because each wake-up of a quiet agent costs more than a probe.
            ProbeSchedule(self._successor, start_ms, SMALL_POOL_NODES + 1),
        )
        self._challenges: list[Probe] = []
        self._answered_until_ms = 0.0
        self._lateness = Awareness(context.config.awareness_max)
        precedence.suspects.subscribe(self.challenge)

    @property
    def is_probing(self) -> bool:
        return bool(self._running)

    @property
    def is_answered(self) -> bool:
        return self._context.now_ms < self._answered_until_ms

    def next_deadline_ms(self) -> float | None:
        node_count = len(self._context.nodes)
        deadlines = [probe.due_ms for probe in self._running.values()]
        deadlines += [
            schedule.next_ms
            for schedule in self._schedules
            if schedule.probe is None and node_count >= schedule.nodes_min
        ]
        return min(deadlines, default=None)

    def skip_idle_turns(self) -> None:
        """Advance paused schedules by whole intervals, which keeps their random offsets.

        Otherwise all nodes would probe at the same moment when the pool grows.
        """
        context = self._context
        for each in self._schedules:
            if each.next_ms < context.now_ms and len(context.nodes) < each.nodes_min:
                each.next_ms = context.next_turn_ms(each.next_ms, context.config.probe_interval_ms)

    def advance(self) -> None:
        now_ms = self._context.now_ms
        for probe in list(self._running.values()):
            if not probe.has_asked_helpers and now_ms >= probe.indirect_at_ms:
                self._ask_helpers(probe)
            if now_ms >= probe.deadline_ms:
                self._finish_at_deadline(probe)
        interval_ms = self._lateness.scale(self._context.config.probe_interval_ms)
        for schedule in self._schedules:
            if schedule.probe is None and now_ms >= schedule.next_ms:
                schedule.next_ms = now_ms + interval_ms
                if node := schedule.choose():
                    schedule.probe = self._begin(node)
                if schedule is self._schedules[0]:
                    self._lateness.change(-1)
                    self._repeat_an_accusation()

    def _repeat_an_accusation(self) -> None:
        """Send one lingering suspect its accusation. If it is alive, it answers us directly."""
        context = self._context
        if not context.is_small_pool and (suspects := self._precedence.lingering_suspects()):
            node = context.rng.choice(suspects)
            context.send_all(node.address, [self._accusation(node)])

    def _accusation(self, node: NodeEntry) -> bytes:
        return encode(Suspect(node.incarnation, node.name, self._context.name))

    def postpone(self, by_ms: float) -> None:
        """Our timer was late: extend the deadlines of all running probes, and probe less often."""
        self._lateness.change(1)
        for probe in self._running.values():
            probe.indirect_at_ms += by_ms
            probe.deadline_ms += by_ms

    def challenge(self, suspect: NodeEntry) -> None:
        """Probe a newly suspected node at once, if we closely precede it in the ring.

        A suspect that has announced a new address is probed regardless of the ring, because this
        node may be the last to know the old address.
        """
        nodes = self._context.nodes
        if self._context.is_small_pool or len(self._challenges) >= _CHALLENGES_MAX:
            return
        if self._lateness.score and not suspect.alive_elsewhere:
            return
        if any(probe.node is suspect for probe in self._running.values()):
            return
        if suspect.alive_elsewhere or nodes.is_near_predecessor(
            self._context.name, suspect.name, _CHALLENGERS, _is_alive
        ):
            self._challenges.append(self._begin(suspect))

    def _next_in_turn(self) -> NodeEntry | None:
        return self._context.nodes.next_to_probe(self._is_worth_probing, self._drop_dead_nodes)

    def _successor(self) -> NodeEntry | None:
        """Return the next alive node in the ring. Skips suspects, which `challenge` probes."""
        nodes = self._context.nodes
        if self._context.is_small_pool:
            return None
        return nodes.after(self._context.name, _is_alive)

    def _begin(self, node: NodeEntry) -> Probe:
        context = self._context
        config = self._context.config
        wait_ms = config.probe_interval_ms
        # Wait longer if our own health is poor, unless the node is known to have moved.
        if not node.alive_elsewhere:
            wait_ms = max(context.health.scale(wait_ms), self._lateness.scale(wait_ms))
        probe = Probe(
            node=node,
            incarnation=node.incarnation,
            seq_no=context.next_seq_no(),
            sent_ms=context.now_ms,
            indirect_at_ms=context.now_ms + config.probe_timeout_ms,
            deadline_ms=context.now_ms + wait_ms,
        )
        self._running[probe.seq_no] = probe
        if context.health.score:
            context.measured.append(Measured("memberlist.degraded.probe"))
        if node.state is NodeState.SUSPECT:
            self._ping_without_broadcasts(probe)
        else:
            context.send(node.address, self._ping(probe))
        return probe

    def _ping_without_broadcasts(self, probe: Probe) -> None:
        """Send a ping without attaching gossip, which would be wasted if the node is dead."""
        context = self._context
        node = probe.node
        messages = [encode(self._ping(probe))]
        if node.state is NodeState.SUSPECT:
            # The suspect must learn of the accusation at once, so that it can refute.
            messages.append(self._accusation(node))
        context.send_all(node.address, messages)

    def _end(self, probe: Probe) -> None:
        del self._running[probe.seq_no]
        took_ms = self._context.now_ms - probe.sent_ms
        self._context.measured.append(Measured("memberlist.probeNode", took_ms))
        for schedule in self._schedules:
            if schedule.probe is probe:
                schedule.probe = None
                return
        self._challenges.remove(probe)

    def _ping(self, probe: Probe) -> Ping:
        context = self._context
        return Ping(probe.seq_no, probe.node.name, context.address, context.name)

    def _is_worth_probing(self, node: NodeEntry) -> bool:
        return not node.is_gone and self._context.is_other(node)

    def _drop_dead_nodes(self) -> None:
        """Drop nodes that have been dead long enough for all nodes to know it.

        Left nodes stay until the Serf layer drops them. A delayed old alive message would bring
        them back otherwise (gossip.md, 5.7).
        """
        context = self._context
        oldest_ms = context.now_ms - context.config.gossip_to_the_dead_ms
        for node in list(context.nodes):
            if node.state is NodeState.DEAD and node.changed_ms < oldest_ms:
                context.nodes.drop(node)

    def _ask_helpers(self, probe: Probe) -> None:
        context = self._context
        config = self._context.config
        probe.has_asked_helpers = True
        # Ping the node directly once more, because the first ping or its ack may have been lost.
        self._ping_without_broadcasts(probe)
        helpers = context.nodes.choose(
            config.indirect_checks,
            lambda node: (
                node.state is NodeState.ALIVE and node is not probe.node and context.is_other(node)
            ),
        )
        for helper in helpers:
            wants_nack = helper.versions.protocol_max >= _NACK_SINCE
            probe.nacks_expected += wants_nack
            request = IndirectPing(
                probe.seq_no,
                probe.node.address,
                probe.node.name,
                wants_nack,
                context.address,
                context.name,
            )
            context.send(helper.address, request)
        if config.stream_ping and probe.node.versions.protocol_max >= _STREAM_PING_SINCE:
            self._ping_by_stream(probe)

    def _ping_by_stream(self, probe: Probe) -> None:
        left_ms = int(probe.deadline_ms - self._context.now_ms)
        if left_ms <= 0:
            return

        def answered(result: StreamResult) -> Iterator[None]:
            probe.answered_by_stream = self._is_ack(result, probe.seq_no)
            return iter(())

        self._context.open_stream(
            probe.node.address,
            self._context.stream_content(encode(self._ping(probe))),
            timeout_ms=left_ms,
            on_reply=answered,
        )

    def _is_ack(self, result: StreamResult, seq_no: int) -> bool:
        if isinstance(result, RemoteProtocolError) and not isinstance(result, NoReply):
            self._context.drop("stream", str(result))
        return isinstance(result, Ack) and result.seq_no == seq_no

    # Answers.

    def ack(self, message: Ack) -> bool:
        """Handle an ack, direct or through a helper. Returns False if no probe waits for it."""
        probe = self._running.get(message.seq_no)
        if probe is None:
            return False
        if not probe.has_asked_helpers:
            # Measure the round trip only for direct acks. Later acks may come through a helper.
            rtt_ms = max(0.0, self._context.now_ms - probe.sent_ms)
            self._context.delegate.ping_completed(probe.node.name, rtt_ms, message.payload)
        self._succeed(probe)
        return True

    def nack(self, seq_no: int) -> None:
        probe = self._running.get(seq_no)
        if probe is not None:
            probe.nacked_by += 1

    def _succeed(self, probe: Probe) -> None:
        self._end(probe)
        context = self._context
        context.health.change(-1)
        valid_ms = _ANSWERED_INTERVALS * context.config.probe_interval_ms
        self._answered_until_ms = context.now_ms + valid_ms

    def _finish_at_deadline(self, probe: Probe) -> None:
        context = self._context
        name = probe.node.name
        if probe.answered_by_stream:
            context.note("a node answers by TCP but not by UDP", node=name, is_of_probe=True)
            self._succeed(probe)
            return
        self._end(probe)
        missing = max(0, probe.nacks_expected - probe.nacked_by)
        context.health.change(missing if probe.nacks_expected else 1)
        context.note("no answer to a probe", node=name, is_warning=False, is_of_probe=True)
        self._precedence.suspect(Suspect(probe.incarnation, name, context.name))


def _is_alive(node: NodeEntry) -> bool:
    return node.state is NodeState.ALIVE
