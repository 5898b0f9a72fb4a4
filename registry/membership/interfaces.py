"""The interfaces between the layers of gossip: the SWIM core, the Serf core and the shell.

    shell  ── packets, streams, time ──>  SwimCore  ── Delegate ──>  SerfCore
    shell  <── SwimOutput ──────────────  SwimCore  <── SwimLayer ─  SerfCore

`SwimCore` implements `registry.membership.serf.context.SwimLayer`; `SerfCore` implements
`Delegate`. All calls are synchronous and happen during one input of the SWIM core, at its `now_ms`.
A delegate may call the core from any of its methods. Both cores return their effects as values, in
order.

Streams. Each TCP connection carries one message each way (gossip.md, 2.7). A plain message does
not start with its length, so a `StreamBuffer` tells the shell when the message is complete.

* Outgoing: the core emits `OpenStream`; the shell connects, writes the content, and reads until a
  `StreamBuffer` has a complete message or the other side closes. It then calls `core.handle_reply`
  exactly once, also after a failure or `timeout_ms`.
* Incoming: the shell reads one complete message (at most `STREAMS_MAX` at a time, each within the
  configured timeout), calls `core.handle_request`, writes the response if there is one, and closes.
* A long message takes long, so there are three steps: `read_stream` in any thread; `handle_request`
  or `handle_reply`, whose iterator does a little work at a time, between other inputs; and
  `StreamContent.encode`.

Source: gossip.md, sections 2 to 7.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Protocol, TypeAlias

import msgspec

from registry.membership.addresses import Address
from registry.membership.swim.wire import SwimNode
from registry.values.telemetry.log_fields import LogFields

#: How many TCP requests a node serves at a time. Further requests wait, except pings.
STREAMS_MAX = 128


class Recipient(msgspec.Struct, frozen=True):
    """The receiver of a packet, which determines the gossip that is added to the packet.

    In a small pool each message must reach every node, and `hearers` lists those nodes. In a large
    pool `hearers` is empty.
    """

    address: Address = ("", 0)
    hearers: frozenset[Address] = frozenset()


ANYBODY = Recipient()


#: A generator that checks a peer's nodes. It yields between small steps of work, because there may
#: be thousands. Its return value is an error text, or None.
CheckSteps: TypeAlias = Generator[None, None, str | None]


class Delegate(Protocol):
    """The layer above the SWIM core, which asks it for data and reports events to it."""

    def meta(self) -> bytes:
        """Return this node's metadata (its encoded tags). Called once, at the start."""
        ...

    def message_received(self, data: bytes) -> None:
        """Handle a user message, without its type byte."""
        ...

    def has_broadcasts(self) -> bool:
        """Whether any messages are queued for gossip. If not, SWIM may skip gossip rounds."""
        ...

    def broadcasts(self, limit: int, overhead: int, recipient: Recipient = ANYBODY) -> list[bytes]:
        """Return messages to add to a packet, up to `limit` bytes in total.

        Each message counts with its length plus `overhead`.
        """
        ...

    def local_state(self, *, join: bool) -> bytes:
        """Return the data that the delegate adds to a full state exchange (push/pull)."""
        ...

    def merge_remote_state(self, data: bytes, *, join: bool) -> Iterable[None]:
        """Merge the delegate's data from a peer's state exchange. Not called if that is empty."""
        ...

    def node_joined(self, node: SwimNode) -> None:
        """Called when a new, dead or left node becomes alive, and at the start for this node."""
        ...

    def node_left(self, node: SwimNode) -> None:
        """Called when a node has died or left. `node.state` says which."""
        ...

    def node_updated(self, node: SwimNode) -> None:
        """Called when the metadata of a live node has changed."""
        ...

    def conflict(self, existing: SwimNode, other: SwimNode) -> None:
        """Called when `other` claims the name of `existing`, which has a different address."""
        ...

    def is_same_agent(self, existing: SwimNode, other: SwimNode) -> bool:
        """Whether `other`, with the same name at another address, is the same agent restarted."""
        ...

    def merge_error(self, nodes: Sequence[SwimNode]) -> CheckSteps:
        """Check the peer's nodes during a join. Return an error text to refuse it, or None.

        `nodes` may omit nodes that are already known and unchanged, but never omits the sender or
        this node.
        """
        ...

    def reply_error(self, nodes: Sequence[SwimNode]) -> CheckSteps:
        """Check a joining peer's nodes before we reply. An error text withholds our node list."""
        ...

    def cluster_error(self, nodes: Sequence[SwimNode], *, join: bool) -> CheckSteps:
        """Return an error text if these nodes of a push/pull are from another cluster, or None.

        Unless `join` is set, `nodes` has only this node and the nodes with new metadata.
        A client agent may switch to the sender's cluster here, so merge the nodes after a None.
        """
        ...

    def is_foreign(self, node: SwimNode) -> bool:
        """Whether the node's metadata names another cluster."""
        ...

    def alive_error(self, node: SwimNode) -> str | None:
        """Return why an alive message, including our own, must be ignored, or None."""
        ...

    def ack_payload(self) -> bytes:
        """Return the data to attach to our replies to pings."""
        ...

    def ping_completed(self, name: str, rtt_ms: float, payload: bytes) -> None:
        """Called when a node has answered a probe directly and in time."""
        ...


class SendPacket(msgspec.Struct, frozen=True):
    """Send one datagram."""

    address: Address
    data: bytes


class StreamContent(msgspec.Struct, frozen=True):
    """A message to send over TCP.

    It may take megabytes, so it is only built when `encode` is called.
    """

    encode: Callable[[], bytes]


class OpenStream(msgspec.Struct, frozen=True):
    """Tells the shell to send one message by TCP, and to pass the reply to `handle_reply`."""

    token: int
    address: Address
    content: StreamContent
    timeout_ms: int


#: A generator that handles a TCP request, and yields between small steps of work. Its return value
#: is the response, or None to send nothing.
StreamSteps: TypeAlias = Generator[None, None, StreamContent | None]


class JoinFinished(msgspec.Struct, frozen=True):
    """Reports the end of the join with this `token`. `error` is None if it succeeded.

    A pool that refuses this node sends no error, so `JoinUnconfirmed` may still follow.
    """

    token: int
    address: Address
    error: str | None = None
    is_other_cluster: bool = False


class JoinUnconfirmed(msgspec.Struct, frozen=True):
    """The other node refused our join: some time after its reply it still does not list us."""

    address: Address


class LeaveSent(msgspec.Struct, frozen=True):
    """This node's leave message has been gossiped often enough, or there is no node to tell."""


class LogNotice(msgspec.Struct, frozen=True):
    """A message for the shell to log, since the cores have no logger."""

    message: str
    fields: LogFields
    is_warning: bool = True
    #: Whether it reports an unanswered probe. The shell may know a cause on this host.
    is_of_probe: bool = False

    @property
    def text(self) -> str:
        return f"{self.message}: {self.fields}" if self.fields else self.message


SwimOutput: TypeAlias = (
    SendPacket | OpenStream | JoinFinished | JoinUnconfirmed | LeaveSent | LogNotice
)
