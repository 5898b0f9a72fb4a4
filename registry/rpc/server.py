"""The accepting side: a listener, and a task for every received request.

A handler gets the caller and the request's body, and returns the body of the answer. If it raises
an error of `registry.errors`, the caller gets that error. It is cancelled when the caller cancels
the request or disconnects. If a peer does not read its answers, the server stops reading its
requests, so that neither side buffers without limit.

Without `RpcSecurity`, any host may connect. So all unidentified callers together have one limit for
the memory that their requests take. A caller that was proved to be a server of the cluster
(`Identify`) does not count.
"""

from __future__ import annotations

import asyncio
import logging
import math
import socket
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, cast

from registry.errors import (
    ConfigError,
    LocalProtocolError,
    NotFound,
    Overloaded,
    RegistryError,
    Rejected,
    RemoteProtocolError,
)
from registry.rpc import stream
from registry.rpc.caller import NOT_A_SERVER
from registry.rpc.caller import Caller as Caller
from registry.rpc.connection import GATHERED_BYTES_MAX, SEND_BUFFER_BYTES
from registry.rpc.faults import fault_of
from registry.rpc.security import RpcSecurity
from registry.rpc.stream import ConnectionLimits, Hello, Side, Stream, StreamPhase

if TYPE_CHECKING:
    from registry.rpc.encryption.channel import AcceptingChannel

logger = logging.getLogger("registry.rpc")

_BACKLOG = 1024

#: How long a stopping server waits for open requests. Most take milliseconds. Those that wait for a
#: change take minutes, and their callers send them again to another server.
DRAIN_S = 0.5

#: How many hosts to remember that were logged as refused.
LOGGED_HOSTS_MAX = 1000

RpcHandler = Callable[[Caller, bytes], Awaitable[bytes]]
NoticeHandler = Callable[[Caller, bytes], None]
#: Returns why a peer is refused, or "" if it is accepted.
Admit = Callable[[Hello], str]
#: Checks that the caller at an IP address is the server that its Hello names. Returns "", or why it
#: is refused. Only used for callers that sent a nonce; they get our Hello after the check.
Identify = Callable[[Hello, str], Awaitable[str]]


@dataclass(frozen=True, slots=True, kw_only=True)
class RpcServerSettings:
    """Times in seconds."""

    handshake_timeout_s: float = 5.0
    #: A caller that was silent for this long is gone, as callers ping every few seconds.
    silence_max_s: float = 30.0
    connections_per_address_max: int = 100  # 0 or less: no limit
    #: A request that takes longer to arrive ends its connection. Otherwise a caller could occupy
    #: the memory for as long as it sends a byte now and then.
    frame_timeout_s: float = 30.0
    #: Limit for the requests of all unidentified callers together. It applies to requests that have
    #: partly arrived, and separately to requests that are being answered.
    strangers_bytes_max: int = 64 << 20
    limits: ConnectionLimits = field(default_factory=ConnectionLimits)
    security: RpcSecurity | None = None


