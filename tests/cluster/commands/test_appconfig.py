"""The configuration of an application, in a real agent and with a program."""

import os
import signal
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import pytest

from registry.client import Response
from registry.testing.process import AgentProcess, wait_until

#: Logs its variables when it starts, and the signals that it receives.
PROGRAM = """
trap 'echo "end $DB_HOST" >> "$LOG"; exit 5' TERM
trap 'echo "hup $DB_HOST" >> "$LOG"' HUP
echo "begin $DB_HOST $LEVEL" >> "$LOG"
while :; do sleep 0.02; done
"""


def get(agent: AgentProcess, query: str = "", **more: Any) -> Response:
    return agent.client.get(f"/v1/appconfig/web?profile=prod{query}", **more)


def release(agent: AgentProcess, domain: str) -> None:
    files = {
        "_shared/default.yaml": "level: info",
        "web/default.yaml": f"db: {{host: db.{domain}}}",
        "web/prod.yaml": "level: warn",
    }
    agent.client.put("/v1/release/apply", json_body={"Files": files})


@pytest.mark.essential
@pytest.mark.slow
def test_one_request_and_a_program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with AgentProcess(tmp_path, arguments=["-dev"]) as agent:
        monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.http_address)
        release(agent, "one")
        first = get(agent)
        assert first.json() == {"db": {"host": "db.one"}, "level": "warn"}
        etag = {"If-None-Match": first.headers["etag"]}
        assert get(agent, headers=etag, accept=(304,)).body == b""
        check_waiting(agent, first)
        check_program(agent, tmp_path)


def check_waiting(agent: AgentProcess, first: Response) -> None:
    """Only a release ends the wait, not a change in the KV store."""
    answers: list[Response] = []

    def wait() -> None:
        headers = {"If-None-Match": first.headers["etag"]}
        answers.append(get(agent, f"&index={first.index}&wait=1m", headers=headers, timeout=80))

    waiting = threading.Thread(target=wait)
    waiting.start()
    agent.client.kv_put("config/web/default/db/host", b"x")
    release(agent, "two")
    waiting.join(20)
    assert [answer.json()["db"]["host"] for answer in answers] == ["db.two"]
    assert answers[0].index > first.index


def check_program(agent: AgentProcess, tmp_path: Path) -> None:
    """The program gets the configuration, is restarted after a change, and receives signals."""
    registry = [sys.executable, "-m", "registry", "appconfig"]
    rendered = subprocess.run(
        [*registry, "render", "web", "-profile=prod", "-format=env"],
        capture_output=True,
        check=True,
    )
    assert rendered.stdout == b"LEVEL=warn\nDB_HOST=db.two\n"
    log = tmp_path / "program.log"
    log.touch()
    said = tmp_path / "said.log"

    def lines(*expected: str) -> None:
        wait_until(
            lambda: tuple(log.read_text().splitlines()) == expected,
            lambda: f"{expected}; there is {log.read_text()!r}; said {said.read_text()!r}",
        )

    options = ["web", "-profile=prod", "-settle=50ms", "-grace=20s"]
    options += ["-env=DB_HOST,LEVEL", "-cache=off"]
    with said.open("wb") as errors:
        process = subprocess.Popen(
            [*registry, "exec", *options, "--", "/bin/sh", "-c", PROGRAM],
            stdin=subprocess.DEVNULL,
            stderr=errors,
            env={**os.environ, "LOG": str(log)},
        )
    try:
        lines("begin db.two warn")
        release(agent, "three")
        restarted = ("begin db.two warn", "end db.two", "begin db.three warn")
        lines(*restarted)
        agent.client.put("/v1/release/apply", json_body={"Remove": "default", "Force": True})
        wait_until(lambda: "there is no configuration" in said.read_text(), "the error message")
        process.send_signal(signal.SIGHUP)
        lines(*restarted, "hup db.three")
        process.send_signal(signal.SIGTERM)
        assert process.wait(20) == 5
        lines(*restarted, "hup db.three", "end db.three")
    finally:
        process.kill()
        process.wait()
