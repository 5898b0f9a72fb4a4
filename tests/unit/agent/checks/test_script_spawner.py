"""The spawner, with real processes: what a script inherits, and which processes are killed."""

import asyncio
import io
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from registry.agent.outbound import scripts as module
from registry.agent.outbound.processes import CannotStart
from registry.agent.outbound.scripts import Scripts
from registry.errors import Overloaded
from registry.programs.script_spawner import DRAINED_MAX
from registry.runtime import open_files
from registry.testing.process import wait_until
from support.agents.stubborn import family, gate, is_running
from support.platforms.linux import needs_linux
from support.timing.waiting import until

#: The members of a `Family` that stay in the process group of its script.
GROUP = {"program", "child"}

#: A program that runs one script as an agent does.
AGENT = """
import asyncio, io, sys
from registry.agent.outbound.scripts import Scripts
asyncio.run(Scripts().run(sys.argv[1:], io.BytesIO()))
"""


@pytest.fixture
async def scripts() -> AsyncIterator[Scripts]:
    with closing(Scripts()) as made:
        yield made


async def output_of(scripts: Scripts, *words: str) -> str:
    output = io.BytesIO()
    assert await scripts.run(words, output) == 0
    return output.getvalue().decode()


async def spawner_of(scripts: Scripts) -> psutil.Process:
    return psutil.Process(int(await output_of(scripts, "sh", "-c", "echo $PPID")))


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGPIPE, signal.SIGUSR1])
async def test_a_script_has_no_ignored_or_blocked_signal(scripts: Scripts, number: int) -> None:
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [number])
    try:
        assert await scripts.run(["sh", "-c", f"kill -{number} $$"], io.BytesIO()) == -number
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


