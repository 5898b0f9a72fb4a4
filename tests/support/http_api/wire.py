"""HTTP on a raw socket, for requests that no client library would send."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from registry.errors import RegistryError


@dataclass(frozen=True, slots=True)
class WireResponse:
    """One response as received; header names keep their spelling."""

    status: int
    headers: list[tuple[str, str]]
    body: bytes

    def header(self, name: str) -> str | None:
        """Return the first value of a header, or None. The name is case-insensitive."""
        return next((value for key, value in self.headers if key.lower() == name.lower()), None)

    @property
    def names(self) -> list[str]:
        return [name for name, _ in self.headers]


class Wire:
    """One HTTP connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def send(self, raw: bytes) -> None:
        self.writer.write(raw)
        await self.writer.drain()

    async def request(self, raw: bytes) -> WireResponse:
        """Send the bytes unchanged and read one response."""
        await self.send(raw)
        return await self.response(head_only=raw.startswith(b"HEAD"))

    async def response(self, *, head_only: bool = False) -> WireResponse:
        head = await self.reader.readuntil(b"\r\n\r\n")
        status_line, *lines = head.decode("latin-1").split("\r\n")[:-2]
        headers = [
            (name, value.strip()) for name, _, value in (line.partition(":") for line in lines)
        ]
        answer = WireResponse(int(status_line.split()[1]), headers, b"")
        if head_only or answer.status == 100:
            return answer
        return WireResponse(answer.status, headers, await self._body(answer))

    async def _body(self, answer: WireResponse) -> bytes:
        if answer.header("Transfer-Encoding") == "chunked":
            return b"".join([chunk async for chunk in self.chunks()])
        length = answer.header("Content-Length")
        return await self.reader.readexactly(int(length)) if length else await self.reader.read()

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the chunks of a streamed body as they arrive."""
        while size := int(await self.reader.readline(), 16):
            yield await self.reader.readexactly(size)
            await self.reader.readexactly(2)
        await self.reader.readexactly(2)

    async def ended(self) -> bool:
        """Wait until the server closes the connection. Return False if it sends data first."""
        try:
            return await self.reader.read(1) == b""
        except ConnectionResetError:
            return True


async def outcome_of[T](work: Awaitable[T]) -> T | RegistryError:
    """Return the result or the error, so that the task of `work` does not end its group."""
    try:
        return await work
    except RegistryError as error:
        return error


@asynccontextmanager
async def connect(port: int) -> AsyncIterator[Wire]:
    """Open a connection to 127.0.0.1."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        yield Wire(reader, writer)
    finally:
        writer.close()
        with suppress(OSError):  # the server closed first
            await writer.wait_closed()
