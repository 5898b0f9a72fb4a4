"""Lets the nodes of a `NamespaceNetwork` reach a server on this machine, whatever their cables."""

import asyncio
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress

from registry.testing.agent_cluster import Host

#: A socket stays in the namespace in which it was created.
_LISTEN = """
import socket, sys
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
socket.send_fds(socket.socket(fileno=0), [b"."], [listener.fileno()])
"""


def _listener(host: Host, port: int) -> socket.socket:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        command = [*host.prefix, sys.executable, "-c", _LISTEN, str(port)]
        subprocess.run(command, stdin=theirs.fileno(), check=True)
        _, (descriptor,), _, _ = socket.recv_fds(ours, 1, 1)
    return socket.socket(fileno=descriptor)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


@asynccontextmanager
async def tunnels(hosts: Sequence[Host], port: int) -> AsyncIterator[None]:
    """Forward this loopback port of each host. The block must end the programs that use it."""

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        group.create_task(forward(reader, writer))

    async with asyncio.TaskGroup() as group, AsyncExitStack() as stack:
        for host in hosts:
            server = await asyncio.start_server(accept, sock=_listener(host, port))
            stack.callback(server.close)
        yield
