"""The dialling side: one connection to a peer, shared by all callers."""

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, cast, override

from registry.errors import ConnectionLost, RemoteProtocolError, Unreachable
from registry.rpc import stream
from registry.rpc.faults import error_of
from registry.rpc.security import RpcSecurity
from registry.rpc.stream import AnyFrame, ConnectionLimits, Hello, Side, Stream, StreamPhase
from registry.runtime import sockets
from registry.values.wire.source_address import source_address

if TYPE_CHECKING:
    from registry.rpc.encryption.channel import DiallingChannel

logger = logging.getLogger("registry.rpc")

#: If more bytes than this wait to be sent, because the peer reads slowly, new requests wait too.
SEND_BUFFER_BYTES = 1 << 20

#: Messages up to this size are batched into one write per event loop iteration. Larger messages are
#: written at once, so that a full send buffer makes the next caller wait.
GATHERED_BYTES_MAX = 4096

#: How often an idle peer is pinged.
IDLE_PING_S = 10.0
#: How often a peer is pinged while only long polls (blocking reads) are open.
LONG_POLL_PING_S = 4.0


class Declined(Unreachable):
    """The peer is up but refuses the connection, and says why."""


class HandshakeFailed(Declined):
    """One side did not accept the certificate or the gossip key of the other."""


class HandshakeClosed(HandshakeFailed):
    """The peer closed the connection in the handshake, and did not say why.

    A server with another gossip key does this, but so does a server that stops, dies or starts.
    """

    REASON = (
        "it closed the connection in the handshake; "
        "if that lasts, compare the TLS settings and gossip keys"
    )


class NoGreeting(Unreachable):
    """The peer closed the connection instead of sending Hello. A Consul server always does this."""

    REASON = "it closed the connection without a greeting, as a server of another protocol does"


