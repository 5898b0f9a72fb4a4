"""The DNS listeners: UDP and TCP on every configured address."""

import asyncio
import logging
import socket
import struct
import sys
import time
from collections import deque
from functools import partial
from typing import Any

import msgspec

from registry.agent.facade import AgentFacade
from registry.agent.process.listen_sockets import ListenAddress, bound_socket, configured_listeners
from registry.features.dns.answerer import Answerer
from registry.features.dns.messages import QUESTION_BYTES_MAX, DnsRequest
from registry.membership.addresses import format_address
from registry.runtime.fairness.flow_keys import caller_at, current_caller
from registry.runtime.listener import Accepted, Listener, StreamProtocol
from registry.runtime.open_files import BACKLOG
from registry.runtime.pacing.admission import SLICE_S

logger = logging.getLogger("registry.agent.dns")

#: Most UDP questions that wait for a lookup; more are dropped, and their clients retry. Without a
#: known leader each question may take seconds.
QUESTIONS_MAX = 2048

#: Most questions read or started per loop iteration, so that a flood does not block other work.
ITERATION_MAX = 32

#: The most TCP connections. At the limit, a new connection displaces an existing connection.
#: Clients use TCP only for answers too long for UDP, so few are open at a time.
CONNECTIONS_MAX = 512

#: Time limit for an idle connection and for transferring one message (RFC 7766, 6.2.3).
IDLE_S = 10.0


