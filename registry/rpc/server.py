"""The accepting side: a listener, and a task for every received request.

A handler gets the caller and the request's body, and returns the body of the answer. If it raises
an error of `registry.errors`, the caller gets that error. It is cancelled when the caller cancels
the request or disconnects. If a peer does not read its answers, the server stops reading its
requests, so that neither side buffers without limit.

Without TLS or a gossip key, any host may connect. So callers get fair shares of connections, calls
and memory (`registry.runtime.shares`). A connection that is verified to come from a server of the
cluster (`Identify`) has no limit. That server's other connections carry forwarded requests, and
share a separate budget: its *reserve*. All but the verified connections take turns at having their
input parsed, and are not read while they wait.

A connection in another protocol is handed to a plugin (`foreign`), or refused.
"""

import asyncio
import logging
import math
import socket
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Container, Coroutine, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, cast, override

from registry.errors import (
    ConfigError,
    LocalProtocolError,
    RegistryError,
    Rejected,
    RemoteProtocolError,
    UnknownMethod,
    WaitedTooLong,
)
from registry.rpc import stream
from registry.rpc.caller import NOT_A_SERVER
from registry.rpc.caller import RemoteClient as RemoteClient
from registry.rpc.connection import GATHERED_BYTES_MAX, SEND_BUFFER_BYTES
from registry.rpc.faults import fault_of
from registry.rpc.foreign import FindProtocol, ForeignCallers, ForeignSession
from registry.rpc.security import AuthorityPending, RpcSecurity, TlsPurpose
from registry.rpc.settings import CALLS_SCALE
from registry.rpc.settings import RpcServerSettings as RpcServerSettings
from registry.rpc.stream import Hello, Side, Stream, StreamPhase
from registry.runtime.fair_queue import Flow, Ticket
from registry.runtime.listener import Accepted, Listener
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.open_files import BACKLOG
from registry.runtime.pacing.admission import Lane, running_lanes
from registry.runtime.pacing.input_turns import InputTurns
from registry.runtime.shares import (
    QUEUED_BYTES_MAX,
    Budget,
    CallBudget,
    Claim,
    Urgency,
    current_caller,
    error_for_caller,
)
from registry.values.reporting.publisher import Publisher
from registry.values.reporting.recorder import Recorder
from registry.values.sizes.limits import CALL
from registry.values.sizes.value_room import LARGEST
from registry.values.wire.first_bytes import is_own_first_byte
from registry.values.wire.format import format_error

if TYPE_CHECKING:
    from registry.rpc.encryption.channel import AcceptingChannel

logger = logging.getLogger("registry.rpc")

#: How long a stopping server waits for open requests. Most take milliseconds. Blocking reads take
#: minutes, so they are cut off, and their callers retry on another server.
DRAIN_S = 0.5

#: Log each refused host once per period, and at most `REFUSAL_LINES_MAX` hosts.
REFUSAL_LINES_MAX, REFUSAL_PERIOD_S = 1000, 3600.0

#: A caller may be able to repeat a bug. Log each once a minute, and at most this many.
_BUG_LINES_MAX = 10

#: How often we ping a caller while its large frame arrives. The caller's own pings are queued
#: behind that frame, so without ours it would hear nothing and think that we are dead.
_ARRIVING_PING_S = 0.25

_NOT_SERVED = (
    "caller speaks another protocol, which no plugin of this server serves; if it is a Consul"
    " agent, see `registry docs from-consul`"
)

#: The group of connections that are known to come from servers.
_SERVERS = "servers"

RpcHandler = Callable[[RemoteClient, bytes], Awaitable[bytes]]
NoticeHandler = Callable[[RemoteClient, bytes], None]
#: Returns why a peer is refused, or "" if it is accepted.
HelloCheck = Callable[[Hello], str]
#: Checks that the caller at an IP address is the server that its Hello names. Returns why the
#: caller is refused, or "". It runs only for callers that sent a nonce, before we send our Hello.
Identify = Callable[[Hello, str], Awaitable[str]]
#: Returns the urgency and the kind of a request, given by method and body.
Classify = Callable[[str, bytes], tuple[Urgency, str]]

#: The estimated memory overhead of a queued request.
_TICKET_BYTES = 1024

