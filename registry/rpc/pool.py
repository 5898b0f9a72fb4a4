"""Keeps one connection per peer: dials it when it is needed, and drops it when the peer is dead.

All callers share the connection to a peer, also while it is being dialled. After a failed attempt
the peer is not dialled for a while (`Backoff`). Requests to it fail at once in that time, so that
the caller can try another peer. A background task finds peers that fell silent without closing (a
cut cable, a frozen process), and closes connections that were not used for long.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from registry.errors import NoLeader, RegistryError, Unreachable
from registry.rpc.connection import (
    Connection,
    Declined,
    HandshakeClosed,
    HandshakeFailed,
    NoGreeting,
    dial,
)
from registry.rpc.failure_streak import FailureStreak
from registry.rpc.security import RpcSecurity
from registry.rpc.stream import ConnectionLimits, Hello
from registry.runtime.backoff import Backoff
from registry.runtime.tasks import shielded
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.rpc")


#: A connection that ends sooner than this counts as a failed attempt.
SHORT_LIFE_S = 0.2

#: The pause after the first failed attempt to reach a peer.
BACKOFF_FIRST_S = 0.010

#: If a peer closes this many connections in a row without a Hello, assume that it speaks another
#: protocol. A busy or stopping peer also closes connections, but not so many in a row.
MISSING_HELLOS_MAX = 3

_OTHER_CLUSTER = "is part of another cluster"


class RpcPoolSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The timeouts and limits of outgoing connections. Times are in seconds."""

    connect_timeout_s: float = 3.0
    #: How often a peer with open requests is pinged, and how long it may take to answer the ping. A
    #: dead link is noticed one or two intervals after `silence_max_s`.
    ping_interval_s: float = 0.5
    silence_max_s: float = 3.0
    #: A connection that is not used for this long is closed.
    idle_max_s: float = 120.0
    #: The longest pause after failed attempts to reach a peer.
    backoff_max_s: float = 40.0
    limits: ConnectionLimits = msgspec.field(default_factory=ConnectionLimits)
    security: RpcSecurity | None = None


Dial = Callable[[str], Awaitable[Connection]]


class _Peer(msgspec.Struct):
    connection: Connection | None = None
    dialling: asyncio.Future[Connection] | None = None
    revived: asyncio.Event = msgspec.field(default_factory=asyncio.Event)
    #: How many times in a row the peer closed the connection without a Hello.
    missing_hellos: int = 0
    #: Why the last attempt failed, if it failed in the handshake of TLS or of the gossip key.
    handshake_error: str = ""
    failed_handshakes: FailureStreak = msgspec.field(default_factory=FailureStreak)
    is_handshake_logged: bool = False
    #: Failed attempts in a row, and the earliest time of the next attempt on the pool's clock.
    failures: int = 0
    retry_at: float = 0.0


