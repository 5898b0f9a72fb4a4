"""Docker checks, against a server that answers like Docker's API."""

import asyncio
import json
import re
import struct
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from registry.agent.checks.docker import DockerRunner
from registry.hooks import CheckResult, CheckStatus
from registry.values.definitions import CheckDefinition
from registry.values.text.durations import SECOND
from support.agents.probes import run_once, with_runner
from support.timing.waiting import until

CREATE = "POST /containers/web/exec"
START = "POST /exec/e1/start"
INSPECT = "GET /exec/e1/json"


def frame(data: bytes, stream: int = 1) -> bytes:
    return struct.pack("!BxxxI", stream, len(data)) + data


class Engine:
    """Sends its responses in small pieces, so that they split the headers of frames."""

    def __init__(self) -> None:
        self.requests: dict[str, bytes] = {}
        self.hangs = False
        self.responses = {
            CREATE: (201, b'{"Id": "e1"}'),
            START: (200, frame(b"out\n") + frame(b"") + frame(b"err\n", 2)),
            INSPECT: (200, b'{"Running": false, "ExitCode": 0}'),
        }

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            line = head.partition(" HTTP/")[0]
            size = re.search(r"Content-Length: (\d+)", head)
            self.requests[line] = await reader.readexactly(int(size[1]) if size else 0)
            code, body = self.responses.get(line, (404, b"page not found"))
            writer.write(b"HTTP/1.1 %d Status\r\n\r\n" % code)
            for at in range(0, len(body), 5):
                writer.write(body[at : at + 5])
                await asyncio.sleep(0)
            if self.hangs and line.endswith("/start"):
                await reader.read()


@pytest.fixture
async def engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Engine]:
    monkeypatch.chdir(tmp_path)  # the full path may be too long for a socket
    monkeypatch.setenv("DOCKER_HOST", "unix://docker.sock")
    monkeypatch.setenv("PATH", "/nonexistent")
    engine = Engine()
    async with await asyncio.start_unix_server(engine.serve, "docker.sock"):
        yield engine


def runner_of(**fields: Any) -> DockerRunner:
    fields = {"docker_container_id": "web", "args": ("curl", "-s"), **fields}
    return DockerRunner(CheckDefinition(id="d", **fields))


async def run(**fields: Any) -> CheckResult:
    with with_runner(runner_of(**fields)) as runner:
        return await run_once(runner)


@pytest.mark.parametrize(("code", "status"), [(0, "passing"), (1, "warning"), (126, "critical")])
async def test_the_exit_status_decides(engine: Engine, code: int, status: CheckStatus) -> None:
    engine.responses[INSPECT] = 200, b'{"Running": false, "ExitCode": %d}' % code
    assert await run() == CheckResult(status, "out\nerr\n")
    assert json.loads(engine.requests[CREATE])["Cmd"] == ["curl", "-s"]


@pytest.mark.parametrize("shell", ["", "/bin/bash"])
@pytest.mark.parametrize("args", [["/health"], ["/my checks/$1"], ["sh", "-c", "a | b"]])
async def test_arguments_are_run_as_they_are(engine: Engine, args: list[str], shell: str) -> None:
    await run(args=tuple(args), shell=shell)
    assert json.loads(engine.requests[CREATE])["Cmd"] == args


