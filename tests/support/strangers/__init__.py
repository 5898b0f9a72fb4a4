"""Attacks on a live cluster, one module per port.

A "stranger" is a function that takes a `Target`, attacks it in one way for about a second, and
closes its connections. The calling test then checks whether the cluster is still healthy. Each of
`server_port`, `gossip`, `dns` and `http` ends with the list of its attacks.
"""

import random
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from registry.testing.agent_cluster import AgentCluster, loopback_address
from registry.testing.process import AgentProcess

#: How long strangers keep connections open, in seconds.
HOLD_S = 0.3


@dataclass(frozen=True, slots=True)
class Target:
    """The cluster to attack, and the random generator for the attack."""

    cluster: AgentCluster
    ids: Mapping[str, str]  # node ids by name
    rng: random.Random

    @property
    def servers(self) -> list[AgentProcess]:
        return self.cluster.servers

    def any_server(self) -> AgentProcess:
        return self.rng.choice(self.servers)


Stranger = Callable[[Target], None]


def dial(agent: AgentProcess, port: str, *, source: str = "") -> socket.socket:
    """Open a TCP connection from an address of its own, for tests of limits per address."""
    where = (agent.address, agent.ports[port])
    return socket.create_connection(where, timeout=5, source_address=(source or HOME, 0))


HOME = loopback_address()


@contextmanager
def many(
    agent: AgentProcess, port: str, count: int, *, source: str = ""
) -> Iterator[list[socket.socket]]:
    """Open `count` connections, or as many as the agent accepts."""
    opened: list[socket.socket] = []
    try:
        for _ in range(count):
            with suppress(OSError):
                opened.append(dial(agent, port, source=source))
        yield opened
    finally:
        for each in opened:
            each.close()


def push(connection: socket.socket, data: bytes, *, seconds: float = HOLD_S) -> None:
    """Send as much as the agent accepts within this time. A closed connection is not an error."""
    connection.settimeout(seconds)
    with suppress(OSError):
        connection.sendall(data)


def drain(connection: socket.socket, *, seconds: float = HOLD_S, size_max: int = 1 << 24) -> bytes:
    """Return the data received until the end of the stream, or until the time is over."""
    received = b""
    until = time.monotonic() + seconds
    with suppress(OSError):
        while len(received) < size_max and (left := until - time.monotonic()) > 0:
            connection.settimeout(left)
            data = connection.recv(1 << 16)
            if not data:
                break
            received += data
    return received