class Pool:
    """The connections of one agent. `run` owns the background tasks."""

    def __init__(
        self,
        hello: Hello,
        settings: RpcPoolSettings | None = None,
        *,
        rng: random.Random | None = None,
        dial_peer: Dial | None = None,
        clock: Callable[[], float] | None = None,
    ) -> None:
        """`clock` returns seconds for the backoff; the default is the event loop's clock."""
        self._settings = settings = settings or RpcPoolSettings()
        self._random = rng or random.Random()
        #: The id of this agent's cluster. Servers of other clusters refuse new connections.
        self.cluster = self.former_cluster = ""
        #: Publishes the address of each server that refuses us because it is in another cluster.
        self.foreign_servers = Publisher[str]()
        self._dial_peer = dial_peer or (
            lambda address: dial(
                address,
                replace(hello, cluster=self.cluster, former_cluster=self.former_cluster),
                limits=settings.limits,
                timeout_s=settings.connect_timeout_s,
                security=settings.security,
            )
        )
        self._clock = clock or (lambda: asyncio.get_running_loop().time())
        self._peers: dict[str, _Peer] = {}
        #: All connections that have not ended, including those that the peer is about to end.
        self._connections: set[Connection] = set()
        self._tasks: asyncio.TaskGroup | None = None
        self._connected = asyncio.Event()
        self._begun = asyncio.Event()

    async def run(self) -> None:
        """Dial and check connections until cancelled, then close them all."""
        try:
            async with asyncio.TaskGroup() as tasks:
                self._tasks = tasks
                self._begun.set()
                try:
                    while True:
                        if not self._connections:
                            self._connected.clear()
                            await self._connected.wait()
                        due_s = asyncio.get_running_loop().time() + self._settings.ping_interval_s
                        await asyncio.sleep(self._settings.ping_interval_s)
                        self._check_connections(due_s)
                finally:
                    self._tasks = None  # the group accepts no more tasks
        finally:
            for connection in self._connections:
                connection.close()
            self._connections.clear()
            self._peers.clear()

    async def connect(self, address: str) -> Connection:
        """Return the connection to `address`, and dial if necessary. Waits until `run` has started.

        Raises `Unreachable`. During the back-off after a failure, it raises without dialling.
        """
        await self._begun.wait()
        peer = self._peer(address)
        if peer.connection is not None:
            if peer.connection.is_open:
                return peer.connection
            self._drop_ended(peer, peer.connection)
        if peer.dialling is None:
            if (pause := self.retry_in(address)) > 0:
                raise Unreachable(address, f"it did not answer; next try in {pause:.3f} s")
            if self._tasks is None:
                raise Unreachable(address, "this agent is stopping")
            peer.dialling = asyncio.get_running_loop().create_future()
            self._tasks.create_task(self._dial(address, peer), name=f"rpc-dial-{address}")
        # Shielded: if one caller is cancelled, the others still need the connection.
        return await shielded(peer.dialling)

    def is_connected(self, address: str) -> bool:
        """Whether there is an open connection to `address`."""
        return self.open_connection(address) is not None

    def open_connection(self, address: str) -> Connection | None:
        """The connection to `address` if it is open; never dials."""
        peer = self._peers.get(address)
        return peer.connection if peer and peer.connection and peer.connection.is_open else None

    async def call(self, address: str, method: str, body: bytes) -> bytes:
        """Send a request to `address`. See `Connection.call`."""
        connection = await self.connect(address)
        return await connection.call(method, body)

    def retry_in(self, address: str) -> float:
        """Seconds until `address` may be dialled; 0 if it may be dialled now."""
        peer = self._peers.get(address)
        return max(0.0, peer.retry_at - self._clock()) if peer else 0.0

    def revive(self, address: str) -> None:
        """Allow dialling at once: the peer is known to be up (it called us, gossip reports it)."""
        if (peer := self._peers.get(address)) is not None:
            peer.failures = 0
            peer.retry_at = 0.0
            peer.revived.set()

    async def ready(self, address: str) -> None:
        """Wait until `address` may be dialled."""
        peer = self._peer(address)
        peer.revived.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(self.retry_in(address)):
                await peer.revived.wait()

    def forget(self, address: str) -> None:
        """Remove the peer. Its connection closes now, or soon after its last open request."""
        peer = self._peers.pop(address, None)
        if peer is not None and peer.connection is not None and not peer.connection.calls_open:
            peer.connection.close()

    def no_leader(self) -> NoLeader:
        """Build the error for "no server reached", with any protocol or handshake problem."""
        other_protocol = [
            address
            for address, peer in self._peers.items()
            if peer.missing_hellos >= MISSING_HELLOS_MAX
        ]
        if not other_protocol:
            errors = (peer.handshake_error for peer in self._peers.values())
            return NoLeader(next(filter(None, errors), ""))
        # A proxy in front of a stopped server also closes without a Hello, so name the symptom.
        names = ", ".join(sorted(other_protocol))
        return NoLeader(f"{names} speaks another protocol (it closes without a greeting)")

    def _report_handshake(self, peer: _Peer, error: RegistryError | None) -> None:
        """Log failed handshakes once: at once if the cause is known, else when they last."""
        if not isinstance(error, HandshakeFailed):
            peer.handshake_error = ""
            peer.failed_handshakes.end()
            peer.is_handshake_logged = False
            return
        peer.handshake_error = str(error)
        has_lasted = peer.failed_handshakes.add(self._clock())
        if not peer.is_handshake_logged and (has_lasted or not isinstance(error, HandshakeClosed)):
            peer.is_handshake_logged = True
            logger.warning("handshake with a server failed: error=%s", error)

    def _count_missing_hellos(self, peer: _Peer, error: RegistryError) -> None:
        if not isinstance(error, NoGreeting):
            peer.missing_hellos = 0
            return
        peer.missing_hellos += 1
        if peer.missing_hellos == MISSING_HELLOS_MAX:
            logger.warning(
                "server speaks another protocol; another program has its address, or it"
                " requires TLS or a gossip key: peer=%s",
                error.address,
            )

    def _drop_ended(self, peer: _Peer, ended: Connection) -> None:
        """Forget a connection that has ended.

        If it ended at once, it counts as a failed attempt. Otherwise a peer that drops every
        connection would be dialled again and again without a pause.
        """
        peer.connection = None
        if ended.heard_at - ended.opened_at >= SHORT_LIFE_S:
            peer.failures = 0
            peer.retry_at = 0.0
        else:
            self._back_off(peer)

    def _back_off(self, peer: _Peer) -> float:
        """Count a failed attempt. Returns the pause that follows it, in seconds."""
        backoff = Backoff(BACKOFF_FIRST_S, self._settings.backoff_max_s)
        pause_s = backoff.pause_s(peer.failures, self._random)
        peer.failures, peer.retry_at = peer.failures + 1, self._clock() + pause_s
        return pause_s

    def _peer(self, address: str) -> _Peer:
        if address not in self._peers:
            self._peers[address] = _Peer()
        return self._peers[address]

    async def _dial(self, address: str, peer: _Peer) -> None:
        waiting = peer.dialling
        assert waiting is not None, "`connect` creates it"
        try:
            peer.connection = await self._dial_peer(address)
        except RegistryError as error:
            self._count_missing_hellos(peer, error)
            self._report_handshake(peer, error)
            if is_from_other_cluster(error):
                self.foreign_servers.publish(address)
            pause = self._back_off(peer)
            logger.debug("peer is unreachable: peer=%s error=%s pause=%.3f", address, error, pause)
            waiting.set_exception(error)
        else:
            peer.missing_hellos = 0
            self._report_handshake(peer, None)
            self._connections.add(peer.connection)
            self._connected.set()
            waiting.set_result(peer.connection)
        finally:
            peer.dialling = None
            if not waiting.done():
                waiting.set_exception(Unreachable(address, "this agent is stopping"))
            waiting.exception()  # mark it as retrieved, as all callers may have given up
        if self._peers.get(address) is not peer and peer.connection is not None:
            peer.connection.close()  # `forget` was called meanwhile

    def _check_connections(self, due_s: float) -> None:
        now = asyncio.get_running_loop().time()
        settings = self._settings
        current = {peer.connection for peer in self._peers.values()}
        for connection in list(self._connections):
            if connection in current:
                idle = now - connection.used_at > settings.idle_max_s
            else:  # the peer was removed: wait briefly, in case a follow-up request comes
                idle = now - connection.heard_at > settings.ping_interval_s
            if connection.has_ended or (idle and not connection.calls_open):
                connection.close()
                self._connections.remove(connection)
            else:
                connection.check(settings.silence_max_s, stalled_s=now - due_s)


def is_from_other_cluster(error: Exception) -> bool:
    """Whether a server has refused a connection because it is part of another cluster."""
    return isinstance(error, Declined) and _OTHER_CLUSTER in str(error)


def hello_error(ours: Hello, theirs: Hello) -> str:
    """Return why a peer with the Hello `theirs` is refused, or "" if it is accepted."""
    if ours.datacenter.casefold() != theirs.datacenter.casefold():
        return f"this is datacenter {ours.datacenter!r}, not {theirs.datacenter!r}"
    if ours.cluster and theirs.cluster not in ("", ours.cluster):
        return (
            f"agent {theirs.node!r:.130} {_OTHER_CLUSTER}: its id is {theirs.cluster!r:.40}, "
            f"but server {ours.node!r} has {ours.cluster!r}"
        )
    return ""