class RpcServer:
    """The listener of one agent. Call `bind` first, then `run`."""

    def __init__(
        self,
        hello: Hello,
        *,
        admit: Admit = lambda hello: "",
        identify: Identify | None = None,
        settings: RpcServerSettings | None = None,
    ) -> None:
        self.hello = hello
        self.settings = settings or RpcServerSettings()
        self.security = self.settings.security or RpcSecurity()
        self.handlers: dict[str, RpcHandler] = {}
        #: The only methods that applicants for a certificate may call.
        self.applicant_methods: set[str] = set()
        self.notices: dict[str, NoticeHandler] = {}
        #: Called with the name of each metric that increases by one.
        self.count: Callable[[str], None] = lambda name: None
        #: None if callers need not be identified.
        self.identify = identify
        #: Size of the unidentified callers' requests that are being answered.
        self.answering_bytes = 0
        self._unfinished_bytes = 0
        self.admit = admit
        self._socket: socket.socket | None = None
        self._tasks: asyncio.TaskGroup | None = None
        self._sessions: set[_Session] = set()
        self._per_address: Counter[str] = Counter()
        #: Hosts that were already logged as refused, each with the reason.
        self._logged_hosts: set[tuple[str, str]] = set()
        self.end_reason = ""
        self._has_ended = False

    def serve(
        self,
        handlers: Mapping[str, RpcHandler],
        notices: Mapping[str, NoticeHandler] | None = None,
    ) -> None:
        """Add handlers. A method can have only one."""
        for method in [*handlers, *(notices or {})]:
            if method in self.handlers or method in self.notices:
                raise LocalProtocolError(f"{method} has a handler already")
        self.handlers.update(handlers)
        self.notices.update(notices or {})

    def validate_method(self, caller: Caller, method: str) -> None:
        """Raise `Rejected` if an applicant for a certificate calls any other method."""
        if caller.is_applicant and method not in self.applicant_methods:
            raise Rejected("a caller without a certificate can only ask for one")

    def bind(self, host: str, port: int) -> int:
        """Bind the port (0: any) and return it. Raises `ConfigError` if it is not available."""
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            self._socket = socket.create_server((host, port), family=family, backlog=_BACKLOG)
        except (OSError, OverflowError) as problem:
            reason = problem.strerror if isinstance(problem, OSError) else str(problem)
            raise ConfigError(
                f"listen tcp {host}:{port}: bind: {(reason or '').lower()}"
            ) from problem
        taken: int = self._socket.getsockname()[1]
        return taken

    async def run(self) -> None:
        """Serve until cancelled, then end all connections and cancel all handlers."""
        if self._socket is None:
            raise LocalProtocolError("bind first")
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.TaskGroup() as tasks:
                self._tasks = tasks
                await self.security.wait_for_keys()
                listener = await loop.create_server(lambda: _Session(self), sock=self._socket)
                try:
                    while True:
                        await asyncio.sleep(self.settings.silence_max_s / 2)
                        for session in list(self._sessions):
                            session.check()
                finally:
                    self._has_ended = True
                    listener.close()
                    self.close_all()
        finally:
            self._tasks = None
            self._socket.close()

    def announce_end(self, reason: str) -> None:
        """Refuse new requests and connections with `reason`, but answer the open requests."""
        self.end_reason = reason
        for session in list(self._sessions):
            session.say_goodbye(reason)

    def admit_again(self) -> None:
        """End the connections of callers that `admit` refuses by now."""
        for session in list(self._sessions):
            session.admit_again()

    async def drain(self, limit_s: float = DRAIN_S) -> None:
        """Wait until all open requests are answered, but not longer than `limit_s`."""
        answering = [task for session in self._sessions for task in session.answering.values()]
        if answering:
            await asyncio.wait(answering, timeout=limit_s)

    def close_all(self) -> None:
        """End every connection at once."""
        for session in list(self._sessions):
            session.end()

    @property
    def connections(self) -> int:
        return len(self._sessions)

    # Called by sessions

    def add_session(self, session: _Session, address: str) -> bool:
        """Add a connection. Returns False if its address already has too many."""
        if self._has_ended:  # accepted before the end, but reported only now
            return False
        if 0 < self.settings.connections_per_address_max <= self._per_address[address]:
            logger.warning("too many connections from one address: peer=%s", address)
            return False
        self._per_address[address] += 1
        self._sessions.add(session)
        self.count("rpc.accept_conn")
        return True

    def log_refusal(self, host: str, reason: str) -> None:
        """Log a refused caller once per host and reason: agents call several times a second."""
        if (host, reason) in self._logged_hosts:
            return
        if len(self._logged_hosts) >= LOGGED_HOSTS_MAX:
            self._logged_hosts.clear()
        self._logged_hosts.add((host, reason))
        logger.warning("%s: peer=%s", reason, host)

    def count_answered(self, size: int) -> None:
        """Subtract an unidentified caller's request of `size` bytes that was answered."""
        self.answering_bytes -= size

    def count_unfinished(self, more: int) -> None:
        """Add `more` bytes of an unfinished request (or subtract them), and enforce the limit."""
        self._unfinished_bytes += more
        while self._unfinished_bytes > self.settings.strangers_bytes_max:
            self._end_largest_request()

    def _end_largest_request(self) -> None:
        """End the largest unfinished request of the host that has the most unfinished bytes.

        So a host that fills the memory does not displace the ordinary request of another agent.
        """
        by_host: Counter[str] = Counter()
        for session in self._sessions:
            by_host[session.host] += session.unfinished_bytes
        largest = max(self._sessions, key=lambda s: (by_host[s.host], s.unfinished_bytes))
        logger.warning(
            "too many unfinished requests, closing one: peer=%s bytes=%d",
            largest.host,
            largest.unfinished_bytes,
        )
        largest.end()

    def remove_session(self, session: _Session, address: str) -> None:
        self._sessions.remove(session)
        self._per_address[address] -= 1
        if not self._per_address[address]:
            del self._per_address[address]

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        assert self._tasks is not None, "sessions end before the tasks do"
        return self._tasks.create_task(work)


