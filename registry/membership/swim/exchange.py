"""Push/pull: two nodes send each other everything they know, over a stream.

Gossip spreads news. Push/pull repairs what gossip lost, heals partitions, and lets a node join. The
received nodes are handled like gossip, with one exception: nodes that the sender believes dead are
only suspects here, so that they can refute.

When many nodes join at once (a *storm*), as after a partition, some node usually misses some alive
message. With 200 nodes, the next regular push/pull may be two minutes away. So each node does an
extra push/pull at a random moment after a storm.

A refused joiner gets no error, because the other node answers before it checks the request. So this
node asks again some time after a join, and looks whether it is listed now.

Source: gossip.md, section 7.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from typing import TypeAlias

from registry.errors import OtherCluster, RemoteProtocolError
from registry.membership.addresses import Address
from registry.membership.interfaces import JoinFinished, JoinUnconfirmed, StreamContent, StreamSteps
from registry.membership.swim.context import SMALL_POOL_NODES, Measured, SwimContext
from registry.membership.swim.packets import OuterLayerError
from registry.membership.swim.precedence import Precedence
from registry.membership.swim.stream_reader import StreamResult
from registry.membership.swim.wire import (
    Ack,
    Alive,
    ErrorReply,
    NodeState,
    Ping,
    PushPull,
    Suspect,
    SwimNode,
    Versions,
    assemble_push_pull,
    encode,
    encode_push_pull,
)

#: Nodes to merge in one step. With the work of the listeners, ten new nodes take about 3 ms, and
#: a request waits for one step in each of its turns of the event loop.
_NODES_PER_STEP = 10

#: How long after a join we check that the peer has accepted us. It needs only milliseconds.
_CONFIRM_AFTER_MS = 1000

#: A *storm* means that at least 1/16 of the pool, and at least 8 nodes, have joined since the last
#: push/pull. So the cost of extra push/pulls stays proportional to the number of joins.
_STORM_SHARE = 16
_STORM_NODES_MIN = 8

#: Up to this many nodes, states are exchanged at the configured interval; above it, less often.
_UNSCALED_NODES = 32

#: The result of a state exchange: the peer's reply, already merged, or the error.
_Outcome: TypeAlias = PushPull | RemoteProtocolError


class Exchange:
    def __init__(self, context: SwimContext, precedence: Precedence) -> None:
        self._context = context
        self._precedence = precedence
        self._next_ms = context.now_ms + context.rng.random() * self._interval_ms
        self._confirmations: deque[tuple[float, Address]] = deque()
        #: `join` flag -> a function that builds one reply for the waiting requests with that flag.
        self._next_replies: dict[bool, Callable[[], StreamContent]] = {}
        self._newcomers = 0
        #: When the extra state exchange after a burst of joins is due. More joins do not delay it.
        self._after_storm_ms = math.inf
        precedence.newcomers.subscribe(lambda _: self._count_newcomer())

    @property
    def _interval_ms(self) -> int:
        return self._context.config.push_pull_interval_ms * interval_scale(len(self._context.nodes))

    def next_deadline_ms(self) -> float:
        due_ms = min(self._next_ms, self._after_storm_ms)
        return min(due_ms, self._confirmations[0][0]) if self._confirmations else due_ms

    def advance(self) -> None:
        now_ms = self._context.now_ms
        while self._confirmations and self._confirmations[0][0] <= now_ms:
            _, address = self._confirmations.popleft()
            # Ask the node that we joined whether it lists us. In a large pool, send only our own
            # entry: it has just received our state, and may be busy with hundreds of joiners.
            is_large = len(self._context.nodes) > _UNSCALED_NODES
            self._open(address, partial(self._confirm, address), join=False, is_brief=is_large)
        is_after_storm = now_ms >= self._after_storm_ms
        if is_after_storm:
            self._after_storm_ms = math.inf
        if is_after_storm or now_ms >= self._next_ms:
            self._next_ms = now_ms + self._interval_ms
            self._newcomers = 0
            self._sync()

    def _count_newcomer(self) -> None:
        """Count a node that has joined or returned. After many, plan an extra state exchange."""
        self._newcomers += 1
        storm_nodes = max(_STORM_NODES_MIN, len(self._context.nodes) // _STORM_SHARE)
        if self._newcomers >= storm_nodes and self._after_storm_ms == math.inf:
            interval_ms = self._context.config.push_pull_interval_ms
            delay_ms = interval_ms * (1 + self._context.rng.random()) / 3
            self._after_storm_ms = self._context.now_ms + delay_ms

    def _sync(self) -> None:
        context = self._context
        peers = context.nodes.choose(
            1, lambda node: node.state is NodeState.ALIVE and context.is_other(node)
        )
        for peer in peers:
            self._open(peer.address, partial(self._log_failure, peer.address), join=False)

    # Joining.

    def join(self, address: Address) -> int:
        """Start a join. Returns the token that `JoinFinished` will carry."""

        def finished(result: _Outcome) -> None:
            error = None if isinstance(result, PushPull) else str(result)
            is_other_cluster = isinstance(result, OtherCluster)
            self._context.outputs.append(JoinFinished(token, address, error, is_other_cluster))
            if error is None:
                self._confirmations.append((self._context.now_ms + _CONFIRM_AFTER_MS, address))

        token = self._open(address, finished, join=True)
        return token

    def rejoin(self, address: Address) -> None:
        self._open(address, partial(self._log_failure, address), join=True)

    def reconnect(self, name: str, address: Address) -> None:
        """Ping a node by name, and rejoin through it if it answers.

        The ping comes first because another agent may have taken over the address.
        """
        context = self._context

        def answered(result: StreamResult) -> Iterator[None]:
            if isinstance(result, Ack):
                self.rejoin(address)
            return iter(())

        ping = Ping(context.next_seq_no(), name, context.address, context.name)
        context.open_stream(
            address,
            context.stream_content(encode(ping)),
            timeout_ms=context.config.stream_timeout_ms,
            on_reply=answered,
        )

    def _confirm(self, address: Address, result: _Outcome) -> None:
        name = self._context.name
        if isinstance(result, PushPull) and all(node.name != name for node in result.nodes):
            self._context.outputs.append(JoinUnconfirmed(address))

    def _log_failure(self, address: Address, result: _Outcome) -> None:
        if not isinstance(result, PushPull):
            peer = f"{address[0]}:{address[1]}"
            self._context.note("push/pull failed", is_warning=False, address=peer, error=result)

    def _open(
        self,
        address: Address,
        finished: Callable[[_Outcome], None],
        *,
        join: bool,
        is_brief: bool = False,
    ) -> int:
        context = self._context
        began_ms = self._context.now_ms

        def replied(result: StreamResult) -> Iterator[None]:
            try:
                reply = validate_reply(result)
                yield from self._merge(reply, join=join)
            except RemoteProtocolError as error:
                finished(error)
            else:
                finished(reply)
            context.measured.append(Measured("memberlist.pushPullNode", context.now_ms - began_ms))

        return self._context.open_stream(
            address,
            self._own_node() if is_brief else self._local_state(join=join),
            timeout_ms=self._context.config.stream_timeout_ms,
            on_reply=replied,
        )

    # Serving.

    def serve(self, result: StreamResult) -> StreamSteps:
        """Handle a received message step by step. Returns the response, or None to send nothing.

        Call this as soon as the message arrives, even if the steps run later, so that waiting
        requests can share a reply (`_next_reply`).
        """
        if isinstance(result, PushPull):
            return self._serve_push_pull(result, self._next_reply(join=result.join))
        return self._serve_other(result)

    def _next_reply(self, *, join: bool) -> Callable[[], StreamContent]:
        """Return a function that builds one shared reply for all requests that are waiting.

        A request that arrives after the reply was built gets a new reply, so no reply is older than
        its request. Sharing saves work and memory when many nodes join at once.
        """

        def make() -> StreamContent:
            del self._next_replies[join]
            return StreamContent(cache(self._local_state(join=join).encode))

        return self._next_replies.setdefault(join, cache(make))

    def _serve_other(self, result: StreamResult) -> StreamSteps:
        yield from ()  # makes this a generator, although it has only one step
        context = self._context
        match result:
            case OuterLayerError():
                context.drop("stream", str(result))
                return context.stream_content(encode(ErrorReply(str(result))))
            case RemoteProtocolError():
                context.drop("stream", str(result))
            case Ping() if result.node in ("", context.name):
                return context.stream_content(encode(Ack(result.seq_no)))
            case Ping():
                context.drop("ping-for-another", f"stream ping for {result.node}")
            case _:
                context.drop("stream", f"unexpected {type(result).__name__}")
        return None

    def _serve_push_pull(
        self, message: PushPull, make_reply: Callable[[], StreamContent]
    ) -> StreamSteps:
        context = self._context
        if message.join and (reason := (yield from context.delegate.reply_error(message.nodes))):
            context.drop("join", reason)
            return context.stream_content(encode(ErrorReply(reason)))
        reply = make_reply()
        try:
            yield from self._merge(message, join=message.join)
        except RemoteProtocolError as error:
            context.drop("merge", str(error))
        return reply

    def _local_state(self, *, join: bool) -> StreamContent:
        """Capture this node's state for a push/pull. The message is built only when it is sent."""
        context = self._context
        nodes = list(context.nodes.listing.encoded.values())
        state = context.delegate.local_state(join=join)
        return StreamContent(
            lambda: context.envelope.encode_stream(assemble_push_pull(nodes, state, join=join))
        )

    def _own_node(self) -> StreamContent:
        message = PushPull(join=False, nodes=[self._context.myself.view()])
        return self._context.stream_content(encode_push_pull(message))

    # Merging.

    def _merge(self, message: PushPull, *, join: bool) -> Iterator[None]:
        """Apply a received state step by step. Raises `RemoteProtocolError` if it is refused."""
        context = self._context
        listing = context.nodes.listing
        sender = [node.name for node in message.nodes[:1]]
        changed = listing.to_merge(message.nodes, also=[context.name, *sender])
        validate_versions({*listing.spoken, *((node.state, node.versions) for node in changed)})
        if join and (reason := (yield from context.delegate.merge_error(changed))):
            raise RemoteProtocolError(reason)
        if len(changed) > _NODES_PER_STEP:
            yield
        news = changed if join else list(filter(self._is_news, changed))
        if reason := (yield from context.delegate.cluster_error(news, join=join)):
            for node in news:
                self._precedence.suspect_if_foreign(node)
            raise OtherCluster(reason)
        # A node that was alone could only gossip this list back to the pool that it came from.
        gossip_on = len(context.nodes) > 1 or len(message.nodes) <= SMALL_POOL_NODES
        for number, node in enumerate(changed, 1):
            self._merge_node(node, gossip_on=gossip_on)
            if not number % _NODES_PER_STEP:
                yield
        if message.user_state:
            yield from context.delegate.merge_remote_state(message.user_state, join=join)

    def _is_news(self, node: SwimNode) -> bool:
        entry = self._context.nodes.get(node.name)
        return entry is None or entry.meta != node.meta or not self._context.is_other(entry)

    def _merge_node(self, node: SwimNode, *, gossip_on: bool) -> None:
        match node.state:
            case NodeState.ALIVE:
                host, port = node.address
                address = (host, port or self._context.address[1])
                alive = Alive(node.incarnation, node.name, address, node.meta, node.versions)
                self._precedence.alive(alive, gossip_on=gossip_on)
            case NodeState.LEFT:
                self._precedence.listed_as_left(node)
            case _:
                accuser = self._context.name
                self._precedence.suspect(Suspect(node.incarnation, node.name, accuser))


