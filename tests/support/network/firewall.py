"""A loopback network of the test's own, whose routing rules serve as a firewall."""

from __future__ import annotations

import ctypes
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from support.network.netns import unavailable_reason

_CLONE_NEWNET = 0x40000000


class Firewall:
    def block(self, source: str, host: str, port: int) -> None:
        _ip(f"rule add pref 1 from {source} to {host} dport {port} prohibit")

    def allow(self, source: str, host: str, port: int) -> None:
        _ip(f"rule delete pref 1 from {source} to {host} dport {port} prohibit")


@contextmanager
def own_loopback() -> Iterator[Firewall]:
    """Move this thread, and all that it starts, into a new namespace; or skip the test."""
    if reason := unavailable_reason():
        pytest.skip(reason)
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net") as before:
        assert libc.unshare(_CLONE_NEWNET) == 0
        try:
            _ip("link set lo up")
            _ip("rule add pref 2 lookup local")
            _ip("rule delete pref 0")
            yield Firewall()
        finally:
            assert libc.setns(before.fileno(), _CLONE_NEWNET) == 0


def _ip(words: str) -> None:
    subprocess.run(["ip", *words.split()], check=True)
