"""A command goes on when its terminal, or the reader of its pipe, dies."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable

import pytest

SWITCH = """
from registry_consul_move.terminal import outliving_the_terminal, say_now

with outliving_the_terminal():
    say_now("ready")
    input()
    say_now("complete")
"""


@pytest.mark.slow
@pytest.mark.parametrize("connect", [os.openpty, os.pipe])
def test_a_hang_up_ends_nothing(connect: Callable[[], tuple[int, int]]) -> None:
    ours, theirs = connect()
    words = [sys.executable, "-c", SWITCH]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=theirs, stderr=theirs) as run:
        os.close(theirs)
        assert b"ready" in os.read(ours, 4096)
        os.close(ours)
        run.send_signal(signal.SIGHUP)
        run.communicate(b"go\n")
    assert run.returncode == 0
