"""Connects Raft drivers in one process."""

import asyncio
from collections.abc import Callable, Sequence

from registry.raft.messages import AnyMessage, Configuration
from registry.server.peers.raft_transport import decode_message, encode_message


class LocalNetwork:
    """A network with the real message encoding, and links that tests can cut.

    At most `queued_max` messages are in flight to one server; further ones are dropped.
    """

    def __init__(self, *, queued_max: int = 4096) -> None:
        self._receivers: dict[str, Callable[[AnyMessage], None]] = {}
        self._cut: set[tuple[str, str]] = set()
        self._queued: dict[str, int] = {}
        self._queued_max = queued_max
        self.dropped = 0

    def transport(self, server_id: str) -> LocalTransport:
        return LocalTransport(self, server_id)

    def attach(self, server_id: str, receive: Callable[[AnyMessage], None]) -> None:
        self._receivers[server_id] = receive

    def detach(self, server_id: str) -> None:
        self._receivers.pop(server_id, None)

    def isolate(self, server_id: str) -> None:
        """Cut all links of one server, in both directions."""
        for other in self._receivers:
            self._cut |= {(server_id, other), (other, server_id)}

    def cut(self, sender: str, receiver: str) -> None:
        """Cut one direction of one link."""
        self._cut.add((sender, receiver))

    def heal(self) -> None:
        self._cut.clear()

    def carry(self, sender: str, message: AnyMessage) -> None:
        receiver = message.receiver
        queued = self._queued.get(receiver, 0)
        unreachable = (sender, receiver) in self._cut or receiver not in self._receivers
        if unreachable or queued >= self._queued_max:
            self.dropped += 1
            return
        self._queued[receiver] = queued + 1
        loop = asyncio.get_running_loop()
        loop.call_soon(self._deliver, sender, receiver, encode_message(message))

    def _deliver(self, sender: str, receiver: str, raw: bytes) -> None:
        self._queued[receiver] -= 1
        receive = self._receivers.get(receiver)
        if receive is None or (sender, receiver) in self._cut:
            self.dropped += 1
            return
        receive(decode_message(raw))


class LocalTransport:
    """One server's end of a `LocalNetwork`."""

    def __init__(self, network: LocalNetwork, server_id: str) -> None:
        self._network = network
        self._server_id = server_id
        self.peers: Configuration = Configuration()

    def set_peers(self, configuration: Configuration) -> None:
        self.peers = configuration

    def send(self, messages: Sequence[AnyMessage]) -> None:
        for message in messages:
            self._network.carry(self._server_id, message)
