"""Script checks with real processes."""

import asyncio
import shlex
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from registry.agent.checks import script
from registry.agent.checks.probes import Probes
from registry.agent.outbound.output import OutputTail
from registry.agent.outbound.processes import run_process
from registry.agent.telemetry.metrics import Metrics
from registry.errors import Overloaded
from registry.hooks import CheckResult, CheckStatus
from registry.values.definitions import CheckDefinition
from registry.values.text.durations import MILLISECOND, SECOND
from support.agents.probes import run_once, with_runner
from support.agents.stubborn import gate, is_running
from support.runs.campaign import assert_in_time
from support.timing.manual_clock import ManualClock
from support.timing.waiting import until

LIMIT = 4096


def shell(text: str) -> CheckDefinition:
    return CheckDefinition(
        id="s", args=("/bin/sh", "-c", text), interval_ns=SECOND, output_max_size=LIMIT
    )


async def result_of(runner: script.ScriptRunner, timeout_ns: int = 10 * SECOND) -> CheckResult:
    with with_runner(runner):
        return await run_once(runner, timeout_ns)


async def run(text: str, timeout_ns: int = 10 * SECOND) -> CheckResult:
    return await result_of(script.ScriptRunner(shell(text)), timeout_ns)


async def output_at_timeout(text: str, timeout_ns: int, is_ready: Callable[[], bool]) -> str:
    """Run a script. Its time stands still until `is_ready`, however slowly it starts."""
    clock = ManualClock()
    runner = script.ScriptRunner(shell(text))

    async def has_ended() -> bool:
        await clock.advance(0.1)
        return probe.done()

    with with_runner(runner):
        async with asyncio.TaskGroup() as group:
            probe = group.create_task(Probes(Metrics(), clock).run(runner, "s", timeout_ns))
            await until(is_ready)
            await until(has_ended)
    result, _ = probe.result()
    assert result is not None
    return result.output


@pytest.mark.parametrize(
    ("status", "state"),
    [(0, "passing"), (1, "warning"), (2, "critical"), (7, "critical"), (255, "critical")],
)
async def test_the_exit_status_is_the_state(status: int, state: CheckStatus) -> None:
    result = await run(f"echo out of script; exit {status}")
    assert result == CheckResult(state, "out of script\n")


async def test_a_silent_failure_shows_its_exit_status() -> None:
    assert "exited with status 22" in (await run("exit 22")).output
    assert await run("true") == CheckResult("passing", "")


async def test_only_a_lasting_limit_of_processes_fails_the_check() -> None:
    clock = ManualClock()
    runner = script.ScriptRunner(shell("true"))
    with with_runner(runner):
        runner.bind(replace(runner.context, clock=clock))
        for _ in range(2):  # the second shortage gets the whole time again
            runner.context.scripts.close()
            with patch("subprocess.Popen", side_effect=BlockingIOError):
                for seconds in (29, 1):
                    with pytest.raises(Overloaded):
                        await runner.run()
                    await clock.advance(seconds)
                for result in (await runner.run(), await runner.run()):
                    assert result.status == "critical"
                    assert "a limit of processes" in result.output
            assert (await runner.run()).status == "passing"


async def test_both_streams_are_shown_in_order() -> None:
    assert (await run("echo one; echo two >&2; echo three")).output == "one\ntwo\nthree\n"


async def test_death_by_a_signal_is_critical() -> None:
    result = await run("echo so far; kill -9 $$")
    assert result == CheckResult("critical", "The script was ended by signal 9 (Killed)\n\nso far")


async def test_binary_output_becomes_text() -> None:
    assert await run(r"printf 'a\377b'") == CheckResult("passing", "a\ufffdb")


async def test_long_output_keeps_its_end() -> None:
    result = await run("head -c 10000 /dev/zero | tr '\\0' a; echo end")
    head, _, tail = result.output.partition("\n...\n")
    assert head == "Captured 4096 of 10004 bytes"
    assert len(tail) == LIMIT
    assert tail.endswith("aend\n")


@pytest.mark.parametrize(
    ("program", "text"),
    [
        (
            "no-such-program-here",
            'exec: "no-such-program-here": executable file not found in $PATH',
        ),
        ("/no/such", "fork/exec /no/such: no such file or directory"),
        ("/etc", "fork/exec /etc: permission denied (it is a directory)"),
    ],
)
async def test_a_program_that_cannot_be_started(program: str, text: str) -> None:
    runner = script.ScriptRunner(CheckDefinition(id="s", args=(program,)))
    assert await result_of(runner) == CheckResult("critical", text)


