"""Accepts connections for all ports, so that a flood of them cannot lock other clients out.

Each connection takes a file, so all ports share one limit, `open_files.connections_max`. Refusing
connections at that limit would let one client keep all others out. So a new connection *displaces*
(closes) an old one instead. To find it, we pick the port with the most connections, then its
network with the most, then that network's address with the most.

A connection is *opening* until it has sent a complete greeting or request, and *established* after
that. Opening connections are displaced first if they take more than an eighth of the limit.

`Listener` calls `accept` itself, for two reasons:

- asyncio reports a TLS connection only after its handshake, so stalled handshakes would not count.
- The kernel's queue of new connections (the backlog) is first come, first served, so other clients
  would wait behind a flood. A busy port therefore accepts quickly, and lets the connections wait
  unread in a queue where clients take turns (a *lane* of `pacing.admission`).
"""

import asyncio
import logging
import select
import socket
import ssl
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, override
from weakref import WeakValueDictionary

from registry.runtime import open_files
from registry.runtime.fairness.budget import Budget, Claim
from registry.runtime.fairness.fair_queue import Flow, Ticket
from registry.runtime.fairness.flow_keys import FlowKey, caller_at
from registry.runtime.fairness.priority import Priority
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.pacing.admission import Lane, running_lanes

logger = logging.getLogger("registry.runtime.listener")

#: How many connections of one port are handed to asyncio per loop iteration, in about 2 ms.
ACCEPTED_AT_ONCE: Final = 32

#: How many connections a port accepts per loop iteration, including those that it queues or
#: refuses. That takes about 6 ms.
_SCREENED_AT_ONCE: Final = 256

#: If the backlog has not been empty for this many iterations, fewer requests are started, so that
#: the port has time to catch up.
_BACKED_UP_ITERATIONS: Final = 3

_PACKET_BYTES_MAX: Final = 16 << 10
_DONT_WAIT: Final = int(socket.MSG_DONTWAIT)
_PEEK: Final = _DONT_WAIT | int(socket.MSG_PEEK)
#: Flags for the last send before a close. On Linux, the data and the FIN then share a packet.
_SEND_LAST: Final = _DONT_WAIT | int(getattr(socket, "MSG_MORE", 0))
#: The poll event for "the client closed its side". Only Linux has `POLLRDHUP`.
_INPUT_ENDED: Final = getattr(select, "POLLRDHUP", select.POLLHUP)

#: What to do with a new connection: (flow, bytes to send if it is refused). The flow is the client
#: and kind of request under which the connection is queued. A flow of None refuses it at once.
AcceptDecision = tuple[Flow | None, bytes]

#: Pause after `accept` has failed, as it does when the process is out of file descriptors.
RETRY_S: Final = 0.1


class Screen(NamedTuple):
    """Lets a busy port classify a new connection by peeking at its first bytes."""

    #: Says whether to queue or refuse the connection. None means to serve it at once.
    verdict: Callable[[FlowKey, bytes], AcceptDecision | None]
    #: Returns a rough category for a request's first bytes, more cheaply than `verdict`. During a
    #: flood, one verdict is reused for the same address and category within a loop iteration.
    area: Callable[[bytes], bytes | None]


