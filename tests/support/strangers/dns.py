"""Attacks on the DNS port."""

import socket
import struct
import time
from contextlib import suppress

from registry.testing.process import AgentProcess
from support.strangers import HOLD_S, HOME, Stranger, Target, dial, drain, many, push

ANY = 255
TXT = 16
A = 1


def question(name: bytes, kind: int = A, *, edns_bytes: int = 0) -> bytes:
    """Return a query for a name given in wire format."""
    header = struct.pack(">6H", 7, 0x0100, 1, 0, 0, int(edns_bytes > 0))
    option = b"\0" + struct.pack(">HHIH", 41, edns_bytes, 0, 0) if edns_bytes else b""
    return header + name + struct.pack(">HH", kind, 1) + option


CONSUL = b"\x06consul\x07service\x06consul\x00"

MALFORMED = (
    b"",
    b"\x00" * 11,
    b"\xff" * 512,
    question(b"\xc0\x0c"),  # a compression pointer to itself
    question(b"\x01a\xc0\x0c"),  # a loop of compression pointers
    question(b"\xc0\xff"),
    question(b"\x3f" + b"a" * 63 + b"\xc0\x0c"),
    question(b"\x01a" * 200 + b"\x00"),
    question(b"\x40" + b"a" * 64 + b"\x00"),
    struct.pack(">6H", 7, 0x0100, 65535, 65535, 65535, 65535) + CONSUL,
    struct.pack(">6H", 7, 0x8180, 1, 0, 0, 0) + CONSUL + b"\x00\x01\x00\x01",  # a response
    struct.pack(">6H", 7, 0x2900, 1, 0, 0, 0) + CONSUL + b"\x00\x01\x00\x01",  # an update
)


def ask(agent: AgentProcess, datagrams: list[bytes]) -> int:
    """Send the datagrams over UDP and return the number of bytes received."""
    received = 0
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((HOME, 0))
        sock.setblocking(False)
        where = (agent.address, agent.ports["dns"])
        for number, data in enumerate(datagrams):
            with suppress(OSError):
                sock.sendto(data, where)
            if number % 50 == 49:
                time.sleep(0.005)
                received += _received(sock)
        time.sleep(HOLD_S)
        return received + _received(sock)


def _received(sock: socket.socket) -> int:
    received = 0
    with suppress(BlockingIOError):
        while True:
            received += len(sock.recv(1 << 16))
    return received


def asks_nonsense(target: Target) -> None:
    ask(target.any_server(), list(MALFORMED) * 10)
    for each in MALFORMED:
        with dial(target.any_server(), "dns") as connection:
            push(connection, len(each).to_bytes(2) + each)
            drain(connection, seconds=0.02)


def floods_questions(target: Target) -> None:
    """Query existing and missing names."""
    names = [CONSUL, *(b"\x04%04d\x07service\x06consul\x00" % number for number in range(20))]
    ask(target.any_server(), [question(name) for name in names] * 70)


def asks_for_more_than_it_sends(target: Target) -> None:
    """Check that answers are too small for amplification attacks on others."""
    for kind in (ANY, TXT, A):
        asked = [question(CONSUL, kind, edns_bytes=65_535)] * 50
        received = ask(target.any_server(), asked)
        assert received <= len(asked) * 4096, f"type {kind}: {received} bytes came back"


def announces_long_messages(target: Target) -> None:
    """Announce long messages on many connections, and never send them completely."""
    with many(target.any_server(), "dns", 200) as connections:
        for each in connections:
            push(each, b"\xff\xff" + bytes(100), seconds=0.01)
        time.sleep(HOLD_S)


STRANGERS: tuple[Stranger, ...] = (
    asks_nonsense,
    floods_questions,
    asks_for_more_than_it_sends,
    announces_long_messages,
)