#: An unverified caller's input is parsed in pieces of this size, each with at most 600 frames. Its
#: turn ends with the first piece after `_TURN_S`.
_PIECE_BYTES = 4096
_TURN_S = 0.0005

_WAITED_TOO_LONG = fault_of(WaitedTooLong())


class RpcServer:
    """The listener of one agent. Call `bind` first, then `run`."""

    def __init__(
        self,
        hello: Hello,
        recorder: Recorder,
        *,
        hello_error: HelloCheck,
        identify: Identify | None = None,
        classify: Classify = lambda method, body: (Urgency.USUAL, method),
        find_protocol: FindProtocol = lambda first_byte: None,
        settings: RpcServerSettings | None = None,
    ) -> None:
        self.hello = hello
        self.settings = settings or RpcServerSettings()
        self.security = self.settings.security or RpcSecurity.unprotected()
        self.handlers: dict[str, RpcHandler] = {}
        self.notices: dict[str, NoticeHandler] = {}
        self.count = recorder.count
        self.count_request = recorder.counter("rpc.request").add
        #: Verifies that a caller is the server it claims to be. With None, no caller is verified.
        self.identify = identify
        self.classify = classify
        #: The call budget that all client agents share. Each server has its own, in `_reserves`.
        self.calls = CallBudget(CALLS_SCALE)
        self.unfinished = Budget(self.settings.unfinished_bytes_max, "unfinished requests")
        self.waiting = Budget(
            QUEUED_BYTES_MAX + self.settings.unfinished_bytes_max, "waiting requests"
        )
        self.unsent = Budget(self.settings.unsent_bytes_max, "unread answers")
        self.turns = InputTurns()
        self.log_limiter = LogLimiter()
        self.hello_error = hello_error
        #: Publishes the node name and the IP address of each caller that is accepted.
        self.connected = Publisher[tuple[str, str]]()
        self._socket: socket.socket | None = None
        self._tasks: asyncio.TaskGroup | None = None
        self._sessions: dict[_Session, None] = {}
        #: The sessions of each address that were accepted after their Hello, oldest first.
        self._welcomed: defaultdict[str, dict[_Session, RemoteClient]] = defaultdict(dict)
        #: Server id -> IP address and separate call budget, for each verified server.
        self._reserves: dict[str, tuple[str, CallBudget]] = {}
        #: Hosts that were already logged as refused, each with the reason.
        self.refusal_log_limiter = LogLimiter(REFUSAL_LINES_MAX, REFUSAL_PERIOD_S)
        self.bug_log_limiter = LogLimiter(_BUG_LINES_MAX)
        self._find_protocol = find_protocol
        self.foreign = ForeignCallers(self.settings, self.security, self.log_refusal)
        self.end_reason = ""
        self._has_ended = False

    def serve(
        self,
        handlers: Mapping[str, RpcHandler],
        notices: Mapping[str, NoticeHandler] | None = None,
    ) -> None:
        """Register handlers by method name. Each method can have only one handler."""
        for method in [*handlers, *(notices or {})]:
            if method in self.handlers or method in self.notices:
                raise LocalProtocolError(f"{method} has a handler already")
        self.handlers.update(handlers)
        self.notices.update(notices or {})

    def validate_method(self, caller: RemoteClient, method: str) -> None:
        """Raise `Rejected` if a caller that has yet to get a certificate asks for anything else."""
        if caller.is_applicant and method not in self.settings.applicant_methods:
            raise Rejected("a caller without a certificate can only ask for one")

    def unknown_method(self, method: str) -> UnknownMethod:
        """Return the error for a method without a handler."""
        return UnknownMethod(
            f"unknown RPC method {method!r} on server {self.hello.node}: "
            "its plugins.disable has the feature, or it runs an older version"
        )

    def bind(self, host: str, port: int) -> int:
        """Bind the port (0: any) and return it. Raises `ConfigError` if it is not available."""
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            self._socket = socket.create_server((host, port), family=family, backlog=BACKLOG)
        except (OSError, OverflowError) as error:
            reason = error.strerror if isinstance(error, OSError) else str(error)
            raise ConfigError(
                f"listen tcp {host}:{port}: bind: {(reason or '').lower()}"
            ) from error
        taken: int = self._socket.getsockname()[1]
        return taken

    async def run(self) -> None:
        """Serve until cancelled, then end all connections and cancel all handlers."""
        if self._socket is None:
            raise LocalProtocolError("bind first")
        per_address_max = self.settings.connections_per_address_max
        try:
            async with asyncio.TaskGroup() as tasks:
                self._tasks = tasks
                await self.security.wait_for_keys()
                listener = Listener(
                    "server",
                    self._socket,
                    partial(_Session, self),
                    opening_per_address_max=lambda: per_address_max,
                    may_start_tls=self._may_start_tls,
                )
                try:
                    while True:
                        await asyncio.sleep(self.settings.silence_max_s / 2)
                        for session in self._all_sessions():
                            session.check()
                finally:
                    self._has_ended = True
                    listener.close()
                    self.close_all()
        finally:
            self._tasks = None
            self._socket.close()

    def _may_start_tls(self, received: bytes) -> bool:
        if self.security.rules.accepting is None:
            return False
        return not received or any(received[0] == purpose.value for purpose in TlsPurpose)

    def announce_end(self, reason: str) -> None:
        """Refuse new requests and connections with `reason`, but answer the open requests."""
        self.end_reason = reason
        for session in self._all_sessions():
            session.say_goodbye(reason)

    def check_hellos_again(self) -> None:
        """Run `hello_error` again for all connections, and end those that it now refuses."""
        for session in list(self._sessions):
            session.check_hellos_again()

    async def drain(self, limit_s: float = DRAIN_S) -> None:
        """Wait until all open requests are answered, but not longer than `limit_s`."""
        for session in self._sessions:
            session.start_waiting()
        answering = [task for session in self._sessions for task in session.answering.values()]
        if working := [*answering, *self.foreign.sessions.values()]:
            await asyncio.wait(working, timeout=limit_s)

    async def ping(self, agents: Container[tuple[str, str]], limit_s: float) -> list[str]:
        """Ping the connected agents in `agents`, and return the names of those that answer.

        Agents are matched by node name and IP address, because any caller can claim a name.
        """
        pings = {each.ping(): each.agent[0] for each in self._sessions if each.agent in agents}
        if pings:
            await asyncio.wait(pings, timeout=limit_s)
        return sorted({name for pong, name in pings.items() if pong.done()})

    def close_all(self) -> None:
        """End every connection at once."""
        for session in self._all_sessions():
            session.end()

    def _all_sessions(self) -> list[_Session | ForeignSession]:
        return [*self._sessions, *self.foreign.sessions]

    @property
    def connections(self) -> int:
        return len(self._sessions)

    # Called by sessions

    def add_session(self, session: _Session) -> bool:
        """Add a connection. Returns False if this server has ended."""
        if self._has_ended:  # the connection was accepted just before the server ended
            return False
        self._sessions[session] = None
        self.count("rpc.accept_conn")
        return True

    def give_away(self, accepted: Accepted, transport: asyncio.Transport, received: bytes) -> bool:
        """Hand the socket to a plugin, chosen by the first byte. Returns False if none takes it."""
        assert self._tasks is not None, "sessions end before the tasks do"
        if self.end_reason:
            return False
        if (protocol := self._find_protocol(received[0])) is None:
            self.log_refusal(accepted.peer[0], _NOT_SERVED)
            return False
        try:
            original = transport.get_extra_info("socket")
            original.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock = original.dup()
        except OSError:  # the caller has left, or we are out of file descriptors
            return False
        sock.setblocking(False)
        ForeignSession(self.foreign, protocol, accepted, sock, received, self._tasks)
        return True

    def make_room(self, caller: RemoteClient) -> bool:
        """Return whether the caller's address may have one more connection.

        At the limit, a caller that claims to be a server evicts the oldest connection, preferably
        not a known server's. The claim may be false, but a server must connect before it can be
        verified.
        """
        others = self._welcomed.get(caller.address, {})
        if not 0 < self.settings.connections_per_address_max <= len(others):
            return True
        if self.log_limiter.allows():
            logger.warning("too many connections from one address: peer=%s", caller.address)
        oldest = min(others, key=lambda session: session.calls is not self.calls)
        if caller.hello.server_id:
            oldest.end()
        return bool(caller.hello.server_id)

    def welcome(self, session: _Session, caller: RemoteClient) -> None:
        """Register an accepted caller. A verified server's connections get their own budget."""
        server_id = caller.hello.server_id
        sessions = {session: caller}
        if caller.is_identified:
            if self._reserves.get(server_id, ("",))[0] != caller.address:
                self._reserves[server_id] = caller.address, CallBudget(CALLS_SCALE)
            # The server's other connections may have opened before it was verified.
            sessions = self._welcomed.get(caller.address, {})
        else:
            self._welcomed[caller.address][session] = caller
        for each, its_caller in list(sessions.items()):
            address, reserve = self._reserves.get(its_caller.hello.server_id, ("", self.calls))
            if address == caller.address and its_caller.may_be_server:
                each.use_reserve(reserve)

    def log_refusal(self, host: str, reason: str) -> None:
        """Log a refused caller once per host and reason: agents call several times a second."""
        if self.refusal_log_limiter.allows((host, reason)):
            logger.warning("%s: peer=%s", reason, host)

    def remove_session(self, session: _Session, address: str) -> None:
        del self._sessions[session]
        self._welcomed[address].pop(session, None)
        if not self._welcomed[address]:
            del self._welcomed[address]

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        assert self._tasks is not None, "sessions end before the tasks do"
        return self._tasks.create_task(work)