def validate_reply(result: StreamResult) -> PushPull:
    """Return the reply as a push/pull. Raises `RemoteProtocolError` if it is anything else."""
    if isinstance(result, RemoteProtocolError):
        raise result
    if isinstance(result, ErrorReply):
        raise RemoteProtocolError(f"remote error: {result.error}")
    if not isinstance(result, PushPull):
        raise RemoteProtocolError("the reply is not a push/pull")
    return result


def interval_scale(node_count: int) -> int:
    """Return the factor by which the push/pull interval grows in a pool of this size."""
    if node_count <= _UNSCALED_NODES:
        return 1
    return math.ceil(math.log2(node_count) - math.log2(_UNSCALED_NODES)) + 1


def validate_versions(spoken: Iterable[tuple[NodeState, Versions]]) -> None:
    """Raise `RemoteProtocolError` if a node uses a version that some live node cannot read."""
    everybody = list(spoken)
    alive = [versions for state, versions in everybody if state is NodeState.ALIVE]
    if not alive:
        return
    swim = max(each.protocol_min for each in alive), min(each.protocol_max for each in alive)
    serf = max(each.delegate_min for each in alive), min(each.delegate_max for each in alive)
    for _, versions in everybody:
        _validate_version("protocol", versions.protocol_current, *swim)
        _validate_version("Serf protocol", versions.delegate_current, *serf)


def _validate_version(layer: str, version: int, least: int, most: int) -> None:
    if not least <= version <= most:
        raise RemoteProtocolError(
            f"a node speaks {layer} version {version} but others understand {least} to {most}"
        )
