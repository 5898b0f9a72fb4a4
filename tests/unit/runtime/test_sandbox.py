"""The sandbox, with real child processes. A job that reads a named pipe runs until that closes."""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import psutil
import pytest

from registry.errors import InvalidInput, LocalProtocolError, OverLimit, Overloaded, Unavailable
from registry.http.responses.errors import to_response
from registry.rpc.faults import error_of, fault_of
from registry.runtime import memory, sandbox
from registry.runtime.sandbox import in_sandbox
from registry.testing.process import wait_until
from support.agents.stubborn import is_running
from support.inputs import sandbox_jobs as jobs
from support.inputs.sandbox_jobs import Point
from support.platforms.linux import needs_linux


@pytest.fixture
def no_idle_children(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sandbox, "_idle", {False: [], True: []})
    monkeypatch.setattr(sandbox, "IDLE_S", 0.01)


@asynccontextmanager
async def long_job(team: str, directory: Path) -> AsyncIterator[asyncio.Task[str]]:
    os.mkfifo(path := directory / team)
    async with asyncio.TaskGroup() as tasks:
        job = tasks.create_task(in_sandbox(team, jobs.read, str(path)))
        with await asyncio.to_thread(path.open, "w"):
            yield job


async def test_arguments_and_results_have_their_annotated_types() -> None:
    data = os.urandom(1 << 20)
    assert await in_sandbox("a", jobs.moved, (Point(1, data),)) == [Point(2, data)]
    assert await in_sandbox("a", jobs.moved, (Point(1),), 5) == [Point(6)]


def test_event_loops_share_a_child_and_replace_a_dead_one() -> None:
    child = asyncio.run(in_sandbox("a", jobs.pid))
    assert asyncio.run(in_sandbox("b", jobs.pid)) == child != os.getpid()
    os.kill(child, signal.SIGKILL)
    wait_until(lambda: not is_running(child), "the end of the child")
    assert asyncio.run(in_sandbox("a", jobs.pid)) != child


