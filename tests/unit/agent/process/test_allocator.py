"""An agent's threads share one heap, unless the operator asks for more."""

import platform
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has arenas")

#: Begins as an agent does, allocates in a thread, and lists the arenas on standard error.
PROGRAM = """
import ctypes, sys, threading
from registry.__main__ import main
sys.argv = ["registry", "agent", "-help"]
main()
thread = threading.Thread(target=bytearray, args=[10_000])
thread.start()
thread.join()
ctypes.CDLL(None).malloc_stats()
"""


@pytest.mark.parametrize(("setting", "arenas"), [(None, 1), ("4", 2)])
def test_threads_share_one_arena(
    setting: str | None, arenas: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("MALLOC_ARENA_MAX", raising=False)
    if setting:
        monkeypatch.setenv("MALLOC_ARENA_MAX", setting)
    result = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, check=True)
    assert result.stderr.count(b"Arena ") == arenas
