"""The HTTP client of workloads and faults. It keeps connections open, and repeats no request."""

import asyncio
import json
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

import httptools

from simulation.world.host import Host
from simulation.world.process import current_process

_PORT = 8500


@dataclass(slots=True)
class Reply:
    """The status is 0 if no answer came."""

    status: int = 0
    body: bytes = b""
    headers: dict[bytes, bytes] = field(default_factory=dict)  # by lower-case name

    def json(self) -> Any:
        return json.loads(self.body)


class _Connection(asyncio.Protocol):
    transport: Any

    def __init__(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self._reply = Reply()
        self._ended = asyncio.Event()

    async def exchange(self, request: bytes) -> Reply:
        self._reply = Reply()
        self._ended.clear()
        self.transport.write(request)
        try:
            await self._ended.wait()
        except asyncio.CancelledError:
            self.transport.close()
            raise
        return self._reply

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self._parser.feed_data(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._ended.set()

    def on_header(self, name: bytes, value: bytes) -> None:
        self._reply.headers[name.lower()] = value

    def on_body(self, body: bytes) -> None:
        self._reply.body += body

    def on_message_complete(self) -> None:
        self._reply.status = self._parser.get_status_code()
        self._ended.set()


class HttpClient:
    def __init__(self) -> None:
        self._idle: defaultdict[str, list[_Connection]] = defaultdict(list)

    async def __call__(
        self, agent: Host, method: str, path: str, body: str | bytes = "", limit_s: float = 10
    ) -> Reply:
        ip = agent.ip
        began_s = agent.scheduler.now_s
        content = body.encode() if isinstance(body, str) else body
        head = f"{method} {path} HTTP/1.1\r\nHost: {ip}\r\nContent-Length: {len(content)}\r\n\r\n"
        try:
            async with asyncio.timeout(limit_s):
                connection = await self._connect(ip)
                reply = await connection.exchange(head.encode() + content)
            self._idle[ip].append(connection)
        except OSError:
            reply = Reply()
        shown = body if isinstance(body, str) else f"{len(body)} bytes"
        detail = f"{agent.name} {method} {path} {shown} from {began_s:.4f}: {reply.body[:120]!r}"
        agent.scheduler.note(f"http {reply.status}", detail)
        return reply

    def drop_half_open(self, agent: Host) -> None:
        """Forget the idle connections that a power cut of `agent` has left open.

        Each of them would fail one request, however well the restarted agent works.
        """
        idle = self._idle[agent.ip]
        idle[:] = [each for each in idle if not each.transport.is_half_open()]

    def close(self) -> None:
        for connections in self._idle.values():
            for connection in connections:
                connection.transport.close()

    async def _connect(self, ip: str) -> _Connection:
        while self._idle[ip]:
            if not (connection := self._idle[ip].pop()).transport.is_closing():
                return connection
        connection = _Connection()
        await current_process().create_connection(lambda: connection, ip, _PORT)
        return connection