async def test_docker_over_tcp(monkeypatch: pytest.MonkeyPatch) -> None:
    async with await asyncio.start_server(Engine().serve, "127.0.0.1", 0) as server:
        monkeypatch.setenv("DOCKER_HOST", f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        assert await run() == CheckResult("passing", "out\nerr\n")


async def test_only_the_end_of_the_output_is_kept(engine: Engine) -> None:
    engine.responses[START] = 200, frame(b"a" * 904) + frame(b"b" * 4096)
    assert (await run()).output == "Captured 4096 of 5000 bytes\n...\n" + "b" * 4096


async def test_a_timeout_shows_the_output_so_far(engine: Engine) -> None:
    engine.hangs = True
    with with_runner(runner_of()) as runner:
        async with asyncio.TaskGroup() as group:
            running = group.create_task(runner.run())
            expected = CheckResult("critical", "Timed out (1s) running check\n\nout\nerr\n")
            await until(lambda: runner.timed_out(SECOND) == expected)
            assert running.cancel()


def give_id(engine: Engine, exec_id: str, *, is_running: bool) -> None:
    """Let Docker create the next program with this id."""
    engine.responses[CREATE] = 201, json.dumps({"Id": exec_id}).encode()
    engine.responses[f"POST /exec/{exec_id}/start"] = engine.responses[START]
    state = {"Running": is_running, "ExitCode": None if is_running else 0}
    engine.responses[f"GET /exec/{exec_id}/json"] = 200, json.dumps(state).encode()


async def time_out(engine: Engine, runner: DockerRunner, exec_id: str) -> None:
    """Start a program that hangs, and cancel its run, as a timeout does."""
    give_id(engine, exec_id, is_running=True)
    engine.hangs = True
    async with asyncio.TaskGroup() as group:
        running = group.create_task(runner.run())
        await until(lambda: f"POST /exec/{exec_id}/start" in engine.requests)
        assert running.cancel()
    engine.hangs = False
    give_id(engine, "next", is_running=False)
    engine.requests.clear()


@pytest.fixture
async def stuck(engine: Engine) -> AsyncIterator[DockerRunner]:
    """A check whose programs h1, h2 and h3 have timed out."""
    with with_runner(runner_of()) as runner:
        for exec_id in "h1", "h2", "h3":
            assert (await run_once(runner)).status == "passing"  # although up to two hang
            await time_out(engine, runner, exec_id)
        yield runner


async def test_no_fourth_program_starts_while_three_hang(
    engine: Engine, stuck: DockerRunner
) -> None:
    registered_again = runner_of()
    registered_again.bind(stuck.context)
    for runner in stuck, stuck, registered_again:
        result = await run_once(runner)
        assert result.status == "critical"
        assert "3 earlier runs are still running in the container web" in result.output
    engine.responses["GET /exec/h1/json"] = 500, b"busy"
    assert (await run_once(stuck)).status == "critical"
    assert CREATE not in engine.requests


@pytest.mark.parametrize(
    "state",
    [
        (200, b'{"Running": false, "ExitCode": 137}'),
        (200, b'{"Running": false, "ExitCode": null}'),
        (404, b'{"message": "No such exec instance"}'),
    ],
    ids=["ended", "never started", "container replaced"],
)
async def test_a_check_runs_again_when_a_hanging_program_is_gone(
    engine: Engine, stuck: DockerRunner, state: tuple[int, bytes]
) -> None:
    engine.responses["GET /exec/h2/json"] = state
    assert (await run_once(stuck)).status == "passing"
    await time_out(engine, stuck, "h4")
    assert "still running" in (await run_once(stuck)).output


async def test_a_check_with_corrected_arguments_runs_at_once(stuck: DockerRunner) -> None:
    corrected = runner_of(args=("curl", "-m1"))
    corrected.bind(stuck.context)
    assert (await run_once(corrected)).status == "passing"


async def test_the_name_of_a_container_selects_no_other_endpoint(engine: Engine) -> None:
    assert (await run(docker_container_id="web/kill?")).status == "critical"
    assert list(engine.requests) == ["POST /containers/web%2Fkill%3F/exec"]


@pytest.mark.parametrize(
    ("line", "code", "body", "reason"),
    [
        (CREATE, 404, b'{"message": "No such container: web"}', "No such container: web"),
        (CREATE, 403, b"denied by a proxy", "denied by a proxy"),
        (CREATE, 200, b"<html>", "malformed"),
        (START, 409, b'{"message": "is paused"}', '{"message": "is paused"}'),
        (INSPECT, 500, b"", "500"),
        (INSPECT, 200, b'{"Running": false, "ExitCode": null}', "no exit status"),
        (INSPECT, 200, b'{"Running": true, "ExitCode": 0}', "no exit status"),
    ],
)
async def test_an_error_of_docker_is_critical(
    engine: Engine, line: str, code: int, body: bytes, reason: str
) -> None:
    engine.responses[line] = code, body
    result = await run()
    assert result.status == "critical"
    assert reason in result.output


@pytest.mark.parametrize(
    ("host", "reason"),
    [
        ("unix:///nonexistent", "dial unix /nonexistent: connect: no such file or directory"),
        ("unix:///dev/null/x", "not a directory"),
        ("ssh://me@host", "DOCKER_HOST must be"),
        ("tcp://host:port", "URL"),
    ],
)
async def test_a_check_that_cannot_reach_docker_is_critical(
    monkeypatch: pytest.MonkeyPatch, host: str, reason: str
) -> None:
    monkeypatch.setenv("DOCKER_HOST", host)
    result = await run()
    assert result.status == "critical"
    assert reason in result.output


@pytest.mark.parametrize("variable", ["DOCKER_TLS_VERIFY", "DOCKER_TLS"])
async def test_arguments_are_not_sent_in_clear_text_if_tls_is_wanted(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    monkeypatch.setenv(variable, "1")
    assert (await run()).status == "passing"  # a Unix socket needs no encryption
    engine.requests.clear()
    async with await asyncio.start_server(engine.serve, "127.0.0.1", 0) as server:
        monkeypatch.setenv("DOCKER_HOST", f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        result = await run(args=("redis-cli", "-a", "password", "ping"))
    assert (engine.requests, result.status) == ({}, "critical")
    assert variable in result.output
