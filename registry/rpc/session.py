"""One accepted connection: its handshake, its time slices for parsing, and its requests."""

import asyncio
import logging
import math
import time
from functools import partial
from typing import TYPE_CHECKING, cast, override

from registry.errors import (
    RegistryError,
    RemoteProtocolError,
    WaitedTooLong,
)
from registry.rpc import stream
from registry.rpc.acceptor import NOT_SERVED, Acceptor, Identify
from registry.rpc.caller import NOT_A_SERVER, RemoteClient
from registry.rpc.connection import GATHERED_BYTES_MAX, SEND_BUFFER_BYTES
from registry.rpc.faults import fault_of
from registry.rpc.security import AuthorityPending
from registry.rpc.stream import Hello, Side, Stream, StreamPhase
from registry.runtime.fairness.budget import Claim
from registry.runtime.fairness.call_budget import CallBudget
from registry.runtime.fairness.fair_queue import Flow, Ticket
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.fairness.priority import Priority
from registry.runtime.listener import Accepted
from registry.runtime.pacing.admission import Lane, running_lanes
from registry.runtime.write_outcome import error_for_caller
from registry.values.sizes.limits import CALL
from registry.values.sizes.value_room import LARGEST
from registry.values.wire.first_bytes import is_own_first_byte
from registry.values.wire.format import format_error

if TYPE_CHECKING:
    from registry.rpc.encryption.channel import AcceptingChannel

logger = logging.getLogger("registry.rpc")

#: How often we ping a caller while its large frame arrives. The caller's own pings are queued
#: behind that frame, so without ours it would hear nothing and think that we are dead.
_ARRIVING_PING_S = 0.25

#: The group of connections that are known to come from servers.
_SERVERS = "servers"

#: The estimated memory overhead of a queued request.
_TICKET_BYTES = 1024

#: An unverified caller's input is parsed in pieces of this size, each with at most 600 frames. Its
#: time slice ends with the first piece after `_SLICE_S`.
_PIECE_BYTES = 4096
_SLICE_S = 0.0005

_WAITED_TOO_LONG = fault_of(WaitedTooLong())


class Session(asyncio.Protocol):
    """One accepted connection."""

    def __init__(self, server: Acceptor[Session], accepted: Accepted) -> None:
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
        #: Received bytes that wait for this connection's time slice, and its place in the queue.
        self._unparsed = b""
        self._ticket: Ticket | None = None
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
        if not self._ticket and (
            ticket := self._server.input_slices.call(self._accepted.caller, self._step)
        ):
            self._wait_for(ticket)

    def _step(self) -> None:
        """Parse input for one time slice, and queue again if some is left."""
        data, self._unparsed = self._unparsed, b""
        if self._ticket:
            self._ticket = None
            self._heard_at = self._loop.time()  # the wait was not the caller's silence
            self._hold(self._unfinished, self._stream.unfinished_bytes)
            if not self._is_writing_paused and not self._transport.is_closing():
                self._transport.resume_reading()
        elif len(data) <= _PIECE_BYTES:
            self._parse(data)
            return
        ends_s = time.perf_counter() + _SLICE_S
        for start in range(0, len(data), _PIECE_BYTES):
            if self._transport.is_closing():
                return
            if start and time.perf_counter() > ends_s:
                self._unparsed = data[start:]
                self._wait_for(self._server.input_slices.defer(self._accepted.caller, self._step))
                return
            self._parse(data[start : start + _PIECE_BYTES])

    def _wait_for(self, ticket: Ticket) -> None:
        self._ticket = ticket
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
            self._server.log_refusal(self.host, NOT_SERVED)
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
        if not self._ticket:
            self._transport.resume_reading()

    def use_reserve(self, calls: CallBudget) -> None:
        self.calls = calls
        self._accepted.establish(_SERVERS)

    def check(self) -> None:
        """End the connection if the peer is silent, or takes too long to send one request."""
        settings = self._server.settings
        now = self._loop.time()
        if now - self._heard_at > settings.silence_max_s and not self._ticket:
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
        if self._ticket:
            self._ticket.withdraw()
            self._ticket = None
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
            self._start(request, Priority.HIGH, "")
            return
        priority, kind = self._server.classify(request.method, request.body)
        lane = self._lanes[priority]
        flow = (self._path, kind)
        if lane.refuses(flow):
            self._shed(request.id)
            return
        self._admitted[request.id] = lane, flow
        start = partial(self._start, request, priority, kind)
        shed = partial(self._shed, request.id)
        if ticket := lane.enter(flow, start, shed):
            memory = Claim(self._server.waiting, self._path, shed)
            self._waiting[request.id] = ticket, memory
            memory.resize(len(request.body) + _TICKET_BYTES)

    def _start(self, request: stream.RpcRequest, priority: Priority, kind: str) -> None:
        self._end_wait(request.id)
        self.answering[request.id] = self._server.spawn(self._answer(request, priority, kind))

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

    async def _answer(self, request: stream.RpcRequest, priority: Priority, kind: str) -> None:
        assert self._caller is not None, "requests come after Hello"
        current_caller.set(() if self._caller.is_identified else self._path)
        body = b""
        try:
            self._server.validate_method(self._caller, request.method)
            handler = self._server.handlers.get(request.method)
            if handler is None:
                raise self._server.unknown_method(request.method)
            work = partial(handler, self._caller, request.body)
            body = await self.calls.run(len(request.body), work, priority, kind)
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