class Connection(asyncio.Protocol):
    """One connection, created by `dial`. It belongs to the event loop that created it."""

    def __init__(
        self,
        address: str,
        hello: Hello,
        limits: ConnectionLimits | None = None,
        channel: DiallingChannel | None = None,
    ) -> None:
        self.address = address
        self._channel = channel
        self.is_encrypted = channel is not None and channel.is_encrypted
        self.has_gossip_key = channel is not None and channel.has_gossip_key
        self._loop = asyncio.get_running_loop()
        self._stream = Stream(Side.DIALLER, hello, limits)
        self._transport: asyncio.Transport | None = None
        #: Done when the peer has said Hello; fails with `Unreachable`.
        self.opened: asyncio.Future[None] = self._loop.create_future()
        self._answers: dict[int, asyncio.Future[bytes]] = {}
        self._long_polls = 0  # how many of the open calls are long polls
        self._writable = asyncio.Event()
        self._writable.set()
        self._reason = "it was closed"
        self._is_flush_due = False
        self._pings = 0
        self._pinged_at: float | None = None  # when the unanswered ping was sent, if there is one
        #: Loop times: when TCP connected, and when the peer was last heard and last used.
        self.opened_at = self.heard_at = self.used_at = self._loop.time()
        self._asked_at = self.used_at  # like `used_at`, but long polls do not count
        self._on_end: list[Callable[[], None]] = []
        #: Whether the peer closed the connection, as happens when its process ends.
        self.ended_by_peer = False
        #: The reason in the peer's Goodbye, if the peer has announced the end of the connection.
        self.goodbye = ""

    # Called by users

    @property
    def is_open(self) -> bool:
        """Whether requests can be sent now."""
        return self._stream.phase is StreamPhase.OPEN

    @property
    def has_ended(self) -> bool:
        return self._stream.phase is StreamPhase.CLOSED

    @property
    def is_writable(self) -> bool:
        """Whether the send buffer has room. It is full if the peer reads too slowly."""
        return self._writable.is_set()

    @property
    def peer(self) -> Hello:
        """The peer's Hello."""
        assert self._stream.peer is not None, "a connection is handed out once it is open"
        return self._stream.peer

    @property
    def calls_open(self) -> int:
        return self._stream.requests_open

    def when_ended(self, call: Callable[[], None]) -> None:
        """Call `call` once, when no more requests can be sent."""
        if self.is_open:
            self._on_end.append(call)
        else:
            self._loop.call_soon(call)

    async def call(self, method: str, body: bytes, *, is_long_poll: bool = False) -> bytes:
        """Send a request and return the answer. Cancelling the call cancels the request.

        Set `is_long_poll` for a call that mostly waits. The peer is then pinged less often, so its
        failure is noticed later.

        Raises `Unreachable` if nothing was sent, `ConnectionLost` if the connection ended before
        the answer, and any `RegistryError` that the peer raised.
        """
        while not self._writable.is_set() and self.is_open:
            await self._writable.wait()
        if not self.is_open:
            raise Unreachable(self.address, self._reason)
        request_id = self._stream.request(method, body)
        answer: asyncio.Future[bytes] = self._loop.create_future()
        self._answers[request_id] = answer
        self.used_at = self._loop.time()
        if is_long_poll:
            self._long_polls += 1
        else:
            self._asked_at = self.used_at
        if len(body) > GATHERED_BYTES_MAX:
            self._flush()
        elif not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)
        try:
            return await answer
        finally:
            if is_long_poll:
                self._long_polls -= 1
            if self._answers.pop(request_id, None) is not None:
                self._stream.cancel(request_id)
                self._flush()

    def notify(self, method: str, bodies: Iterable[bytes]) -> bool:
        """Send messages that need no answer, in order. Returns False if none can be sent now."""
        if not self.is_open or not self._writable.is_set():
            return False
        for body in bodies:
            self._stream.notice(method, body)
        self.used_at = self._asked_at = self._loop.time()
        self._flush()
        return True

    async def writable(self) -> None:
        """Wait until the send buffer has room, or the connection has ended."""
        await self._writable.wait()

    def check(self, silence_max_s: float, stalled_s: float = 0.0) -> None:
        """Ping the peer if needed. End the connection after `silence_max_s` without an answer.

        `stalled_s` is how long this process was just paused. That time is not counted, because the
        answer may be waiting in the socket.
        """
        now = self._loop.time()
        if self._pinged_at is not None:
            if now - stalled_s - self._pinged_at > silence_max_s:
                self._discard_unsent()
                self._end(f"no sign of life for {silence_max_s:g} s")
            return
        expected = self.calls_open > self._long_polls or self._asked_at >= self.heard_at
        if expected or now - self.heard_at > (LONG_POLL_PING_S if self.calls_open else IDLE_PING_S):
            self._pinged_at = now
            self._pings += 1
            self._stream.ping(self._pings)
            self._flush()

    def close(self) -> None:
        """End the connection now. Open requests fail with `ConnectionLost`."""
        self._end(self._reason)

    # Called by the event loop

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self.opened_at = self.heard_at = self.used_at = self._asked_at = self._loop.time()
        self._transport.set_write_buffer_limits(high=SEND_BUFFER_BYTES)
        self._flush()

    @override
    def data_received(self, data: bytes) -> None:
        self.heard_at = self._loop.time()
        self._pinged_at = None
        try:
            frames = self._stream.receive(self._channel.receive(data) if self._channel else data)
        except RemoteProtocolError as error:
            if self.is_encrypted and not self.opened.done():
                self._reason = str(error)
                self._fail_opening(HandshakeFailed)
            else:
                logger.warning("peer broke the protocol: peer=%s error=%s", self.address, error)
            self._end(str(error))
            return
        for frame in frames:
            self._handle_frame(frame)
        self._flush()

    @override
    def connection_lost(self, error: Exception | None) -> None:
        if not self.has_ended:
            # A reset or a clean close comes from the peer. Any other error is a TCP timeout.
            self.ended_by_peer = error is None or isinstance(error, ConnectionError)
        if self.ended_by_peer and not self.opened.done():
            self._reason = HandshakeClosed.REASON if self.is_encrypted else NoGreeting.REASON
            self._fail_opening(HandshakeClosed if self.is_encrypted else NoGreeting)
        if self._stream.phase is StreamPhase.LEAVING:
            self._end(self._reason)  # the peer's Goodbye has said why
        else:
            self._end(str(error) if error else "the peer closed it")

    @override
    def pause_writing(self) -> None:
        self._writable.clear()

    @override
    def resume_writing(self) -> None:
        self._writable.set()

    def _handle_frame(self, frame: AnyFrame) -> None:
        if isinstance(frame, stream.ANSWERS):
            # If the caller was cancelled but has not run since, its future is already done.
            answer = self._answers.pop(frame.id)
            if answer.done():
                pass
            elif isinstance(frame, stream.RpcResponse):
                answer.set_result(frame.body)
            else:
                answer.set_exception(error_of(frame.fault))
            self._end_if_drained()
        elif isinstance(frame, Hello):
            if not self.opened.done():
                self.opened.set_result(None)
        elif isinstance(frame, stream.Goodbye):
            self._reason = self.goodbye = frame.reason
            self._fail_opening(Declined)
            self._run_end_callbacks()
            self._end_if_drained()

    def _end_if_drained(self) -> None:
        """After a Goodbye, end the connection as soon as all open requests are answered."""
        if not self._answers and self._stream.phase is StreamPhase.LEAVING:
            self._end(self._reason)

    def _flush(self) -> None:
        self._is_flush_due = False
        if self._transport is None:
            return
        data = self._stream.data_to_send()
        if data := self._channel.send(data) if self._channel else data:
            self._transport.write(data)

    def _discard_unsent(self) -> None:
        """Make the kernel drop unsent data on close.

        Otherwise an old write could arrive after a partition heals, and overwrite newer writes.
        """
        if self._transport:
            sockets.set_reset_on_close(self._transport, is_on=True)

    def _end(self, reason: str) -> None:
        if self._stream.phase is StreamPhase.CLOSED and self._transport is None:
            return
        self._reason = reason
        self._stream.close()
        if self._transport is not None:
            self._transport.abort()
            self._transport = None
        self._fail_opening()
        answers, self._answers = self._answers, {}
        for answer in answers.values():
            if not answer.done():
                answer.set_exception(ConnectionLost(self.address, reason))
        self._writable.set()
        self._run_end_callbacks()

    def _fail_opening(self, kind: type[Unreachable] = Unreachable) -> None:
        if not self.opened.done():
            self.opened.set_exception(kind(self.address, self._reason))
            self.opened.exception()  # mark it as retrieved, as the dialler may have given up

    def _run_end_callbacks(self) -> None:
        calls, self._on_end = self._on_end, []
        for call in calls:
            call()


