"""Free ports for the agents of tests, different for each test.

A port that is free now can be taken a moment later, and tests run in parallel. If each test chose
ports at random, two tests would sooner or later get the same one. So all test processes of a user
share one counter, and a port is reused only after thousands of others.
"""

import errno
import fcntl
import os
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import TextIO

#: The ports for tests. They lie below the kernel's ephemeral range, so that no outgoing connection
#: takes a port before the agent binds it, and above 10080, the highest port that browsers and
#: Node.js refuse (https://fetch.spec.whatwg.org/#port-blocking).
PORTS = range(10_100, 32_000)

_TAKEN = (errno.EADDRINUSE, errno.EACCES)


def free_ports(number: int, address: str = "127.0.0.1") -> list[int]:
    """Return free ports of a local address, for TCP and UDP. Each call returns different ones.

    Raises `OSError` if there are not enough, or if `address` does not belong to this host.
    """
    with _locked_counter() as file:
        last = file.read()
        start = int(last) + 1 if last.isdigit() else PORTS.start
        found: list[int] = []
        for offset in count():
            if len(found) == number:
                break
            if offset == len(PORTS):
                raise OSError(f"no {number} free ports of {address}")
            port = PORTS[(start + offset - PORTS.start) % len(PORTS)]
            if _is_free(address, port):
                found.append(port)
        if found:
            file.seek(0)
            file.truncate()
            file.write(str(found[-1]))
    return found


@contextmanager
def _locked_counter() -> Iterator[TextIO]:
    path = Path(tempfile.gettempdir()) / f"registry-testing-ports-{os.getuid()}"
    with path.open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        yield file  # closing the file releases the lock


def _is_free(address: str, port: int) -> bool:
    """Return whether the port can be bound. Raises `OSError` if the address is not of this host."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(family, kind) as tried:
            try:
                tried.bind((address, port))
            except OSError as error:
                if error.errno in _TAKEN:
                    return False
                raise
    return True