class DnsServer:
    """Serves the DNS interface of one agent.

    `start` opens all listeners or none. It raises `ConfigError` with one line that names the
    address and the remedy. `run` answers questions until it is cancelled. `stop` closes the
    listeners. Tests pass `listeners` to replace the configured ones.
    """

    def __init__(self, agent: AgentFacade, *, listeners: list[ListenAddress] | None = None) -> None:
        configured = configured_listeners(agent.config, ["dns"])
        self.listeners = configured if listeners is None else listeners
        self._answerer = Answerer(agent)
        self._waiting: deque[tuple[DnsRequest, _Sender]] = deque()
        self._arrived = asyncio.Event()
        self._in_progress = 0
        self._tcp: list[Listener] = []
        self._datagrams: list[socket.socket] = []
        self._accepting: list[socket.socket] = []
        #: The bound addresses, filled by `start`.
        self.addresses: list[tuple[str, int]] = []

    @property
    def port(self) -> int:
        """Port of the first listener, or 0 if there is none."""
        return next((port for _, port in self.addresses), 0)

    def configure(self, agent: AgentFacade) -> None:
        """Apply the settings that can change without a restart. Raise `ConfigError`."""
        self._answerer.configure(agent)

    async def start(self) -> None:
        try:
            for listener in self.listeners:
                self._listen(listener)
        except BaseException:
            await self.stop()
            raise

    def _listen(self, listener: ListenAddress) -> None:
        stream = open_socket(listener, socket.SOCK_STREAM)
        self._accepting.append(stream)
        host, port = stream.getsockname()[:2]
        datagrams = open_socket(ListenAddress(listener.address, port), socket.SOCK_DGRAM)
        self._datagrams.append(datagrams)
        asyncio.get_running_loop().add_reader(datagrams, self._read, datagrams)
        self.addresses.append((host, port))
        name = format_address((host, port))
        for network in ("tcp", "udp"):
            logger.info("Started DNS server: address=%s network=%s", name, network)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            make = partial(StreamProtocol, partial(self._accept, group))
            self._tcp = [
                Listener("DNS", each, make, connections_max=CONNECTIONS_MAX)
                for each in self._accepting
            ]
            try:
                await self._answer_datagrams(group)
            finally:
                self._close_tcp()

    async def _answer_datagrams(self, group: asyncio.TaskGroup) -> None:
        while True:
            await self._arrived.wait()
            self._arrived.clear()
            while self._waiting:
                for _ in range(min(len(self._waiting), ITERATION_MAX)):
                    self._in_progress += 1
                    group.create_task(self._look_up(*self._waiting.popleft()))
                await asyncio.sleep(0)

    async def drain(self) -> None:
        """Do nothing: each question is answered at once or retried by its client."""

    async def stop(self) -> None:
        """Close the listeners. The ports are free when this returns."""
        self._close_tcp()
        for stream in self._accepting:
            stream.close()
        for datagrams in self._datagrams:
            asyncio.get_running_loop().remove_reader(datagrams)
            datagrams.close()
        self._datagrams.clear()
        self._accepting.clear()
        self._waiting.clear()

    # UDP

    def _read(self, sock: socket.socket) -> None:
        """Read questions in order of arrival, for at most `SLICE_S`. The others wait in the socket.

        Turns by sender would not help, because a sender's address can be forged.
        """
        ends_s = time.perf_counter() + SLICE_S
        for _ in range(ITERATION_MAX):
            try:
                # Read one byte more than the limit, so that a longer question is rejected.
                packet, ancillary, _, client = sock.recvmsg(
                    QUESTION_BYTES_MAX + 1, _ANCILLARY_BYTES
                )
            except OSError:
                return  # no more packets, or an ICMP error from an earlier client
            sender = _Sender(client, sock, ancillary)
            answer = self._answerer.answer(packet, _client_address(client), over_tcp=False)
            if isinstance(answer, bytes):
                sender.reply(answer)
            elif answer is not None and len(self._waiting) + self._in_progress < QUESTIONS_MAX:
                self._waiting.append((answer, sender))
                self._arrived.set()
            if time.perf_counter() > ends_s:
                return

    async def _look_up(self, request: DnsRequest, sender: _Sender) -> None:
        try:
            current_caller.set(caller_at(request.client[0]))
            sender.reply(await self._answerer.look_up(request))
        finally:
            self._in_progress -= 1

    # TCP

    def _close_tcp(self) -> None:
        while self._tcp:
            self._tcp.pop().close()

    def _accept(
        self,
        group: asyncio.TaskGroup,
        accepted: Accepted,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        if not self._tcp:
            writer.transport.abort()
            return
        task = group.create_task(self._serve_connection(accepted, reader, writer))
        # Abort instead of closing, which would wait for the client to read any unsent answer.
        task.add_done_callback(lambda _: writer.transport.abort())

    async def _serve_connection(
        self, accepted: Accepted, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Answer the questions on a connection one by one, until it closes or times out."""
        client = _client_address(accepted.peer)
        current_caller.set(accepted.caller)
        try:
            while await self._answer_one(reader, writer, client):
                accepted.establish()
                await asyncio.sleep(0)  # let other tasks run: the buffer may hold many questions
        except asyncio.IncompleteReadError, OSError, TimeoutError:
            return
        except Exception:
            logger.exception("connection failed: client=%s", client[0])

    async def _answer_one(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, client: tuple[str, int]
    ) -> bool:
        """Answer one question. Return False if it gets no response. Raise `TimeoutError`."""
        async with asyncio.timeout(IDLE_S):
            size = int.from_bytes(await reader.readexactly(2))
            packet = await reader.readexactly(size)
        answer = await self._answerer.input_slices.run(
            current_caller.get(), lambda: self._answerer.answer(packet, client, over_tcp=True)
        )
        if isinstance(answer, DnsRequest):
            answer = await self._answerer.look_up(answer)
        if answer is None or writer.is_closing():
            return False
        writer.write(len(answer).to_bytes(2) + answer)
        if writer.transport.get_write_buffer_size():
            async with asyncio.timeout(IDLE_S):
                await writer.drain()
        return True


class _Sender(msgspec.Struct, frozen=True):
    """The sender of a datagram, with the data needed to reply to it."""

    address: tuple[Any, ...]
    listener: socket.socket
    ancillary: list[tuple[int, int, bytes]]  # from the kernel: the local address, for example

    def reply(self, answer: bytes) -> None:
        ancillary = list(map(_reply_ancillary, self.ancillary))
        try:
            self.listener.sendmsg([answer], ancillary, 0, self.address)
        except OSError as error:
            # The client is unreachable, or the kernel's buffer is full. Only this answer is lost.
            logger.debug("answer was not sent: error=%s", error)


#: Buffer size for ancillary data.
_ANCILLARY_BYTES = socket.CMSG_SPACE(32) if hasattr(socket, "CMSG_SPACE") else 0

#: The socket option that reports a packet's interface and local address. Python's `socket` module
#: does not always define it.
_IP_PKTINFO = 8
_PKTINFO = struct.Struct("=I4s4s")


def _report_local_address(sock: socket.socket) -> None:
    """Let the kernel report the local address that each packet was sent to.

    The answer must come from this address, otherwise the client ignores it. So a listener on all
    addresses passes it back as ancillary data (RFC 3542, 6.2; ip(7), IP_PKTINFO).
    """
    if sys.platform != "linux":
        return
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)


def _reply_ancillary(ancillary: tuple[int, int, bytes]) -> tuple[int, int, bytes]:
    """Turn the ancillary data of a question into that of its answer.

    The answer leaves from the same address. For IPv4 the kernel chooses the interface; for IPv6 the
    interface is kept, since the address may be link-local.
    """
    level, kind, data = ancillary
    if level == socket.IPPROTO_IP and kind == _IP_PKTINFO:
        _, local, _ = _PKTINFO.unpack(data)
        data = _PKTINFO.pack(0, local, bytes(4))
    return level, kind, data


def _client_address(client: tuple[Any, ...]) -> tuple[str, int]:
    """Return address and port. An IPv4-mapped IPv6 address becomes the IPv4 address."""
    host, port = client[:2]
    return (host.removeprefix("::ffff:") if "." in host else host), port


def open_socket(listener: ListenAddress, kind: socket.SocketKind) -> socket.socket:
    """Return a bound socket, which listens if it is for TCP. Raise `ConfigError`."""
    is_tcp = kind == socket.SOCK_STREAM
    with bound_socket(listener, kind, "ports.dns", " (TCP)" if is_tcp else " (UDP)") as sock:
        if is_tcp:
            sock.listen(BACKLOG)
        elif sock.getsockname()[0] in ("0.0.0.0", "::"):
            _report_local_address(sock)
        return sock
