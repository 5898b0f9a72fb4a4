"""A switch and its stop commands go on when their terminal, or the reader of their pipe, dies."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

SWITCH = """
import socket, sys
from registry.cli.from_consul.steps import OldServer
from registry.cli.from_consul.stopping import OldServers
from registry.cli.output import say_now, say_styled, warn, write_utf8
from registry.cli.processes import ended_by_signals, outliving_the_terminal

write_utf8()
command = "echo ready && read word < gate && echo out && echo error >&2 && touch disabled"
with outliving_the_terminal(), ended_by_signals(), OldServers(command) as old:
    closed = socket.socket()
    closed.bind(("127.0.0.1", 0))
    old.stop([OldServer("a", *closed.getsockname())])
    old.await_commands()
    say_now("joined")
    warn("a warning")
    say_styled("complete", "1")
"""


@pytest.mark.slow
@pytest.mark.parametrize("connect", [os.openpty, os.pipe])
def test_a_hang_up_ends_nothing(tmp_path: Path, connect: Callable[[], tuple[int, int]]) -> None:
    os.mkfifo(tmp_path / "gate")
    gate = os.open(tmp_path / "gate", os.O_RDWR)
    ours, theirs = connect()
    words = [sys.executable, "-c", SWITCH]
    with subprocess.Popen(
        words, cwd=tmp_path, stdout=theirs, stderr=theirs, start_new_session=True
    ) as run:
        os.close(theirs)
        assert b"ready" in os.read(ours, 4096)
        os.close(ours)
        os.killpg(run.pid, signal.SIGHUP)
        os.write(gate, b"go\n")
    os.close(gate)
    assert (run.returncode, (tmp_path / "disabled").exists()) == (0, True)