@needs_linux("/proc")
async def test_a_script_inherits_only_its_streams_and_the_original_limit_of_files(
    scripts: Scripts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(open_files, "original_limit", 20)
    async with asyncio.TaskGroup() as group:
        others = [group.create_task(output_of(scripts, "sleep", "300")) for _ in range(10)]
        spawner = await spawner_of(scripts)
        await until(lambda: spawner.num_fds() > 40)
        assert await output_of(scripts, "ls", "/proc/self/fd") == "0\n1\n2\n3\n"  # 3: the folder
        assert await output_of(scripts, "sh", "-c", "cat; ulimit -n") == "20\n"
        for each in others:
            each.cancel()


async def test_long_arguments_and_outputs_of_concurrent_scripts(scripts: Scripts) -> None:
    commands = [["echo", *[letter * 100_000] * 5] for letter in "abc"]
    outputs = await asyncio.gather(*(output_of(scripts, *words) for words in commands))
    assert outputs == [" ".join(words[1:]) + "\n" for words in commands]


async def test_no_file_descriptor_leaks(scripts: Scripts) -> None:
    spawner = await spawner_of(scripts)
    before = spawner.num_fds()
    for words in (["/no/such"], [""], ["echo", "\0"]):
        with pytest.raises(CannotStart):
            await output_of(scripts, *words)
    assert await spawner_of(scripts) == spawner
    assert spawner.num_fds() == before


@needs_linux("adopting orphans")
async def test_what_a_script_leaves_runs_on_and_becomes_no_zombie(
    scripts: Scripts, tmp_path: Path
) -> None:
    with family(tmp_path, then="exit 0") as started:
        await output_of(scripts, str(started.script))
        spawner = await spawner_of(scripts)
        assert psutil.Process(started.pids()["daemon"]).parent() == spawner
        os.kill(started.pids()["daemon"], signal.SIGKILL)
        await until(lambda: not psutil.pid_exists(started.pids()["daemon"]))
        scripts.close()
        await until(lambda: not spawner.is_running())
        assert started.running() == {"child"}


async def test_a_background_program_can_print_after_the_agent_has_ended(
    scripts: Scripts, tmp_path: Path
) -> None:
    spawner = await spawner_of(scripts)
    with gate(tmp_path) as wait:
        await output_of(scripts, "sh", "-c", f"({wait}; seq 99999 && : > {tmp_path}/done) &")
        spawner.terminate()
        scripts.close()
        await until(lambda: spawner.cwd() == "/")
    await until(lambda: (tmp_path / "done").exists() and not spawner.is_running())


async def test_a_handler_gets_all_its_input_after_the_agent_has_ended(
    scripts: Scripts, tmp_path: Path
) -> None:
    spawner = await spawner_of(scripts)
    output = io.BytesIO()
    errors = io.BytesIO()
    with gate(tmp_path) as wait:
        words = ["sh", "-c", f"echo a; echo b >&2; {wait}; tee {tmp_path}/got"]
        async with asyncio.TaskGroup() as group:
            call = scripts.run_handler(words, output, errors, stdin=bytes(10**6), variables={})
            task = group.create_task(call)
            await until(lambda: output.tell() == 4)
            task.cancel()
        scripts.close()
        await until(lambda: spawner.cwd() == "/")
    await until(lambda: not spawner.is_running())
    assert errors.getvalue() == b"b\n"
    assert (tmp_path / "got").stat().st_size == 10**6


@pytest.mark.slow
async def test_a_script_that_leaks_programs_costs_no_other_program_its_output(
    scripts: Scripts, tmp_path: Path
) -> None:
    spawner = await spawner_of(scripts)
    before = spawner.num_fds()
    with gate(tmp_path) as wait:
        await output_of(scripts, "sh", "-c", f"({wait}; echo && : > {tmp_path}/done) &")
        leaks = [
            output_of(scripts, "sh", "-c", "sleep 120 & echo $!") for _ in range(DRAINED_MAX + 5)
        ]
        pids = await asyncio.gather(*leaks[:130]) + await asyncio.gather(*leaks[130:])
        used = spawner.num_fds() - before
        for pid in pids:
            os.kill(int(pid), signal.SIGKILL)
    assert used == DRAINED_MAX
    await until((tmp_path / "done").exists)


@pytest.mark.parametrize(
    "with_spawner",
    [False, pytest.param(True, marks=needs_linux("F_SETSIG"))],
    ids=["alone", "with its spawner"],
)
def test_a_killed_agent_leaves_no_script(tmp_path: Path, with_spawner: bool) -> None:
    with family(tmp_path) as started:
        words = [sys.executable, "-c", AGENT, str(started.script)]
        with subprocess.Popen(words, process_group=0) as agent:
            try:
                started.wait_for_start()
                spawner = psutil.Process(started.pids()["program"]).ppid()
                if with_spawner:
                    os.kill(agent.pid, signal.SIGSTOP)
                    os.kill(spawner, signal.SIGKILL)
            finally:
                os.killpg(agent.pid, signal.SIGKILL)
        wait_until(lambda: not started.running() & GROUP, "the end of the group")
        wait_until(lambda: not is_running(spawner), "the end of the spawner")


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["dead", "hanging"])
@needs_linux("F_SETSIG")
async def test_a_broken_spawner_is_replaced_and_its_scripts_end_without_a_result(
    scripts: Scripts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    monkeypatch.setattr(module, "REAP_SECONDS", 0.05)
    spawner = await spawner_of(scripts)
    with family(tmp_path) as started:
        async with asyncio.TaskGroup() as group:
            cancelled = group.create_task(output_of(scripts, "sleep", "300"))

            async def break_spawner() -> None:
                await until(lambda: len(started.pids()) == 3)
                spawner.send_signal(number)
                cancelled.cancel()

            group.create_task(break_spawner())
            with pytest.raises(Overloaded):
                await output_of(scripts, str(started.script))
        await until(lambda: not started.running() & GROUP and not spawner.is_running())
    assert await spawner_of(scripts) != spawner
