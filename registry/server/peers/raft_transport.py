"""Sends and receives Raft messages over `registry.rpc`, with a one-way connection to each peer.

Each server dials its peers and only sends on these connections. Answers arrive over the connection
that the peer has dialled. So a large forwarded listing never delays a heartbeat.

Messages may be lost (R-5): a message is dropped if the peer's queue is full, or if it was queued
when the connection broke. The transport then reports the peer as unreachable, so that the driver
probes it first. It also reports a peer whose process has ended: such a peer closes its connections
and refuses new ones, unlike a peer that is cut off or stuck.

A peer is known by its id. `registry.server.peers.addresses` knows its address; when that changes,
the link moves to the new address at once. If another server answers there, or a recovered copy
of the peer, the peer counts as unreachable. Messages are accepted only from callers whose identity
was checked (`peer_authenticator`).
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

import msgspec

from registry.errors import RegistryError, TooLarge, Unreachable
from registry.raft.messages import AnyMessage, Configuration
from registry.rpc.caller import RemoteClient
from registry.rpc.connection import Connection, Declined, HandshakeFailed, NoGreeting, dial
from registry.rpc.pool import Pool, RpcPoolSettings
from registry.rpc.stream import Hello
from registry.server.peers.addresses import AddressBook
from registry.server.peers.peer_authenticator import Nonces
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.server.raft")

encode_message = msgspec.msgpack.Encoder().encode
#: Raises `msgspec.DecodeError` if the bytes are not a Raft message.
decode_message: Callable[[bytes], AnyMessage] = msgspec.msgpack.Decoder(AnyMessage).decode

#: The RPC notice that carries one message.
METHOD = "raft"

#: Limits of the queue for one peer. Raft itself keeps at most a few hundred messages in flight.
MESSAGES_MAX = 4096
BYTES_MAX = 64 << 20

#: A peer that has announced its stop is logged as unreachable only after this time.
RETURN_S = 60.0

#: Asks the server at an address whether it has the data of another cluster.
IsForeign = Callable[[str], Awaitable[bool]]


@dataclass(eq=False)
class _Link:
    """The queue and connection for one peer at one address. Only the task of `run` uses them."""

    peer: str
    address: str
    pool: Pool
    #: Called with the peer's id and whether its process has probably ended.
    unreachable: Callable[[str, bool], None]

    def __post_init__(self) -> None:
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._connection: Connection | None = None
        self._wake = asyncio.Event()
        self.task: asyncio.Task[None] | None = None
        self.dropped = 0

    def send(self, messages: list[bytes]) -> None:
        """Send messages at once if the peer keeps up, else queue them. A full queue drops them."""
        if not self._queue and self._connection is not None and self._notify(messages):
            return
        for message in messages:
            if len(self._queue) >= MESSAGES_MAX or self._queued_bytes + len(message) > BYTES_MAX:
                self.dropped += 1
                continue
            self._queue.append(message)
            self._queued_bytes += len(message)
        self._wake.set()

    async def run(self) -> None:
        """Keep a connection open and send the queue over it, until cancelled."""
        while True:
            try:
                connection = self._connection = await self.pool.connect(self.peer)
            except Unreachable as error:
                is_gone = error.refused
            else:
                try:
                    await self._use(connection)
                finally:
                    self._connection = None
                    connection.close()
                is_gone = connection.ended_by_peer
            self._clear()
            self.unreachable(self.peer, is_gone)
            await self.pool.ready(self.peer)

    async def _use(self, connection: Connection) -> None:
        """Send the queue over this connection until the connection ends."""
        connection.when_ended(self._wake.set)
        while connection.is_open:
            if self._queue and connection.is_writable:
                batch = list(self._queue)
                self._clear()
                self._notify(batch)
            elif self._queue:
                await connection.writable()
            else:
                self._wake.clear()
                await self._wake.wait()

    def _notify(self, messages: list[bytes]) -> bool:
        assert self._connection is not None
        try:
            return self._connection.notify(METHOD, messages)
        except TooLarge as error:
            # Only a wrong setting leads here: entries and snapshot chunks are normally far smaller.
            logger.error("dropped an oversized raft message: peer=%s error=%s", self.address, error)
            return True

    def _clear(self) -> None:
        self._queue.clear()
        self._queued_bytes = 0


class RpcTransport:
    """Implements `registry.raft.shell.parts.Transport`. `run` owns the links."""

    def __init__(
        self,
        hello: Hello,
        addresses: AddressBook,
        settings: RpcPoolSettings,
        is_foreign: IsForeign | None,
    ) -> None:
        """`settings` apply to the connections to peers."""
        self._hello = hello
        self._addresses = addresses
        self._settings = settings
        self._is_foreign = is_foreign
        self._pool = Pool(hello, settings, dial_peer=self._dial)  # its keys are peer ids
        self.nonces = Nonces()
        #: Publishes each message from a verified peer.
        self.received = Publisher[AnyMessage]()
        #: Both publish a peer's id: `unreachable` if its connection is lost, `gone` if its process
        #: has ended.
        self.unreachable, self.gone = Publisher[str](), Publisher[str]()
        self._tasks: asyncio.TaskGroup | None = None
        self._links: dict[str, _Link] = {}
        self._configured: frozenset[str] = frozenset()
        self._reported: dict[str, tuple[str, str]] = {}  # peer -> logged address, reason
        self._due_back_s: dict[str, float] = {}  # peer -> end of its announced absence
        self._undecodable = 0
        self._unidentified = 0

    async def run(self) -> None:
        """Keep the links running until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                self._tasks = tasks
                for link in self._links.values():
                    self._begin(link, tasks)
                await self._pool.run()
        finally:
            self._tasks = None

    # Called by the Raft driver

    def set_peers(self, configuration: Configuration) -> None:
        before = self._configured
        self._configured = frozenset(server.id for server in configuration.servers)
        self._addresses.configure(configuration)
        for peer in sorted(self._configured):
            self._link_to(peer)
        for gone in before - self._configured:
            self._drop(gone)
            self._reported.pop(gone, None)
            self._due_back_s.pop(gone, None)

    def send(self, messages: Sequence[AnyMessage]) -> None:
        by_receiver: dict[str, list[bytes]] = {}
        for message in messages:
            by_receiver.setdefault(message.receiver, []).append(encode_message(message))
        for receiver, raw in by_receiver.items():
            if (link := self._link_to(receiver)) is not None:
                link.send(raw)

    # Called by the RPC server

    def receive_notice(self, caller: RemoteClient, body: bytes) -> None:
        """Decode and publish one Raft message. Drop it unless its sender is the verified caller."""
        if not caller.is_identified:
            self._count_unidentified(caller)
            return
        try:
            message = decode_message(body)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            self._undecodable += 1
            logger.debug("not a raft message: peer=%s error=%s", caller.address, error)
            return
        if message.sender != caller.hello.server_id:
            self._count_unidentified(caller)
        else:
            self.received.publish(message)

    def _count_unidentified(self, caller: RemoteClient) -> None:
        if not self._unidentified:  # log only the first, or an attacker could fill the log
            logger.warning(
                "ignored raft messages from a sender that is not a verified server, or is too "
                "old to prove it: peer=%s",
                caller.address,
            )
        self._unidentified += 1

    def address_changed(self, peer: str) -> None:
        """Connect to `peer` at its new address."""
        link = self._links.get(peer)
        if link is not None and link.address != self._addresses.address_of(peer):
            self._drop(peer)
            # The peer may have restarted, so make Raft probe it again.
            self._report_unreachable(peer, False)
            if peer in self._configured:
                self._link_to(peer)

    def revive(self, peer: str) -> None:
        """The peer is known to be up: connect to it without waiting."""
        self._pool.revive(peer)

    def statistics(self) -> dict[str, int]:
        """Counts of dropped, malformed and unidentified messages."""
        return {
            "dropped": sum(link.dropped for link in self._links.values()),
            "undecodable": self._undecodable,
            "unidentified": self._unidentified,
        }

    # Links

    def _link_to(self, peer: str) -> _Link | None:
        """The link to `peer`, created if necessary; None if the peer's address is unknown.

        The peer need not be in the configuration: a joining server answers its leader before it has
        any configuration.
        """
        if peer in self._links:
            return self._links[peer]
        address = self._addresses.address_of(peer)
        if not address or peer == self._hello.server_id:
            return None
        link = self._links[peer] = _Link(peer, address, self._pool, self._report_unreachable)
        if self._tasks is not None:
            self._begin(link, self._tasks)
        return link

    def _begin(self, link: _Link, tasks: asyncio.TaskGroup) -> None:
        link.task = tasks.create_task(link.run(), name=f"raft-link-{link.peer}")

    def _drop(self, peer: str) -> None:
        link = self._links.pop(peer, None)
        if link is None:
            return
        if link.task is not None:
            link.task.cancel()
        self._pool.forget(peer)

    def _report_unreachable(self, peer: str, is_gone: bool) -> None:
        self.unreachable.publish(peer)
        if is_gone:
            self.gone.publish(peer)

    # Dialling

    async def _dial(self, peer: str) -> Connection:
        """Connect to `peer` and check its id. Raises `Unreachable`."""
        failure: Unreachable | None = None
        for address in self._addresses.addresses_of(peer) or [""]:
            try:
                await self._validate_move(address, peer)
                connection = await self._dial_address(address, peer)
            except Unreachable as error:
                failure = failure or error
                continue
            self._addresses.connected(peer, address)
            connection.when_ended(partial(self._addresses.disconnected, peer, address))
            connection.when_ended(partial(self._report_goodbye, peer, connection))
            self._due_back_s.pop(peer, None)
            if self._reported.pop(peer, None) is not None:
                name = self._addresses.name_of(peer)
                logger.info("raft peer is reachable again: peer=%s address=%s", name, address)
            return connection
        assert failure is not None, "at least one address was tried"
        self._report(peer, failure)
        raise failure

    async def _validate_move(self, address: str, peer: str) -> None:
        """Raise `Unreachable` if a new address has a recovered copy of the peer (R-60).

        The copy has the peer's id. With a connection to it, the leader would store its address, and
        nobody would dial the original again.
        """
        if self._is_foreign is None or not self._addresses.has_moved_to(peer, address):
            return
        try:
            async with asyncio.timeout(self._settings.connect_timeout_s):
                is_foreign = await self._is_foreign(address)
        except Unreachable:
            raise
        except (RegistryError, TimeoutError) as error:
            raise Unreachable(address, str(error) or "timed out") from error
        if is_foreign:
            raise Declined(address, "the server there belongs to another cluster")

    async def _dial_address(self, address: str, peer: str) -> Connection:
        nonce = self.nonces.issue(peer)
        try:
            connection = await dial(
                address,
                msgspec.structs.replace(self._hello, meant=peer, nonce=nonce),
                limits=self._settings.limits,
                timeout_s=self._settings.connect_timeout_s,
                security=self._settings.security,
            )
        except BaseException:
            self.nonces.expire(nonce)
            raise
        connection.when_ended(lambda: self.nonces.expire(nonce))
        if connection.peer.server_id != peer:
            connection.close()
            raise Declined(address, wrong_server(connection.peer))
        return connection

    def _report_goodbye(self, peer: str, connection: Connection) -> None:
        """Log an end that the peer has announced, so that a short absence is no warning."""
        if reason := connection.goodbye:
            self._reported[peer] = connection.address, reason
            if peer in self._configured:
                self._due_back_s[peer] = asyncio.get_running_loop().time() + RETURN_S
            name = self._addresses.name_of(peer)
            logger.info("raft peer ends its connection: peer=%s reason=%s", name, reason)

    def _report(self, peer: str, error: Unreachable) -> None:
        """Log an unreachable peer once per address and per reason, not at every attempt."""
        name = self._addresses.name_of(peer)
        logger.debug("raft peer is unreachable: peer=%s error=%s", name, error)
        if isinstance(error, NoGreeting | HandshakeFailed):
            return  # the RPC pool logs this error if it persists
        address, reason = self._reported.get(peer, ("", ""))
        is_news = isinstance(error, Declined) and error.reason != reason
        is_overdue = asyncio.get_running_loop().time() >= self._due_back_s.get(peer, math.inf)
        if address == error.address and not is_news and not is_overdue:
            return
        self._due_back_s.pop(peer, None)
        self._reported[peer] = error.address, error.reason
        logger.warning(
            "raft peer is unreachable: peer=%s address=%s reason=%s",
            name,
            error.address,
            error.reason,
        )


def wrong_server(hello: Hello) -> str:
    """The reason for closing a connection that reached another server than intended."""
    return f"another server answers there: {hello.node}, with the id {hello.server_id!r}"