async def dial(
    address: str,
    hello: Hello,
    *,
    limits: ConnectionLimits | None = None,
    timeout_s: float = 5.0,
    security: RpcSecurity | None = None,
) -> Connection:
    """Connect to `address` ("ip:port"). Returns the connection after both sides have said Hello.

    Raises `Unreachable`.
    """
    bind_ip = security.rules.bind_ip if security else ""
    if security is None or not security.rules.protects_dialling:
        return await _open(Connection(address, hello, limits), bind_ip, timeout_s)
    from registry.rpc.encryption.channel import dialling_channels  # imported only if needed

    if security.rules.awaits_certificate:
        raise Unreachable(address, "this agent has no certificate yet")
    await security.wait_for_keys()
    failure: Unreachable | None = None
    try:
        for channel in dialling_channels(security, hello.datacenter):
            try:
                return await _open(Connection(address, hello, limits, channel), bind_ip, timeout_s)
            except (HandshakeFailed, NoGreeting) as error:
                failure = failure or error
    except RemoteProtocolError as error:  # our own TLS settings allow no handshake
        failure = HandshakeFailed(address, str(error))
    security.rejected.set()
    raise failure or HandshakeFailed(address, "this agent lacks ca_file or the gossip key")


async def _open(connection: Connection, bind_ip: str, timeout_s: float) -> Connection:
    address = connection.address
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    source = source_address(bind_ip, host)
    loop = asyncio.get_running_loop()
    # Close the connection on any failure, even if the peer's Hello has just arrived.
    is_handed_out = False
    try:
        async with asyncio.timeout(timeout_s):
            await loop.create_connection(lambda: connection, host, int(port), local_addr=source)
            await connection.opened
        is_handed_out = connection.is_open
        return connection
    except TimeoutError as error:
        raise Unreachable(address, f"no answer within {timeout_s:g} s") from error
    except (OSError, ValueError, OverflowError) as error:
        reason = error.strerror if isinstance(error, OSError) else None
        refused = isinstance(error, ConnectionRefusedError)
        raise Unreachable(address, reason or str(error), refused=refused) from error
    finally:
        if not is_handed_out:
            connection.close()
