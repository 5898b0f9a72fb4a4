"""Bound sockets, and the event loop's methods for the network. IPv4 only."""

import asyncio
import errno
import itertools
import socket
from asyncio.sslproto import SSLProtocol
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from simulation.world.host import Host
from simulation.world.network import Address
from simulation.world.streams import Stream

if TYPE_CHECKING:
    from simulation.world.process import Process

#: Linux waits this long before it repeats a lost SYN, and then twice as long each time.
_SYN_AGAIN_S = 1.0


class Socket:
    """A listening or a UDP socket. It is also its own `asyncio.Server` or datagram transport."""

    family = socket.AF_INET
    peer: Address  # of a connected UDP socket

    def __init__(self, process: Process, kind: int) -> None:
        self.process = process
        self.type = kind
        self._network = process.host.network
        self._address = process.host.ip, 0
        #: Datagrams or new connections, each with the address of its sender.
        self.waiting: deque[tuple[Any, Address]] = deque()
        self._reader: Callable[[], object] | None = None

    def __enter__(self) -> Socket:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def _ignore(self, *arguments: object) -> None:
        """Options have no effect."""

    setsockopt = setblocking = listen = _ignore

    def bind(self, address: Address) -> None:
        self._address = self._address[0], address[1] or self.process.next_port()
        if self._network.bound.setdefault((self.type, self._address), self) is not self:
            raise OSError(errno.EADDRINUSE, "Address already in use")
        self.process.descriptors[self] = None

    def getsockname(self) -> Address:
        return self._address

    def is_closing(self) -> bool:
        return self not in self.process.descriptors

    def close(self) -> None:
        if not self.is_closing():
            del self.process.descriptors[self], self._network.bound[self.type, self._address]
            while self.waiting:
                if isinstance(item := self.waiting.popleft()[0], Stream):
                    item.close()

    abort = close

    def set_reader(self, reader: Callable[[], object] | None) -> None:
        self._reader = reader
        self.process.call_soon(self._read)

    def arrive(self, item: bytes | Stream, sender: Address) -> None:
        self.waiting.append((item, sender))
        self.process.call_soon(self._read)

    def _read(self) -> None:
        if self.waiting and self._reader is not None:
            self._reader()
            if self.waiting:
                self.process.call_soon(self._read)

    def sendto(self, data: bytes, address: Address) -> None:
        self.process.scheduler.record(data)
        for time_s in self._network.arrivals(self._address, address):
            self.process.scheduler.at(time_s, self._deliver, bytes(data), address)

    def _deliver(self, data: bytes, address: Address) -> None:
        if (receiver := self._network.bound.get((self.type, address))) is not None:
            receiver.arrive(data, self._address)

    def sendmsg(self, parts: list[bytes], ancillary: object, flags: int, to: Address) -> None:
        self.sendto(b"".join(parts), to)

    def recvmsg(self, size: int, ancillary_size: int) -> tuple[bytes, list[Any], int, Address]:
        if not self.waiting:
            raise BlockingIOError
        data, sender = self.waiting.popleft()
        return data[:size], [], 0, sender

    def accept(self) -> tuple[Stream, Address]:
        if not self.waiting:
            raise BlockingIOError
        return self.waiting.popleft()

    async def take(self) -> tuple[Any, Address]:
        """Wait for the next datagram or connection."""
        arrived = asyncio.Event()
        self.set_reader(arrived.set)
        try:
            await arrived.wait()
        finally:
            self._reader = None
        return self.waiting.popleft()


class _TlsLayer(SSLProtocol):
    def data_received(self, data: bytes) -> None:
        for start in range(0, len(data), self.max_size):
            part = data[start : start + self.max_size]
            self.get_buffer(len(part))[: len(part)] = part
            self.buffer_updated(len(part))


class SocketCalls:
    """The part of `Process` that opens connections and reads sockets."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.descriptors: dict[Socket | Stream, None] = {}
        self.next_port = itertools.cycle(range(32768, 61000)).__next__

    async def create_server(
        self, factory: Callable[[], Any], *address: None, sock: Socket, ssl: None = None, **_: Any
    ) -> Socket:
        assert ssl is None, "only accepted sockets have TLS"
        sock.set_reader(lambda: sock.waiting.popleft()[0].attach(factory()))
        return sock

    async def create_datagram_endpoint(
        self, factory: Callable[[], Any], *, sock: Socket
    ) -> tuple[Socket, Any]:
        (protocol := factory()).connection_made(sock)
        sock.set_reader(lambda: protocol.datagram_received(*sock.waiting.popleft()))
        return sock, protocol

    async def create_connection(
        self,
        factory: Callable[[], Any],
        host: str,
        port: int,
        *,
        sock: Stream | None = None,
        local_addr: Address | None = None,
        **tls: object,
    ) -> tuple[Stream, Any]:
        assert not tls.get("ssl"), "only `start_tls` has TLS"
        assert local_addr in (None, (self.host.ip, 0)), "a host has one address"
        stream = sock or await self._connect((host, port))
        stream.attach(protocol := factory())
        return stream, protocol

    async def _connect(self, remote: Address) -> Stream:
        network = self.host.network
        wait_s = _SYN_AGAIN_S
        local = self.host.ip, self.next_port()
        while not (
            (there := network.arrivals(local, remote)) and (back := network.arrivals(remote, local))
        ):
            await asyncio.sleep(wait_s)
            wait_s *= 2
        await asyncio.sleep(there[0] + back[0] - 2 * network.scheduler.now_s)
        if (listener := network.bound.get((socket.SOCK_STREAM, remote))) is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        ours = Stream(cast("Process", self), local, remote)
        ours.peer = Stream(listener.process, remote, local)
        ours.peer.peer = ours
        listener.arrive(ours.peer, local)
        return ours

    async def connect_accepted_socket(
        self, factory: Callable[[], Any], sock: Stream, ssl: Any = None, **limits: float
    ) -> tuple[Any, Any]:
        protocol = factory()
        if ssl is not None:
            return await self._shake_hands(
                sock, protocol, ssl, server_side=True, **limits
            ), protocol
        sock.attach(protocol)
        return sock, protocol

    async def start_tls(self, stream: Stream, protocol: Any, context: Any, **options: Any) -> Any:
        return await self._shake_hands(
            stream, protocol, context, call_connection_made=False, **options
        )

    async def _shake_hands(
        self, stream: Stream, protocol: Any, context: Any, **options: Any
    ) -> Any:
        done = asyncio.Future[None]()
        layer = _TlsLayer(asyncio.get_running_loop(), protocol, context, done, **options)
        transport = layer._app_transport
        stream.attach(layer)
        await done
        return transport

    async def sock_connect(self, sock: Socket, address: Address) -> None:
        assert sock.type == socket.SOCK_DGRAM, "TCP needs `create_connection`"
        sock.peer = address

    async def sock_sendall(self, sock: Socket, data: bytes) -> None:
        sock.sendto(data, sock.peer)

    def add_reader(self, sock: Socket, reader: Callable[..., object], *arguments: Any) -> None:
        sock.set_reader(lambda: reader(*arguments))

    def remove_reader(self, sock: Socket) -> None:
        sock.set_reader(None)

    async def getaddrinfo(self, host: str, port: int, *, type: int = 0) -> list[Any]:
        return [(socket.AF_INET, type, 0, "", (self.host.network.resolve(host), port))]
