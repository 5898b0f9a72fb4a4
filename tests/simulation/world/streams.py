"""TCP connections: bytes arrive in order, and a lost segment is sent again after a growing wait."""

import asyncio
import enum
import errno
import socket
from collections import deque
from typing import TYPE_CHECKING, Any

from simulation.world.network import Address

if TYPE_CHECKING:
    from simulation.world.process import Process

_RESEND_S = 0.2
_RESEND_S_MAX = 6.4

#: Unread bytes that the two kernels hold before the sender's own buffer grows.
_WINDOW_BYTES = 256 << 10


class _Flag(enum.Enum):
    END = enum.auto()
    RESET = enum.auto()


class Stream(asyncio.Transport):
    """One end of a connection. It also stands for an accepted socket until `attach`."""

    peer: Stream

    def __init__(self, process: Process, local: Address, remote: Address) -> None:
        super().__init__({"sockname": local, "peername": remote, "socket": self})
        self._process = process
        self._scheduler = process.scheduler
        self._link = local, remote
        self._protocol: Any = None
        self._unsent: deque[bytes | _Flag] = deque()
        self._received: deque[bytes | _Flag] = deque()
        self._arrives_s = 0.0  # of the last segment that was sent
        self._unread_bytes = 0
        self._high_bytes = 64 << 10
        self._is_closed = self._is_reading = self._is_full = self._has_sent_end = False
        process.descriptors[self] = None

    def attach(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol
        self.resume_reading()
        protocol.connection_made(self)

    def setblocking(self, flag: bool) -> None:
        """No call ever blocks."""

    def setsockopt(self, level: int, option: int, value: object) -> None:
        """`SO_LINGER` is only used with the time 0, just before `abort`."""
        if (level, option) == (socket.SOL_SOCKET, socket.SO_LINGER):
            self._unsent.clear()

    def recv(self, size: int, flags: int) -> bytes:
        """Input becomes visible only after `attach`."""
        raise BlockingIOError

    def shutdown(self, how: int) -> None:
        self._arrive(_Flag.RESET)

    def getsockname(self) -> Address:
        return self._link[0]

    def getpeername(self) -> Address:
        return self._link[1]

    # -- sending -----------------------------------------------------------------------------

    def write(self, data: Any) -> None:
        if data and not self._is_closed:
            self._scheduler.record(data := bytes(data))
            self._unread_bytes += len(data)
            self._send(data)
            if self._unread_bytes > _WINDOW_BYTES + self._high_bytes and not self._is_full:
                self._is_full = True
                self._protocol.pause_writing()

    def write_eof(self) -> None:
        if not self._has_sent_end:
            self._has_sent_end = True
            self._send(_Flag.END)

    def can_write_eof(self) -> bool:
        return True

    def get_write_buffer_size(self) -> int:
        return max(0, self._unread_bytes - _WINDOW_BYTES)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high_bytes = self._high_bytes if high is None else high

    def _send(self, segment: bytes | _Flag) -> None:
        self._unsent.append(segment)
        if len(self._unsent) == 1:
            self._transmit(_RESEND_S)

    def _transmit(self, wait_s: float) -> None:
        scheduler = self._scheduler
        host = self._process.host
        if not host.has_power:
            self._unsent.clear()
        elif times := host.network.arrivals(*self._link):
            self._arrives_s = max(self._arrives_s, times[0])
            while self._unsent:
                scheduler.at(self._arrives_s, self.peer._arrive, self._unsent.popleft())
        else:
            scheduler.at(scheduler.now_s + wait_s, self._transmit, min(2 * wait_s, _RESEND_S_MAX))

    def _resume_writing(self) -> None:
        if self._is_full and not self._is_closed and not self.get_write_buffer_size():
            self._is_full = False
            self._protocol.resume_writing()

    # -- receiving ---------------------------------------------------------------------------

    def _arrive(self, segment: bytes | _Flag) -> None:
        if not self._is_closed:
            self._received.append(segment)
            if len(self._received) == 1:
                self._process.call_soon(self._read)
        elif isinstance(segment, bytes):
            self._send(_Flag.RESET)

    def _read(self) -> None:
        received = self._received
        peer = self.peer
        if self._is_closed or not (self._is_reading and received):
            return
        segment = received.popleft()
        while received and isinstance(segment, bytes) and isinstance(received[0], bytes):
            segment += received[0]
            received.popleft()
        if received:
            self._process.call_soon(self._read)
        if isinstance(segment, bytes):
            peer._unread_bytes -= len(segment)
            if peer._is_full:
                peer._process.call_soon(peer._resume_writing)
            self._protocol.data_received(segment)
        elif segment is _Flag.RESET:
            self._end(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))
        elif not self._protocol.eof_received():
            self.close()

    def is_half_open(self) -> bool:
        """Whether the peer's process has ended, and this side has not learned it."""
        return not self.peer._process.is_alive and not self.is_closing()

    def has_input_ended(self) -> bool:
        return any(isinstance(each, _Flag) for each in self._received)

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self._process.call_soon(self._read)

    # -- ending ------------------------------------------------------------------------------

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        if not self._is_closed:
            if not self._process.host.has_power:
                self._unsent.clear()
            self.write_eof()
            self._end(None)

    def abort(self) -> None:
        """Like `close`: the kernel still sends the bytes that it has, perhaps much later."""
        self.close()

    def _force_close(self, error: Exception | None) -> None:
        """The TLS layer of asyncio calls this."""
        self.close()

    def reset(self) -> None:
        """Break the connection at both ends, as a firewall does. Bytes on their way are lost."""
        self._arrive(_Flag.RESET)
        self.peer._arrive(_Flag.RESET)

    def _end(self, error: Exception | None) -> None:
        self._is_closed = True
        del self._process.descriptors[self]
        if self._protocol is not None:
            self._process.call_soon(self._protocol.connection_lost, error)
