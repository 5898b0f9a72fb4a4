"""A running program ends with its command, and a running check with its agent."""

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO

import pytest

from registry.testing.command_line import command_process
from registry.testing.process import AgentProcess, wait_until
from support.agents.stubborn import family
from support.platforms.linux import needs_linux

HUP = signal.SIGHUP
QUIT = signal.SIGQUIT
TERM = signal.SIGTERM
KILL = signal.SIGKILL


def words_of(command: str, name: str) -> list[str]:
    return {
        "lock": ["lock", name],
        "lock-stdin": ["lock", "-pass-stdin", name],
        "watch": ["watch", "-type=key", f"-key={name}"],
        "exec": ["exec", "-wait=10m"],
    }[command]


@pytest.mark.parametrize(
    ("command", "number"),
    [
        ("lock", HUP),
        ("lock", KILL),
        pytest.param("lock-stdin", QUIT, marks=needs_linux("adopting orphans")),
        pytest.param("watch", KILL, marks=needs_linux("adopting orphans")),
        ("exec", HUP),
    ],
)
def test_a_signal_ends_the_whole_program(
    agent: AgentProcess, tmp_path: Path, command: str, number: int
) -> None:
    with (
        family(tmp_path, ignores_sigterm=False) as started,
        command_process(agent, *words_of(command, tmp_path.name), str(started.script)) as process,
    ):
        started.wait_for_start()
        process.send_signal(number)
        started.wait_for_end()
        assert "Traceback" not in process.communicate(timeout=30)[1]


@pytest.mark.slow
@needs_linux("adopting orphans")
def test_children_that_ignore_sigterm_are_killed(agent: AgentProcess, tmp_path: Path) -> None:
    """All cases run together, because each takes the grace time."""
    cases = [(each, n) for each in ("lock", "lock-stdin", "watch") for n in (HUP, TERM, KILL)]
    with ExitStack() as stack:
        runs = []
        for command, number in [*cases, ("exec", TERM)]:
            name = f"{command}-{number}"
            started = stack.enter_context(family(tmp_path / name))
            words = [*words_of(command, name), str(started.script)]
            process = stack.enter_context(command_process(agent, *words))
            started.wait_for_start()
            process.send_signal(number)
            runs.append((started, process, number != KILL and command != "exec"))
        for started, process, waits_for_them in runs:
            process.wait(60)
            assert not (waits_for_them and started.running())
            started.wait_for_end()


@pytest.mark.parametrize("status", [0, 3])
def test_lock_leaves_the_programs_of_a_finished_job(
    agent: AgentProcess, tmp_path: Path, status: int
) -> None:
    with family(tmp_path, ignores_sigterm=False, then=f"exit {status}") as started:
        agent.run("lock", "children", str(started.script))
        assert started.running() == {"child", "daemon"}
        assert agent.client.kv_list("children/") == []


@contextmanager
def on_terminal(
    agent: AgentProcess, *words: str
) -> Iterator[tuple[subprocess.Popen[bytes], IO[bytes]]]:
    """Run `registry WORDS` on a new terminal. Yields the process and the keyboard."""
    master, terminal = pty.openpty()
    login = "import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])"
    command = [sys.executable, "-c", login, sys.executable, "-m", "registry", *words]
    environment = {**os.environ, "REGISTRY_HTTP_ADDR": agent.http_address}
    with (
        open(master, "wb", buffering=0) as keyboard,
        subprocess.Popen(command, stdin=terminal, env=environment) as process,
    ):
        os.close(terminal)
        try:
            yield process, keyboard
        finally:
            process.kill()


@needs_linux("adopting orphans")
@pytest.mark.parametrize("command", ["lock", "lock-stdin"])
def test_a_program_reads_the_terminal_and_ends_with_it(
    agent: AgentProcess, tmp_path: Path, command: str
) -> None:
    then = f"trap '' HUP; read line </dev/tty; echo $line > {tmp_path}/line; exec sleep 300"
    with (
        family(tmp_path, ignores_sigterm=False, then=then) as started,
        on_terminal(agent, *words_of(command, "tty"), str(started.script)) as (process, keyboard),
    ):
        keyboard.write(b"typed\n")
        line = tmp_path / "line"
        wait_until(lambda: line.exists() and line.read_text() == "typed\n", "the typed line")
        keyboard.close()
        process.wait(30)
        assert started.running() == set()
    assert agent.client.kv_list("tty/") == []


@needs_linux("adopting orphans")
@pytest.mark.parametrize(
    ("command", "number"), [("lock", signal.SIGINT), ("lock", KILL), ("watch", signal.SIGINT)]
)
def test_a_job_that_dies_of_a_signal_to_the_whole_group_has_not_finished(
    agent: AgentProcess, tmp_path: Path, command: str, number: int
) -> None:
    """Ctrl-C is such a signal. The job usually dies before the command can react."""
    with (
        family(tmp_path, ignores_sigterm=False) as started,
        on_terminal(agent, *words_of(command, tmp_path.name), str(started.script)) as (process, _),
    ):
        started.wait_for_start()
        os.killpg(process.pid, number)
        process.wait(30)
        assert number == KILL or not started.running()
        started.wait_for_end()


@needs_linux("adopting orphans")
def test_a_job_ends_with_its_killed_guardian(agent: AgentProcess, tmp_path: Path) -> None:
    with family(tmp_path, then="kill -9 $PPID; exec sleep 300") as started:
        agent.run("lock", "-shell=false", "unguarded", str(started.script))
        started.wait_for_end()


@needs_linux("/proc")
def test_a_job_inherits_the_descriptors_group_and_locale_of_lock(agent: AgentProcess) -> None:
    job = "echo a >&3; echo b >&7; echo ${LC_CTYPE-unset}; cut -d' ' -f5 /proc/self/stat"
    lock = [sys.executable, "-m", "registry", "lock", f"-http-addr={agent.http_address}"]
    words = ["sh", "-c", '"$@" 3>&1 7>&1', "sh", *lock, "inherits", f"{job}; ls /proc/self/fd"]
    environment = {k: v for k, v in os.environ.items() if not k.startswith(("LC_", "LANG"))}
    output = subprocess.check_output(words, env=environment, text=True, timeout=60)
    assert output.split() == ["a", "b", "unset", str(os.getpgrp()), *"012347"]  # `ls` opens 4


@pytest.mark.slow
def test_a_killed_agent_ends_its_check_but_not_its_handler(tmp_path: Path) -> None:
    with family(tmp_path / "check") as check, family(tmp_path / "watch") as handler:
        config: dict[str, object] = {
            "data_dir": "",
            "enable_script_checks": True,
            "check": {"name": "c", "args": [str(check.script)], "interval": "1s", "timeout": "5m"},
            "watches": [{"type": "key", "key": "k", "args": [str(handler.script)]}],
        }
        with AgentProcess(tmp_path, arguments=("-dev",), config=config):
            check.wait_for_start()
            handler.wait_for_start()
        wait_until(lambda: check.running() <= {"daemon"}, "the end of the process group")
        assert handler.running() == {"program", "child", "daemon"}


def test_watch_leaves_the_programs_of_a_finished_handler_and_needs_no_login_shell(
    agent: AgentProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHELL", "/usr/sbin/nologin")
    with (
        family(tmp_path, ignores_sigterm=False, then="exit 3") as started,
        command_process(agent, *words_of("watch", "left"), str(started.script)) as process,
    ):
        assert "exit status 3" in process.communicate(timeout=30)[1]
        assert started.running() == {"child", "daemon"}