class _Session(asyncio.Protocol):
    """One accepted connection."""

    def __init__(self, server: RpcServer, accepted: Accepted) -> None:
        self._server = server
        self._accepted = accepted
        self._loop = asyncio.get_running_loop()
        self._stream = Stream(Side.ACCEPTOR, server.hello, server.settings.limits)
        self._caller: RemoteClient | None = None
        self._channel: AcceptingChannel | None = None
        if server.security.rules.protects_accepting:
            from registry.rpc.encryption import channel  # imported only if needed

            self._channel = channel.AcceptingChannel(server.security)
        self._is_outdated = self._is_flush_due = False
        self._entered = self._has_spoken = self._is_given_away = False
        self.host, port = accepted.peer
        #: Identifies this caller when resources are shared fairly. It includes the port, because
        #: several agents may have one IP address.
        self._path = (*accepted.caller, f"{self.host}:{port}")
        self.calls = server.calls
        self._unfinished = Claim(server.unfinished, self._path, self.end)
        self._unsent = Claim(server.unsent, self._path, self.end)
        self._is_writing_paused = False
        #: Received bytes that wait for this connection's turn, and its place in the queue.
        self._unparsed = b""
        self._turn: Ticket | None = None
        #: The tasks of the requests that are not answered yet.
        self.answering: dict[int, asyncio.Task[None]] = {}
        self._lanes = running_lanes()
        self._admitted: dict[int, tuple[Lane, Flow]] = {}
        #: The queued requests by id, each with its place in the queue and its memory claim.
        self._waiting: dict[int, tuple[Ticket, Claim]] = {}
        self._identifying: asyncio.Task[None] | None = None
        self._heard_at = self._pinged_at = self._loop.time()
        self._frame_deadline = math.inf
        self._pong: asyncio.Future[None] | None = None
        #: The caller's node name and IP address, once it is accepted.
        self.agent = ("", "")

    def ping(self) -> asyncio.Future[None]:
        """Return a future that is done as soon as the caller sends anything."""
        pong = self._pong
        if pong is None:
            pong = self._pong = self._loop.create_future()
            self._stream.ping(0)
            self._flush()
        return pong

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._entered = self._server.add_session(self)
        if not self._entered:
            self._transport.abort()
            return
        self._transport.set_write_buffer_limits(high=SEND_BUFFER_BYTES)
        self._handshake = self._loop.call_later(
            self._server.settings.handshake_timeout_s, self._end_handshake
        )

    @override
    def data_received(self, data: bytes) -> None:
        self._heard_at = self._loop.time()
        if self._pong is not None:
            self._pong.set_result(None)
            self._pong = None
        if not self._has_spoken:
            self._has_spoken = True
            if not is_own_first_byte(data[0]):
                self._is_given_away = self._server.give_away(self._accepted, self._transport, data)
                self.end()
                return
        if self._caller and self._caller.is_identified and not self._unparsed:
            self._parse(data)
            return
        self._unparsed += data
        if not self._turn and (turn := self._server.turns.call(self._accepted.caller, self._step)):
            self._wait_for(turn)

    def _step(self) -> None:
        """Parse input for one turn, and queue again if some is left."""
        data, self._unparsed = self._unparsed, b""
        if self._turn:
            self._turn = None
            self._heard_at = self._loop.time()  # the wait was not the caller's silence
            self._hold(self._unfinished, self._stream.unfinished_bytes)
            if not self._is_writing_paused and not self._transport.is_closing():
                self._transport.resume_reading()
        elif len(data) <= _PIECE_BYTES:
            self._parse(data)
            return
        ends_s = time.perf_counter() + _TURN_S
        for start in range(0, len(data), _PIECE_BYTES):
            if self._transport.is_closing():
                return
            if start and time.perf_counter() > ends_s:
                self._unparsed = data[start:]
                self._wait_for(self._server.turns.defer(self._accepted.caller, self._step))
                return
            self._parse(data[start : start + _PIECE_BYTES])

    def _wait_for(self, turn: Ticket) -> None:
        self._turn = turn
        self._transport.pause_reading()
        self._hold(self._unfinished, self._stream.unfinished_bytes + len(self._unparsed))

    def _parse(self, data: bytes) -> None:
        try:
            data = self._channel.receive(data) if self._channel else data
        except RemoteProtocolError as error:
            if not isinstance(error, AuthorityPending):
                self._server.log_refusal(self.host, f"caller is not authenticated: {error}")
            self._flush()  # the alert of TLS tells the caller what is wrong
            self.end()
        else:
            self._handle_plain_text(data)

    def _handle_plain_text(self, data: bytes) -> None:
        try:
            frames = self._stream.receive(data)
        except stream.AnotherProtocol:
            self._server.log_refusal(self.host, _NOT_SERVED)
            self.end()
        except RemoteProtocolError as error:
            if self._server.log_limiter.allows():
                logger.warning("peer broke the protocol: peer=%s error=%s", self.host, error)
            self.end()
        else:
            for frame in frames:
                if self._entered:  # a Goodbye may have ended the connection
                    self._handle_frame(frame)
            self._count_unfinished(is_new=bool(frames))
            self._flush()

    def _count_unfinished(self, *, is_new: bool) -> None:
        """Count a partly received frame against the memory limit, and set its deadline. `is_new`
        means that the frame has just begun."""
        size = self._stream.unfinished_bytes
        if not size and self._frame_deadline == math.inf:
            return  # no frame was unfinished before either
        if not size:
            self._frame_deadline = math.inf
        elif is_new or self._frame_deadline == math.inf:
            self._frame_deadline = self._heard_at + self._server.settings.frame_timeout_s
        self._hold(self._unfinished, size)
        if size > CALL.maximum and self._heard_at - self._pinged_at > _ARRIVING_PING_S:
            self._pinged_at = self._heard_at
            self._stream.ping(0)

    def _hold(self, memory: Claim, size: int) -> None:
        if self._entered and not (self._caller and self._caller.is_identified):
            memory.resize(size)

    @override
    def pause_writing(self) -> None:
        self._is_writing_paused = True
        self._transport.pause_reading()

    @override
    def resume_writing(self) -> None:
        self._is_writing_paused = False
        self._unsent.release()
        if not self._turn:
            self._transport.resume_reading()

    def use_reserve(self, calls: CallBudget) -> None:
        self.calls = calls
        self._accepted.establish(_SERVERS)

    def check(self) -> None:
        """End the connection if the peer is silent, or takes too long to send one request."""
        settings = self._server.settings
        now = self._loop.time()
        if now - self._heard_at > settings.silence_max_s and not self._turn:
            logger.info("peer stopped responding: peer=%s", self.host)
            self.end()
        elif now > self._frame_deadline:
            logger.warning("a request did not arrive in time: peer=%s", self.host)
            self.end()
        elif self._is_outdated:
            self.end()
        elif self._caller and self._channel and (why := self._channel.outdated_error(time.time())):
            # Let open requests finish until the next check. The caller can reconnect and
            # authenticate again.
            self._is_outdated = True
            self.say_goodbye(why)

    def say_goodbye(self, reason: str) -> None:
        if self._stream.peer is None:
            return  # the caller is still in its handshake, and is refused after its Hello
        self._stream.goodbye(reason)
        self._flush()

    def end(self) -> None:
        if self._is_flush_due:
            self._flush()
        if self._entered:
            self._transport.abort()
            self.connection_lost(None)

    @override
    def connection_lost(self, error: Exception | None) -> None:
        """Cancel the handlers, and call the caller's `on_end` callbacks."""
        self._stream.close()
        if not self._is_given_away:
            self._accepted.release()
        if not self._entered:
            return
        self._entered = False
        self._handshake.cancel()
        self._server.remove_session(self, self.host)
        self._unfinished.release()
        self._unsent.release()
        self._unparsed = b""
        if self._turn:
            self._turn.withdraw()
            self._turn = None
        if self._identifying is not None:
            self._identifying.cancel()
        for number in list(self._admitted):
            self._leave_lane(number)
        for task in list(self.answering.values()):
            task.cancel()
        if self._caller is not None:
            for call in self._caller.on_end:
                call()

    def _end_handshake(self) -> None:
        if self._stream.phase is StreamPhase.OPENING:
            self.end()

    def _handle_frame(self, frame: stream.AnyFrame) -> None:
        if isinstance(frame, stream.RpcRequest):
            self._handle_request(frame)
        elif isinstance(frame, stream.RpcNotice):
            self._handle_notice(frame)
        elif isinstance(frame, stream.Cancel):
            if frame.id in self.answering:
                self.answering.pop(frame.id).cancel()
            self._leave_lane(frame.id)
        elif isinstance(frame, Hello):
            self._handle_hello(frame)
        elif isinstance(frame, stream.Goodbye) and not (self.answering or self._waiting):
            self.end()

    def _handle_hello(self, hello: Hello) -> None:
        if error := format_error(hello.format):
            self._server.log_refusal(self.host, f"caller refused: its agent {error}")
            self._refuse(f"the calling agent {error}")
            return
        reason = self._server.end_reason or self._server.hello_error(hello)
        caller = (
            self._channel.caller(hello, self.host)
            if self._channel
            else RemoteClient(hello, self.host)
        )
        if hello.nonce and not caller.may_be_server:
            reason = reason or NOT_A_SERVER
        if reason:
            # A stopping server refuses every peer, again and again. That deserves no warning.
            level = logging.DEBUG if self._server.end_reason else logging.WARNING
            if self._server.refusal_log_limiter.allows((self.host, reason)):
                logger.log(level, "peer refused: peer=%s reason=%s", self.host, reason)
            self._refuse(reason)
        elif hello.nonce and self._server.identify is not None:
            self._identifying = self._server.spawn(self._identify(caller, self._server.identify))
        elif self._server.make_room(caller):
            self._welcome(caller)
        else:
            self._refuse("too many connections from this address (limits.rpc_max_conns_per_client)")

    async def _identify(self, caller: RemoteClient, identify: Identify) -> None:
        try:
            reason = await identify(caller.hello, self.host)
        except Exception:
            # Catch everything: a bug here must not take down the listener.
            logger.exception("peer authentication failed: peer=%s", self.host)
            reason = "internal error: the log has details"
        if self._stream.phase is not StreamPhase.OPENING:
            return  # this server is ending
        if reason:
            self._refuse(reason)
        else:
            caller.is_identified = True
            self._welcome(caller)
            self._flush()

    def check_hellos_again(self) -> None:
        if self._caller is not None and (reason := self._server.hello_error(self._caller.hello)):
            self._refuse(reason)

    def _refuse(self, reason: str) -> None:
        self.say_goodbye(reason)
        self._transport.close()  # data that was written is still sent

    def _welcome(self, caller: RemoteClient) -> None:
        self._caller = caller
        # Allow servers the largest frames: the leader's size limit may be higher than ours.
        self._stream.welcome(LARGEST.call_bytes if caller.is_identified else 0)
        if caller.is_identified:
            self._unfinished.release()
            self._accepted.exempt()
        else:
            self._accepted.establish()
        self._server.welcome(self, caller)
        self.agent = caller.hello.node, self.host
        self._server.connected.publish(self.agent)

    def _handle_request(self, request: stream.RpcRequest) -> None:
        assert self._caller is not None, "requests come after Hello"
        self._server.count_request(1)
        if self._caller.is_identified:
            self._start(request, Urgency.VITAL, "")
            return
        urgency, kind = self._server.classify(request.method, request.body)
        lane = self._lanes[urgency]
        flow = (self._path, kind)
        if lane.refuses(flow):
            self._shed(request.id)
            return
        self._admitted[request.id] = lane, flow
        start = partial(self._start, request, urgency, kind)
        shed = partial(self._shed, request.id)
        if ticket := lane.enter(flow, start, shed):
            memory = Claim(self._server.waiting, self._path, shed)
            self._waiting[request.id] = ticket, memory
            memory.resize(len(request.body) + _TICKET_BYTES)

    def _start(self, request: stream.RpcRequest, urgency: Urgency, kind: str) -> None:
        self._end_wait(request.id)
        self.answering[request.id] = self._server.spawn(self._answer(request, urgency, kind))

    def start_waiting(self) -> None:
        """Start all queued requests now, because a stopping server waits only for running tasks."""
        for ticket, _ in list(self._waiting.values()):
            ticket.start()

    def _shed(self, number: int) -> None:
        self._leave_lane(number, was_refused=True)
        self._server.count("rpc.request_error")
        self._stream.fail(number, _WAITED_TOO_LONG)
        self._flush_soon()

    def _leave_lane(self, number: int, *, was_refused: bool = False) -> None:
        if number in self._admitted:
            self._end_wait(number)
            lane, flow = self._admitted.pop(number)
            lane.leave(flow, was_refused=was_refused)

    def _end_wait(self, number: int) -> None:
        if number in self._waiting:
            ticket, memory = self._waiting.pop(number)
            ticket.withdraw()
            memory.release()

    def _handle_notice(self, notice: stream.RpcNotice) -> None:
        assert self._caller is not None, "notices come after Hello"
        handler = self._server.notices.get(notice.method)
        if handler is None or self._caller.is_applicant:
            logger.debug("unknown notice: peer=%s method=%s", self.host, notice.method)
            return
        try:
            handler(self._caller, notice.body)
        except Exception:
            # Catch everything: one bad notice must not take down the listener.
            logger.exception("notice failed: peer=%s method=%s", self.host, notice.method)

    async def _answer(self, request: stream.RpcRequest, urgency: Urgency, kind: str) -> None:
        assert self._caller is not None, "requests come after Hello"
        current_caller.set(() if self._caller.is_identified else self._path)
        body = b""
        try:
            self._server.validate_method(self._caller, request.method)
            handler = self._server.handlers.get(request.method)
            if handler is None:
                raise self._server.unknown_method(request.method)
            work = partial(handler, self._caller, request.body)
            body = await self.calls.run(len(request.body), work, urgency, kind)
        except RegistryError as error:
            self._leave_lane(request.id, was_refused=isinstance(error, WaitedTooLong))
            self._server.count("rpc.request_error")
            self._stream.fail(request.id, fault_of(error_for_caller(error)))
        except Exception as error:
            # Catch everything: a bug must fail only this request.
            name = type(error).__name__
            if self._server.bug_log_limiter.allows((request.method, name)):
                logger.exception("request failed: peer=%s method=%s", self.host, request.method)
            self._server.count("rpc.request_error")
            node = self._server.hello.node
            bug = RegistryError(f"internal error: {name}; the log of {node} has details")
            self._stream.fail(request.id, fault_of(bug))
        else:
            self._stream.respond(request.id, body)
        finally:
            self._leave_lane(request.id)
            self.answering.pop(request.id, None)  # missing if it was cancelled
        # Write now if the answer is large, or if no other answer could be batched with it.
        if len(body) > GATHERED_BYTES_MAX or not self.answering:
            self._flush()
        else:
            self._flush_soon()

    def _flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = False
        if not self._entered:
            return
        data = self._stream.data_to_send()
        if data := self._channel.send(data) if self._channel else data:
            self._transport.write(data)
            if self._is_writing_paused:
                self._hold(self._unsent, self._transport.get_write_buffer_size())