class _Connections:
    """The incoming connections of one agent."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.total = open_files.connections_max()
        self.opening = Budget(self.total, "connections without a request")
        self.established = Budget(self.total, "connections")
        #: The `Port.closing` set of the port that last admitted a connection. Displaced connections
        #: stay in it until they are closed, which slows down the port that displaced them.
        self.closing: set[Accepted] = set()

    def make_room(self) -> None:
        if self.opening.held + self.established.held >= self.total:
            # Close a connection that has sent no request yet if these use over an eighth of the
            # limit. Otherwise close an established one, so that new clients have time to send a
            # request.
            (self.opening if self.opening.held > self.total // 8 else self.established).displace()


#: Event loop id -> its connections. Tests run several agents, each on its own loop, in one process.
_connections: WeakValueDictionary[int, _Connections] = WeakValueDictionary()


class Accepted:
    """One connection. Its protocol must call `release` when the connection is lost."""

    def __init__(self, port: Port, peer: object, close: Callable[[], object]) -> None:
        self._port = port
        self._close = close
        #: The client's address and port; ("", 0) on a unix socket.
        self.peer: tuple[str, int] = peer[:2] if isinstance(peer, tuple) else ("", 0)
        self.caller = caller_at(self.peer[0])
        self._is_over = False
        self._closing = port.closing
        self._of_port = Claim(port.budget, self.caller, self.abort)
        self._of_agent = Claim(port.shared.opening, (port.name, *self.caller), self.abort)

    def establish(self, group: str = "") -> None:
        """Mark the connection as established, once it has sent its greeting or first request.

        If `group` is given, it counts towards that group's fair share instead of its port's.
        """
        self._of_agent.release()
        if not self._is_over:
            caller = (group or self._port.name, *self.caller)
            self._of_agent = Claim(self._port.shared.established, caller, self.abort)
            self._of_agent.resize(1)

    def exempt(self) -> None:
        """Stop counting the connection against the limits, so that it is never displaced."""
        self._of_agent.release()
        self._of_port.release()

    def close_with(self, close: Callable[[], object]) -> None:
        """Set how `abort` closes the socket. Call this when the socket gets a new owner."""
        self._close = close

    def abort(self) -> None:
        """Close the connection at once, also during its handshake."""
        if self._is_over:
            return
        self._is_over = True
        self.exempt()
        self._closing = self._port.shared.closing
        self._closing.add(self)
        self._close()

    def release(self) -> None:
        self._is_over = True
        self.exempt()
        self._closing.discard(self)
        # Break the reference cycles, or the memory would stay until the next garbage collection.
        self._close = self._of_agent.on_displaced = self._of_port.on_displaced = _nothing

    def count(self) -> None:
        self._of_agent.resize(1)
        if self._port.budget.total < sys.maxsize:
            self._of_port.resize(1)

    async def attach(
        self, sock: socket.socket, make: Callable[[Accepted], asyncio.BaseProtocol], **tls: Any
    ) -> None:
        """Give the socket to a new protocol, after the handshake if `tls` asks for one."""
        loop = self._port.shared.loop
        close_socket = self._close
        try:
            transport, _ = await loop.connect_accepted_socket(partial(make, self), sock, **tls)
        except BaseException as error:
            self.release()
            # An OSError is normal: a disconnect or a bad handshake.
            if not isinstance(error, OSError):
                raise
        else:
            if self._is_over:
                transport.abort()
            elif self._close is close_socket:
                self._close = transport.abort


def _nothing() -> None:
    pass


def _shut_down(sock: socket.socket) -> None:
    with suppress(OSError):  # the event loop owns the socket, and closes it after this
        sock.shutdown(socket.SHUT_RDWR)


def _peek(sock: socket.socket) -> bytes:
    try:
        return sock.recv(_PACKET_BYTES_MAX, _PEEK)
    except OSError:
        return b""


def _has_input_ended(sock: socket.socket) -> bool:
    """Whether the client has closed its side, even if unread bytes remain."""
    poll = select.poll()
    poll.register(sock, _INPUT_ENDED)
    return bool(poll.poll(0))


def _refuse(sock: socket.socket, refusal: bytes) -> None:
    try:
        sock.recv(_PACKET_BYTES_MAX, _DONT_WAIT)  # closing with unread input would send a reset
        sock.send(refusal, _SEND_LAST)
    except OSError:
        pass  # the client has left
    sock.close()


class Port:
    """Counts the connections of one bound socket. Sockets with the same `name` count together.

    `opening_per_address_max` returns how many connections without a request one IP address may
    have; 0 means no limit.
    """

    def __init__(
        self,
        name: str,
        *,
        connections_max: int = sys.maxsize,
        opening_per_address_max: Callable[[], int] = lambda: 0,
    ) -> None:
        loop = asyncio.get_running_loop()
        self.name = name
        self.shared = _connections.setdefault(id(loop), _Connections(loop))
        self.budget = Budget(connections_max, f"connections to the {name} port")
        self._opening_per_address_max = opening_per_address_max
        #: The connections, on any port, that this port has displaced and that are not closed yet.
        #: They keep their files for a few loop iterations, so `Listener` stops accepting while
        #: there are too many.
        self.closing: set[Accepted] = set()

    def track(self, peer: object, close: Callable[[], None]) -> Accepted:
        """Count a new connection from the socket address `peer`; it may displace another one."""
        accepted = Accepted(self, peer, close)
        self.shared.closing = self.closing
        if self._is_full(accepted.peer[0]):
            self.shared.opening.displace((self.name, *accepted.caller))
        self.shared.make_room()
        accepted.count()
        return accepted

    def _is_full(self, address: str) -> bool:
        opening = self.shared.opening.held_by((self.name, *caller_at(address)))
        return bool(address) and 0 < self._opening_per_address_max() <= opening


class Listener(Port):
    """Accepts connections on a bound socket, from its creation until `close`."""

    def __init__(
        self,
        name: str,
        sock: socket.socket,
        make: Callable[[Accepted], asyncio.BaseProtocol],
        *,
        connections_max: int = sys.maxsize,
        opening_per_address_max: Callable[[], int] = lambda: 0,
        tls: ssl.SSLContext | None = None,
        handshake_s: float | None = None,
        screen: Screen | None = None,
        may_start_tls: Callable[[bytes], bool] | None = None,
    ) -> None:
        """`make` returns the protocol of a connection.

        If that protocol does TLS itself, `may_start_tls` tells from the first bytes whether a
        handshake may follow.
        """
        super().__init__(
            name, connections_max=connections_max, opening_per_address_max=opening_per_address_max
        )
        self._socket = sock
        self._make = make
        self._screen = screen
        self._may_start_tls = may_start_tls
        self._lanes = running_lanes()
        self._lane = self._lanes[Priority.NORMAL]
        self._waiting: dict[Accepted, Ticket] = {}
        self._tls = {"ssl": tls, "ssl_handshake_timeout": handshake_s} if tls else {}
        self._closing_max = min(max(2, self.shared.total // 32), ACCEPTED_AT_ONCE)
        self._attaching: dict[asyncio.Task[None], Accepted] = {}
        self._retry: asyncio.TimerHandle | None = None
        self._log_limiter = LogLimiter()
        self._is_closed = False
        self._full_iterations = 0  # loop iterations since the kernel's backlog was last empty
        sock.setblocking(False)
        sock.listen(open_files.BACKLOG)
        self._resume()

    def close(self) -> None:
        """Close the port, and the connections that have no protocol yet."""
        if self._is_closed:
            return
        self._is_closed = True
        if self._retry is not None:
            self._retry.cancel()
        self.shared.loop.remove_reader(self._socket)
        self._socket.close()
        for accepted in (*self._attaching.values(), *self._waiting):
            accepted.abort()

    def _resume(self) -> None:
        self.shared.loop.add_reader(self._socket, self._accept)

    def _accept(self) -> None:
        is_busy = self._full_iterations or self._lane.is_crowded
        verdicts: dict[object, AcceptDecision | None] = {}
        attaching_max = len(self._attaching) + ACCEPTED_AT_ONCE
        for _ in range(_SCREENED_AT_ONCE):
            if len(self._attaching) >= attaching_max:
                break
            if len(self.closing) >= self._closing_max:
                return
            try:
                sock, peer = self._socket.accept()
            except BlockingIOError, ConnectionError:
                self._full_iterations = 0
                return
            except OSError as error:
                if self._log_limiter.allows():
                    text = "cannot accept connections: port=%s error=%s"
                    logger.warning(text, self.name, error.strerror)
                self.shared.loop.remove_reader(self._socket)
                self._retry = self.shared.loop.call_later(RETRY_S, self._resume)
                return
            if socket.getdefaulttimeout():  # set by a plugin; with it, even MSG_DONTWAIT waits
                sock.setblocking(False)
            address = peer[0] if isinstance(peer, tuple) else ""
            if self._needs_handshake(sock):
                self._queue_handshake(sock, peer, address)
                continue
            # Do not screen a lone connection on a quiet port. Its client may just have closed
            # another connection that we still count, and would wrongly seem to be over its limit.
            verdict = self._verdict(sock, address, verdicts) if is_busy or self._attaching else None
            flow, refusal = verdict or (None, b"")
            if verdict is None or (flow and not is_busy):
                self._attach(self.track(peer, partial(_shut_down, sock)), sock)
            # At the address's limit, refuse the new connection instead of displacing an old one.
            # Otherwise a flood would displace an unread health probe from the same address.
            elif flow is None or self._lane.refuses(flow) or self._is_full(address):
                _refuse(sock, refusal)
            else:
                ticket = self._wait(self._lane, flow, sock, peer, refusal)
                # Drop the request if its client disconnects while it waits. But a client that has
                # already closed its side may still want the answer, so drop that only in overload.
                if ticket and (ticket.queue.is_overloaded or not _has_input_ended(sock)):
                    ticket.has_left = partial(_has_input_ended, sock)
        self._full_iterations += 1
        if self._full_iterations >= _BACKED_UP_ITERATIONS:
            self._lane.yield_to_input()

    def _verdict(
        self, sock: socket.socket, address: str, known: dict[object, AcceptDecision | None]
    ) -> AcceptDecision | None:
        if self._screen is None or not (packet := _peek(sock)):
            return None
        area = self._full_iterations and self._screen.area(packet)
        if not (area and (verdict := known.get((address, area)))):
            verdict = known[address, area] = self._screen.verdict(caller_at(address), packet)
        return verdict

    def _needs_handshake(self, sock: socket.socket) -> bool:
        return self._may_start_tls(_peek(sock)) if self._may_start_tls else bool(self._tls)

    def _queue_handshake(self, sock: socket.socket, peer: object, address: str) -> None:
        def has_left() -> bool:
            return _has_input_ended(sock) and self._needs_handshake(sock)

        lane = self._lanes.handshakes
        flow = (caller_at(address),)
        # At the address's limit, close the new connection. Displacing the oldest instead would
        # abort the handshakes that have just begun.
        if lane.refuses(flow) or (lane.has_open(flow) and self._is_full(address)) or has_left():
            sock.close()
        elif ticket := self._wait(lane, flow, sock, peer, b""):
            ticket.has_left = has_left
            # Tell the queue that long waits are no sign of overload: in a burst, clients are slow
            # with their side of the handshake too.
            ticket.queue.note_backlog()

    def _wait(
        self, lane: Lane, flow: Flow, sock: socket.socket, peer: object, refusal: bytes
    ) -> Ticket | None:
        accepted = self.track(peer, _nothing)
        start = partial(self._end_wait, lane, flow, sock, accepted)
        refuse = partial(start, refusal)
        accepted.close_with(refuse)
        if ticket := lane.enter(flow, start, refuse):
            self._waiting[accepted] = ticket
        return ticket

    def _end_wait(
        self,
        lane: Lane,
        flow: Flow,
        sock: socket.socket,
        accepted: Accepted,
        refusal: bytes | None = None,
    ) -> None:
        if ticket := self._waiting.pop(accepted, None):
            ticket.withdraw()
        is_overloaded = ticket is not None and ticket.queue.is_overloaded
        lane.leave(flow, was_refused=refusal is not None and is_overloaded)
        if refusal is not None:
            _refuse(sock, refusal)
            accepted.release()
        else:
            accepted.close_with(partial(_shut_down, sock))
            self._attach(accepted, sock)

    def _attach(self, accepted: Accepted, sock: socket.socket) -> None:
        sock.setblocking(False)
        task = self.shared.loop.create_task(accepted.attach(sock, self._make, **self._tls))
        self._attaching[task] = accepted
        task.add_done_callback(self._attaching.pop)


class StreamProtocol(asyncio.StreamReaderProtocol):
    """Calls `serve` with the reader and the writer of an accepted connection."""

    def __init__(
        self,
        serve: Callable[[Accepted, asyncio.StreamReader, asyncio.StreamWriter], None],
        accepted: Accepted,
    ) -> None:
        super().__init__(asyncio.StreamReader(), partial(serve, accepted))
        self._accepted = accepted

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._accepted.release()
        super().connection_lost(exc)
