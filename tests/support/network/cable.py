"""A TCP relay on loopback, for tests of a client that loses its connection."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import cast

from registry.testing.ports import free_ports
from support.timing.waiting import until


class Cable:
    """Forwards connections from `address` to a server, until it is cut."""

    def __init__(self, target: str) -> None:
        host, _, port = target.rpartition(":")
        self._target = host, int(port)
        (self.port,) = free_ports(1)
        self.address = f"127.0.0.1:{self.port}"
        #: Everything that clients have sent.
        self.sent = bytearray()
        #: Whether the server's answers are dropped, while the connections stay open.
        self.drops_answers = False
        self.is_cut = False
        self.ends: set[asyncio.Transport] = set()
        self.connecting: set[asyncio.Task[None]] = set()

    def cut(self) -> None:
        """Break all connections, and each new one until `mend`."""
        self.is_cut = True
        for end in list(self.ends):
            end.abort()

    def mend(self) -> None:
        self.is_cut = self.drops_answers = False

    async def connect(self, near: _End) -> None:
        far = _End(self, near)
        try:
            await asyncio.get_running_loop().create_connection(lambda: far, *self._target)
        except OSError:
            near.transport.abort()
        else:
            near.join(far)


class _End(asyncio.Protocol):
    """The connection to a client, or with `other` the one to the server."""

    transport: asyncio.Transport

    def __init__(self, cable: Cable, other: _End | None = None) -> None:
        self._cable = cable
        self._other = other
        self._is_client = other is None
        self._early = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self._cable.ends.add(self.transport)
        if self._cable.is_cut:
            self.transport.abort()
        elif self._is_client:
            task = asyncio.get_running_loop().create_task(self._cable.connect(self))
            self._cable.connecting.add(task)
            task.add_done_callback(self._cable.connecting.discard)

    def join(self, other: _End) -> None:
        self._other = other
        other.write(self._early)
        if self.transport.is_closing():
            other.transport.close()

    def write(self, data: bytes) -> None:
        if not self.transport.is_closing():
            self.transport.write(data)

    def data_received(self, data: bytes) -> None:
        if self._is_client:
            self._cable.sent += data
        if self._other is None:
            self._early += data
        elif self._is_client or not self._cable.drops_answers:
            self._other.write(data)

    def connection_lost(self, error: Exception | None) -> None:
        self._cable.ends.discard(self.transport)
        if self._other:
            self._other.transport.close()


@asynccontextmanager
async def cable_to(target: str) -> AsyncIterator[Cable]:
    """Yield a cable to the server at `host:port`."""
    cable = Cable(target)
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: _End(cable), "127.0.0.1", cable.port)
    try:
        yield cable
    finally:
        cable.cut()
        await asyncio.sleep(0)  # connections that were just accepted
        server.close()
        await until(lambda: not (cable.connecting or cable.ends), "closed connections")