@pytest.mark.parametrize(
    ("args", "content", "cause"),
    [
        (["bin/probe"], b"#!/no/python\n", "interpreter '/no/python', which does not exist"),
        (["probe"], b"#!/no/python\n", "interpreter '/no/python', which does not exist"),
        (["sh", "-c", "probe -v"], b"#!/no/python\n", "interpreter '/no/python'"),
        (["probe"], b"#!/etc/passwd\n", "which is not executable"),
        (["probe"], b"#!/bin/sh\r\n", "CRLF"),
        (["probe"], b"#!/usr/bin/env sh\r\n", "CRLF"),
        (["probe"], b"\xef\xbb\xbf#!/bin/sh\n", "byte order mark"),
        (["probe"], b"exit 0\n", "such as #!/bin/sh"),
        (["probe"], b"\x7fELF\0", "no program for this processor"),
        (["probe"], b"", "it is empty"),
        (["/etc/passwd"], b"", "chmod +x /etc/passwd"),
        (["probe -f 'a b' http://c/"], b"", '["probe", "-f", "a b", "http://c/"]'),
        (["~/probe"], b"", '["sh", "-c", "~/probe"]'),
        (["./probe"], b"", "relative to the working directory"),
        (["echo", "\0"], b"", "NUL"),
    ],
)
async def test_the_output_says_why_a_script_cannot_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, args: list[str], content: bytes, cause: str
) -> None:
    path = tmp_path / "bin" / "probe"
    path.parent.mkdir()
    path.write_bytes(content)
    path.chmod(0o755)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(path.parent), prepend=":")
    result = await result_of(script.ScriptRunner(CheckDefinition(id="s", args=tuple(args))))
    assert result.status == "critical"
    assert cause in result.output


async def test_a_deleted_working_directory_stops_only_relative_paths(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "gone").mkdir()
    monkeypatch.chdir(tmp_path / "gone")
    (tmp_path / "gone").rmdir()
    assert (await run("true")).status == "passing"
    result = await result_of(script.ScriptRunner(CheckDefinition(id="s", args=("./probe",))))
    assert "working directory was deleted" in result.output


async def test_a_killed_check_runs_again_when_its_output_has_closed(tmp_path: Path) -> None:
    runs = tmp_path / "runs"
    with ExitStack() as stack:
        with gate(tmp_path) as wait:
            definition = shell(f"timeout 100 sh -c 'echo >> {runs}; {wait}'; echo fine")
            first = stack.enter_context(with_runner(script.ScriptRunner(definition)))
            async with asyncio.TaskGroup() as group:
                task = group.create_task(first.run())
                await until(runs.exists)
                task.cancel()
            registered_again = script.ScriptRunner(definition)
            registered_again.bind(first.context)
            for runner in (first, registered_again):
                result = await run_once(runner, 20 * MILLISECOND)
                assert result.status == "critical"
                assert "still has its output open" in result.output
        assert await run_once(first) == CheckResult("passing", "fine\n")
    assert runs.read_text() == "\n\n"


async def test_a_timeout_is_reported() -> None:
    result = await run("sleep 30", 200 * MILLISECOND)
    assert result == CheckResult("critical", "Timed out (200ms) running check")


async def test_a_timeout_shows_the_output_so_far(tmp_path: Path) -> None:
    said = tmp_path / "said"
    text = f"echo waiting for the database; : > {said}; exec sleep 30"
    output = await output_at_timeout(text, 400 * MILLISECOND, said.exists)
    assert output == "Timed out (400ms) running check\n\nwaiting for the database\n"


async def test_timeout_kills_the_whole_process_group(tmp_path: Path) -> None:
    """A background child that ignores SIGTERM is killed with its parent."""
    pids = tmp_path / "pids"
    child = (
        f"trap '' TERM HUP INT; echo $$ >> {shlex.quote(str(pids))}; while :; do sleep 0.05; done"
    )
    text = f"trap '' TERM; /bin/sh -c {shlex.quote(child)} & echo $$ >> {pids}; wait"
    pids.touch()
    output = await output_at_timeout(
        text, 500 * MILLISECOND, lambda: pids.read_text().count("\n") == 2
    )
    assert output.startswith("Timed out (500ms)")
    written = [int(line) for line in pids.read_text().split()]
    assert len(written) == 2
    await until(lambda: not any(is_running(pid) for pid in written), seconds=5)


async def test_cancelling_a_check_kills_it(tmp_path: Path) -> None:
    pid_file = tmp_path / "pid"
    runner = script.ScriptRunner(shell(f"echo $$ > {pid_file}; exec sleep 30"))
    with with_runner(runner):
        async with asyncio.TaskGroup() as group:
            task = group.create_task(runner.run())
            await until(lambda: pid_file.exists() and bool(pid_file.read_text().strip()), seconds=5)
            task.cancel()
        await until(lambda: not is_running(int(pid_file.read_text())), seconds=5)


async def test_a_background_child_does_not_delay_the_check(tmp_path: Path) -> None:
    started = time.monotonic()
    with gate(tmp_path) as wait:
        result = await run(f"{wait} & echo done")
    assert result == CheckResult("passing", "done\n")
    assert_in_time(time.monotonic() - started, 2, "the check")


async def test_the_loop_is_not_blocked_by_a_script(tmp_path: Path) -> None:
    mark = tmp_path / "mark"
    async with asyncio.TaskGroup() as group:
        task = group.create_task(run(f": > {mark}; while [ -e {mark} ]; do sleep 0.01; done"))
        await until(mark.exists)
        mark.unlink()
    assert task.result().status == "passing"


async def test_no_shell_is_involved() -> None:
    runner = script.ScriptRunner(
        CheckDefinition(id="s", args=("echo", "$HOME;", "*"), output_max_size=99)
    )
    assert (await result_of(runner)).output == "$HOME; *\n"


async def test_a_program_may_read_its_input_or_ignore_it() -> None:
    output = OutputTail(LIMIT)
    assert await run_process(("cat",), output, stdin=b"hello") == 0
    assert output.text() == "hello"
    assert await run_process(("true",), OutputTail(LIMIT), stdin=b"x" * 1_000_000) == 0
