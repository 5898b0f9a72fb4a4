"""The files that the connections of several ports hold together."""

import asyncio
import socket
from contextlib import ExitStack, closing

import pytest

from registry.runtime import open_files
from registry.runtime.listener import Accepted, Listener
from support.timing.waiting import until

TOTAL = 64


class Silent(asyncio.Protocol):
    def __init__(self, accepted: Accepted) -> None:
        self.accepted = accepted

    def connection_lost(self, exc: Exception | None) -> None:
        self.accepted.release()


class CountingSocket(socket.socket):
    """Records, at each `accept`, how many sockets of `accepted` are open."""

    accepted: list[socket.socket]
    open_counts: list[int]

    def accept(self) -> tuple[socket.socket, object]:
        sock, peer = super().accept()
        self.accepted.append(sock)
        self.open_counts.append(sum(each.fileno() >= 0 for each in self.accepted))
        return sock, peer


async def test_a_port_waits_for_the_files_that_it_takes_from_another(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(open_files, "connections_max", lambda: TOTAL)
    accepted = list[socket.socket]()
    open_counts = list[int]()
    with ExitStack() as stack:
        for name in ("first", "second"):
            sock = CountingSocket()
            sock.accepted = accepted
            sock.open_counts = open_counts
            sock.bind(("127.0.0.1", 0))
            stack.enter_context(closing(Listener(name, sock, Silent)))
            expected = len(accepted) + TOTAL
            for _ in range(TOTAL):
                stack.enter_context(socket.create_connection(sock.getsockname()))
            await until(lambda: len(accepted) == expected)  # noqa: B023
    await until(lambda: all(each.fileno() < 0 for each in accepted))
    assert TOTAL < max(open_counts) <= TOTAL + 2