class _Session(asyncio.Protocol):
    """One accepted connection."""

    def __init__(self, server: RpcServer) -> None:
        self._server = server
        self._loop = asyncio.get_running_loop()
        self._stream = Stream(Side.ACCEPTOR, server.hello, server.settings.limits)
        self._caller: Caller | None = None
        self._channel: AcceptingChannel | None = None
        if server.security.rules.protects_accepting:
            from registry.rpc.encryption import channel  # late: it is optional

            self._channel = channel.AcceptingChannel(server.security)
        self._is_outdated = self._is_flush_due = False
        self._entered = False
        self.host = ""
        #: The tasks of the requests that are not answered yet.
        self.answering: dict[int, asyncio.Task[None]] = {}
        self._identifying: asyncio.Task[None] | None = None
        self._heard_at = self._loop.time()
        #: Size of a request that has partly arrived; stays 0 for identified callers.
        self.unfinished_bytes = 0
        self._frame_deadline = math.inf

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        peername = transport.get_extra_info("peername") or ("", 0)
        self.host = str(peername[0])
        self._entered = self._server.add_session(self, self.host)
        if not self._entered:
            self._transport.abort()
            return
        self._transport.set_write_buffer_limits(high=SEND_BUFFER_BYTES)
        self._handshake = self._loop.call_later(
            self._server.settings.handshake_timeout_s, self._end_handshake
        )

    def data_received(self, data: bytes) -> None:
        self._heard_at = self._loop.time()
        try:
            data = self._channel.receive(data) if self._channel else data
        except RemoteProtocolError as problem:
            self._server.log_refusal(self.host, f"caller is not authenticated: {problem}")
            self._flush()  # the alert of TLS tells the caller what is wrong
            self.end()
        else:
            self._handle_plain_text(data)

    def _handle_plain_text(self, data: bytes) -> None:
        try:
            frames = self._stream.receive(data)
        except stream.AnotherProtocol:
            self._server.log_refusal(
                self.host,
                "caller speaks another protocol; a Consul agent can be in the gossip pool, but is"
                " not served",
            )
            self.end()
        except RemoteProtocolError as problem:
            logger.warning("peer broke the protocol: peer=%s error=%s", self.host, problem)
            self.end()
        else:
            for frame in frames:
                if self._entered:  # a Goodbye may have ended the connection
                    self._handle_frame(frame)
            self._count_unfinished(is_new=bool(frames))
            self._flush()

    def _count_unfinished(self, *, is_new: bool) -> None:
        """Update the size of the partly arrived request. `is_new`: another one just ended."""
        size = self._stream.unfinished_bytes
        if not size:
            self._frame_deadline = math.inf
        elif is_new or self._frame_deadline == math.inf:
            self._frame_deadline = self._heard_at + self._server.settings.frame_timeout_s
        if self._caller is None or not self._caller.is_identified:
            more, self.unfinished_bytes = size - self.unfinished_bytes, size
            self._server.count_unfinished(more)

    def pause_writing(self) -> None:
        self._transport.pause_reading()

    def resume_writing(self) -> None:
        self._transport.resume_reading()

    def check(self) -> None:
        """End the connection if the peer is silent, or takes too long to send one request."""
        settings, now = self._server.settings, self._loop.time()
        if now - self._heard_at > settings.silence_max_s:
            logger.info("peer fell silent: peer=%s", self.host)
            self.end()
        elif now > self._frame_deadline:
            logger.warning("a request did not arrive in time: peer=%s", self.host)
            self.end()
        elif self._is_outdated:
            self.end()
        elif self._caller and self._channel and (why := self._channel.outdated_error(time.time())):
            # Open requests may finish until the next check. A valid caller connects again.
            self._is_outdated = True
            self.say_goodbye(why)

    def say_goodbye(self, reason: str) -> None:
        self._stream.goodbye(reason)
        self._flush()

    def end(self) -> None:
        if self._is_flush_due:
            self._flush()
        if self._entered:
            self._transport.abort()
            self.connection_lost(None)

    def connection_lost(self, problem: Exception | None) -> None:
        """Cancel the handlers, and call the caller's `on_end` callbacks."""
        self._stream.close()
        if not self._entered:
            return
        self._entered = False
        self._handshake.cancel()
        self._server.remove_session(self, self.host)
        self._server.count_unfinished(-self.unfinished_bytes)
        self.unfinished_bytes = 0
        if self._identifying is not None:
            self._identifying.cancel()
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
        elif isinstance(frame, Hello):
            self._handle_hello(frame)
        elif isinstance(frame, stream.Goodbye) and not self.answering:
            self.end()

    def _handle_hello(self, hello: Hello) -> None:
        reason = self._server.end_reason or self._server.admit(hello)
        caller = (
            self._channel.caller(hello, self.host) if self._channel else Caller(hello, self.host)
        )
        if hello.nonce and not caller.may_be_server:
            reason = reason or NOT_A_SERVER
        if reason:
            # A stopping server refuses every peer, again and again. That deserves no warning.
            level = logging.DEBUG if self._server.end_reason else logging.WARNING
            logger.log(level, "peer refused: peer=%s reason=%s", self.host, reason)
            self._refuse(reason)
        elif hello.nonce and self._server.identify is not None:
            self._identifying = self._server.spawn(self._identify(caller, self._server.identify))
        else:
            self._welcome(caller)

    async def _identify(self, caller: Caller, identify: Identify) -> None:
        try:
            reason = await identify(caller.hello, self.host)
        except Exception:
            # The edge of a connection: a bug here must not end the listener for all others.
            logger.exception("identification failed: peer=%s", self.host)
            reason = "internal error: the log has more"
        if self._stream.phase is not StreamPhase.OPENING:
            return  # this server is ending
        if reason:
            self._refuse(reason)
        else:
            caller.is_identified = True
            self._welcome(caller)
            self._flush()

    def admit_again(self) -> None:
        if self._caller is not None and (reason := self._server.admit(self._caller.hello)):
            self._refuse(reason)

    def _refuse(self, reason: str) -> None:
        self.say_goodbye(reason)
        self._transport.close()  # data that was written is still sent

    def _welcome(self, caller: Caller) -> None:
        self._caller = caller
        self._stream.welcome()

    def _handle_request(self, request: stream.RpcRequest) -> None:
        assert self._caller is not None, "requests come after Hello"
        size = 0 if self._caller.is_identified else len(request.body)
        if self._server.answering_bytes + size > self._server.settings.strangers_bytes_max:
            busy = Overloaded("this server has too many large requests to answer; retry later")
            self._stream.fail(request.id, fault_of(busy))
            return
        self._server.answering_bytes += size
        task = self._server.spawn(self._answer(request))
        if size:
            task.add_done_callback(lambda _: self._server.count_answered(size))
        self.answering[request.id] = task

    def _handle_notice(self, notice: stream.RpcNotice) -> None:
        assert self._caller is not None, "notices come after Hello"
        handler = self._server.notices.get(notice.method)
        if handler is None or self._caller.is_applicant:
            logger.debug("unknown notice: peer=%s method=%s", self.host, notice.method)
            return
        try:
            handler(self._caller, notice.body)
        except Exception:
            # The edge of a connection: a bad notice must not end the listener for all others.
            logger.exception("notice failed: peer=%s method=%s", self.host, notice.method)

    async def _answer(self, request: stream.RpcRequest) -> None:
        assert self._caller is not None, "requests come after Hello"
        self._server.count("rpc.request")
        body = b""
        try:
            self._server.validate_method(self._caller, request.method)
            handler = self._server.handlers.get(request.method)
            if handler is None:
                raise NotFound(f"unknown RPC method {request.method!r}")
            body = await handler(self._caller, request.body)
        except RegistryError as problem:
            self._server.count("rpc.request_error")
            self._stream.fail(request.id, fault_of(problem))
        except Exception as problem:
            # The edge of a request: a bug is logged, and ends only this request.
            logger.exception("request failed: peer=%s method=%s", self.host, request.method)
            self._server.count("rpc.request_error")
            node, kind = self._server.hello.node, type(problem).__name__
            bug = RegistryError(f"internal error: {kind}; the log of {node} has more")
            self._stream.fail(request.id, fault_of(bug))
        else:
            self._stream.respond(request.id, body)
        finally:
            self.answering.pop(request.id, None)  # missing if it was cancelled
        if len(body) > GATHERED_BYTES_MAX:
            self._flush()
        elif not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = False
        if not self._entered:
            return
        data = self._stream.data_to_send()
        if data := self._channel.send(data) if self._channel else data:
            self._transport.write(data)
