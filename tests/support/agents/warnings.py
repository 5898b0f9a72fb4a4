"""Judges the warnings and errors that agent processes log during a procedure or a fault."""

import re
from collections.abc import Container, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil

from registry.testing.process import wait_until

#: What an agent logs if it starts before the servers. Consul does too.
AT_A_START = ("Join cluster failed, will retry",)

#: What agents may log when servers die. None of these lines gives advice.
OF_LOST_SERVERS = (
    "raft peer is unreachable",
    "rejoin failed: no previously known member responded",
    "request to a server failed",
    'error="?No cluster leader"?$',
)


@contextmanager
def only_warnings(logs: Iterable[Path], *allowed: str, from_start: bool = False) -> Iterator[None]:
    """Fail if a log gets a warning or an error that matches none of the patterns `allowed`."""
    offsets = {log: 0 if from_start else log.stat().st_size for log in logs}
    yield
    unexpected = [
        f"{log.parent.name}/{log.name}: {line}"
        for log, offset in offsets.items()
        for line in log.read_bytes()[offset:].decode(errors="replace").splitlines()
        if re.search(r"\[(WARN|ERROR)\]", line)
        and not any(re.search(pattern, line) for pattern in allowed)
    ]
    assert not unexpected, "\n".join(["unexpected warnings:", *unexpected[:40]])


@contextmanager
def ending_connections(servers: Container[tuple[str, int]]) -> Iterator[None]:
    """After the block, wait until the connections that these server ports had before have ended.

    A server ends the connections of a removed key or authority only after up to half a minute, so
    their warnings would come after the procedure.
    """

    def connections() -> set[object]:
        established = (each for each in psutil.net_connections() if each.status == "ESTABLISHED")
        return {(each.laddr, each.raddr) for each in established if each.laddr in servers}

    old = connections()
    assert old, "the servers have no connections"
    yield
    wait_until(lambda: not old & connections(), "the end of the old connections", seconds=120)