@pytest.mark.parametrize(
    ("how", "text"),
    [
        ("cpu", "CPU time"),
        pytest.param("memory", "memory", marks=needs_linux("limits on memory")),
        ("stack", "nesting"),
        ("crash", "nesting"),
        ("result", "64 MiB"),
    ],
)
async def test_a_job_over_a_limit_is_a_bad_request(
    how: str, text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if how == "cpu":
        monkeypatch.setattr(sandbox, "CPU_S_MAX", 0.05)
    with pytest.raises(OverLimit, match=text) as raised:
        await in_sandbox("a", jobs.fail, how)
    assert to_response(error_of(fault_of(raised.value))).status == 400


async def test_only_invalid_input_is_reported_with_its_text() -> None:
    with pytest.raises(InvalidInput, match=r"^line 3: \?$"):
        await in_sandbox("a", jobs.fail, "invalid")
    with pytest.raises(InvalidInput, match="UTF-8"):
        await in_sandbox("a", jobs.fail, "\ud800")
    with pytest.raises(LocalProtocolError, match=r"KeyError at .*sandbox_jobs:\d+") as raised:
        await in_sandbox("a", jobs.fail, "hunter2")
    assert "hunter2" not in str(raised.value)


@pytest.mark.usefixtures("no_idle_children")
async def test_a_child_inherits_nothing(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", "secret")
    with (tmp_path / "store").open("w") as file:
        os.set_inheritable(file.fileno(), True)
        variables, files, core_bytes_max = await in_sandbox("a", jobs.surroundings)
    assert "CONSUL_HTTP_TOKEN" not in variables
    assert file.name not in files
    assert core_bytes_max == 0


@pytest.mark.usefixtures("no_idle_children")
def test_an_idle_child_ends_and_is_collected() -> None:
    child = asyncio.run(in_sandbox("a", jobs.pid))
    wait_until(lambda: not psutil.pid_exists(child), "the end of the child")


@pytest.mark.usefixtures("no_idle_children")
@pytest.mark.parametrize("program", [shutil.which("false"), "/missing"])
async def test_a_failed_start_is_not_blamed_on_the_input(
    program: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "executable", program)
    with pytest.raises(Unavailable, match=program):
        await in_sandbox("a", jobs.pid)


def test_a_busy_child_dies_with_its_parent(tmp_path: Path) -> None:
    os.mkfifo(path := tmp_path / "pipe")
    program = f"""if True:
        import asyncio, sys
        sys.path = {sys.path!r}
        from registry.runtime.sandbox import in_sandbox
        from support.inputs.sandbox_jobs import pid, read
        print(asyncio.run(in_sandbox("a", pid)), flush=True)
        asyncio.run(in_sandbox("a", read, {str(path)!r}))
    """
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as parent:
        child = int(parent.stdout.readline())
        with path.open("w"):
            parent.kill()
            wait_until(lambda: not is_running(child), "the end of the child")


@pytest.mark.parametrize("cancels", [False, True])
async def test_a_team_waits_only_for_its_own_jobs(cancels: bool, tmp_path: Path) -> None:
    async with asyncio.TaskGroup() as tasks, long_job("hostile", tmp_path) as first:
        more = [tasks.create_task(in_sandbox("hostile", jobs.pid)) for _ in range(20)]
        await in_sandbox("quiet", jobs.pid)
        if cancels:
            first.cancel()
            more.pop(0).cancel()
        for _ in range(20):
            await in_sandbox("quiet", jobs.pid)
        assert not any(each.done() for each in more)


@needs_linux("limits on memory")
async def test_costly_teams_together_leave_a_child_to_the_others(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(memory, "children_max", lambda: 2)
    for team in "ab":
        with pytest.raises(OverLimit):
            await in_sandbox(team, jobs.fail, "memory")
    child = await in_sandbox("quiet", jobs.pid)
    async with asyncio.TaskGroup() as tasks, long_job("a", tmp_path):
        second = tasks.create_task(in_sandbox("b", jobs.pid))
        for _ in range(3):
            assert await in_sandbox("quiet", jobs.pid) == child
        assert not second.done()


@needs_linux("limits on memory")
async def test_a_small_agent_has_one_child_that_all_teams_can_use(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sandbox, "_idle", {False: [], True: []})
    monkeypatch.setattr(memory, "limit_bytes", lambda: 256 << 20)
    monkeypatch.setattr(memory, "_own_bytes", lambda: 60 << 20)
    sizes_mib = {"greedy": 200, "quiet": 60, "other": 60}
    calls = (in_sandbox(team, jobs.allocate, size << 20) for team, size in sizes_mib.items())
    refusal, child, same_child = await asyncio.gather(*calls, return_exceptions=True)
    assert isinstance(refusal, OverLimit)
    assert "128 MiB" in str(refusal)
    assert child == same_child == await in_sandbox("greedy", jobs.pid)


@pytest.mark.parametrize(
    ("limit_mib", "own_mib", "children", "job_mib"),
    [(256, 60, 1, 128), (256, 140, 1, 84), (1024, 200, 2, 256), (65536, 200, 4, 512)],
)
def test_the_budget_follows_the_limit(
    monkeypatch: pytest.MonkeyPatch, limit_mib: int, own_mib: int, children: int, job_mib: int
) -> None:
    monkeypatch.setattr(memory, "limit_bytes", lambda: limit_mib << 20)
    monkeypatch.setattr(memory, "_own_bytes", lambda: own_mib << 20)
    assert (memory.children_max(), memory.job_bytes_max()) == (children, job_mib << 20)


@pytest.mark.parametrize(
    ("groups", "files", "limits"),
    [
        ("0::/", {"memory.max": "7", "memory.high": "max"}, [7]),
        ("0::/a/b", {"a/b/memory.max": "max", "a/memory.high": "7", "c/memory.max": "1"}, [7]),
        ("5:cpu:/\n4:memory:/a\n0::/", {"memory/a/memory.limit_in_bytes": "7"}, [7]),
        ("4:memory:/docker/1f", {"memory/memory.limit_in_bytes": "7"}, [7]),
        ("", {}, []),
    ],
    ids=["v2-container", "v2-slice", "v1-host", "v1-container", "none"],
)
def test_the_limits_of_the_cgroup_are_found(
    tmp_path: Path, groups: str, files: dict[str, str], limits: list[int]
) -> None:
    texts = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in {"proc/self/cgroup": groups, **texts}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert list(memory.cgroup_limits(f"{tmp_path}/")) == limits


async def test_a_full_queue_drops_jobs_of_the_team_that_has_the_most(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(memory, "children_max", lambda: 1)
    monkeypatch.setattr(sandbox, "QUEUED_BYTES_MAX", 1 << 20)
    async with long_job("hostile", tmp_path):
        teams = ["quiet", *["hostile"] * 20]
        calls = (in_sandbox(team, jobs.pid, bytes(100_000)) for team in teams)
        results = asyncio.gather(*calls, return_exceptions=True)
    quiet, *hostile = await results
    assert isinstance(quiet, int)
    assert sum(isinstance(each, Overloaded) for each in hostile) == 12
