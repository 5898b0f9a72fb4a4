"""A program and all its descendants end together."""

import json
import os
import signal
import socket
import subprocess
import sys
from math import inf
from pathlib import Path

import pytest

from registry.programs import guardian
from registry.programs import program as module
from registry.programs.guardian import now
from registry.programs.program import Program
from registry.testing.process import wait_until
from support.agents.stubborn import family, is_running
from support.platforms.linux import needs_linux


def output_of(tmp_path: Path, *words: str, **environment: str) -> str:
    with (tmp_path / "out").open("w") as out:
        given = {"PATH": os.environ["PATH"], **environment}
        assert Program(words, output=out.fileno(), environment=given).wait() == 0
    return (tmp_path / "out").read_text()


@needs_linux("adopting orphans")
def test_stop_ends_descendants_that_ignore_sigterm(tmp_path: Path) -> None:
    with family(tmp_path) as started:
        with Program([str(started.script)], grace_s=0.2) as program:
            started.wait_for_start()
        assert started.running() == set()
        assert not program.has_expired


@needs_linux("adopting orphans")
def test_children_end_before_the_end_of_the_program_is_reported(tmp_path: Path) -> None:
    with family(tmp_path, then="exit 3") as started:
        assert Program([str(started.script)], grace_s=0.1).wait() == 3
        assert started.running() == set()


@needs_linux("adopting orphans")
def test_background_children_outlive_the_guardian(tmp_path: Path) -> None:
    with family(tmp_path, then="exit 0") as started:
        program = Program([str(started.script)], grace_s=0, keeps_background=True)
        assert program.wait() == 0
        assert started.running() == {"child", "daemon"}
        program.stop()
        wait_until(lambda: program not in module._running, "the end of the guardian")
        assert started.running() == {"child", "daemon"}


@needs_linux("adopting orphans")
def test_a_deadline_stops_the_program(tmp_path: Path) -> None:
    with family(tmp_path) as started:
        program = Program([str(started.script)], grace_s=300, deadline=(now() + 300, now() + 300))
        started.wait_for_start()
        program.set_deadline(now(), now() + 0.2)
        program.wait()
        assert (started.running(), program.has_expired) == (set(), True)


def test_no_program_starts_after_its_deadline(tmp_path: Path) -> None:
    program = Program(["/no/such/program"], deadline=(now(), now() + 300))
    assert (program.wait(), program.has_expired) == (-signal.SIGTERM, True)


def test_the_group_of_a_killed_guardian_is_killed(tmp_path: Path) -> None:
    with family(tmp_path, then="kill -9 $PPID; exec sleep 300") as started:
        assert Program([str(started.script)]).wait() == -signal.SIGKILL
        wait_until(lambda: started.running() <= {"daemon"}, "the end of the process group")


def test_a_killed_spawner_is_replaced() -> None:
    assert Program(["true"]).wait() == 0
    os.kill(pid := module._spawner._pid, signal.SIGKILL)
    wait_until(lambda: not is_running(pid), "the end of the spawner")
    assert Program(["true"]).wait() == 0


@needs_linux("/proc")
def test_the_usage_of_a_program_counts_for_the_spawner() -> None:
    def page_faults_of_children() -> int:
        stat = Path(f"/proc/{module._spawner._pid}/stat").read_text()
        return int(stat.rpartition(")")[2].split()[8])  # CPU time is too coarse

    assert Program(["true"]).wait() == 0
    wait_until(lambda: page_faults_of_children() > 0, "the collection of the guardian")


@needs_linux("/proc")
def test_the_program_inherits_nothing_from_the_guardian(tmp_path: Path) -> None:
    assert output_of(tmp_path, "env", A="ä") == f"PATH={os.environ['PATH']}\nA=ä\n"
    assert output_of(tmp_path, "ls", "/proc/self/fd").split() == ["0", "1", "2", "3"]
    words = ("grep", "SigBlk", "/proc/self/status")
    assert output_of(tmp_path, *words) == subprocess.check_output(words, text=True)
    assert Program(["sh", "-c", "kill -PIPE $$"]).wait() == -signal.SIGPIPE


def test_a_null_byte_is_an_error_of_the_start() -> None:
    with pytest.raises(OSError, match="Invalid argument"):
        Program(["echo", "\0"]).wait()


def test_the_guardian_runs_a_job_of_version_0_14() -> None:
    """An agent or a waiting `registry lock` can be older than the files that are installed."""
    job = {
        "words": ["/bin/sh", "-c", "exit 3"],
        "executable": "",
        "stop_signal": 0,
        "takes_sockets": False,
        "environment": {},
        "directory": "/",
        "mask": -1,
        "inherited": [],
        "shares_terminal": False,
        "open_files": 0,
        "keeps_background": False,
        "grace_s": 5,
        "deadline": [inf, inf],
    }
    requests, spawners_end = socket.socketpair()
    channel, guardians_end = socket.socketpair()
    command = [sys.executable, "-I", "-S", guardian.__file__]
    with subprocess.Popen(command, stdin=spawners_end.fileno()), requests, channel:
        with spawners_end, guardians_end:
            socket.send_fds(requests, [b"."], [guardians_end.fileno(), 0, 1, 2])
        guardian.send(channel, job)
        with channel.makefile("rb") as lines:
            assert json.loads(lines.readlines()[-1]) == ["ended", 3, False]
