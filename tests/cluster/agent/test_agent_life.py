"""A real agent from start to stop: changed files, signals, restarts and scripts."""

import json
import os
import signal
import socket
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from registry.client import ApiError
from registry.testing.process import AgentProcess, wait_until
from support.agents.stubborn import is_running
from support.runs.campaign import assert_in_time

#: The agent loads an edited file within a second; the rest is a reserve for busy machines.
PICKED_UP_S = 10.0


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[AgentProcess]:
    extra = {"enable_script_checks": True, "pid_file": str(tmp_path / "agent.pid")}
    running = AgentProcess(tmp_path, config=extra)
    running.start()
    try:
        yield running
    finally:
        running.kill()
        assert "Traceback" not in running.log_path.read_text(errors="replace")


def services(agent: AgentProcess) -> dict[str, Any]:
    found: dict[str, Any] = agent.client.get("/v1/agent/services").json()
    return found


def status_of(agent: AgentProcess, check_id: str) -> str:
    checks = agent.client.get("/v1/agent/checks").json()
    return str(checks.get(check_id, {}).get("Status", ""))


def port_of(agent: AgentProcess, service_id: str) -> int | None:
    port: int | None = services(agent).get(service_id, {}).get("Port")
    return port


def put(agent: AgentProcess, path: str, body: object = None) -> None:
    data = b"" if body is None else json.dumps(body).encode()
    agent.client.request("PUT", path, body=data)


def log_of(agent: AgentProcess) -> str:
    return agent.log_path.read_text(errors="replace")


# Files


@pytest.mark.essential
def test_an_edit_reloads_services_and_keeps_check_states(agent: AgentProcess) -> None:
    web: dict[str, Any] = {"name": "web", "port": 80, "check": {"ttl": "1h"}}
    db: dict[str, Any] = {"name": "db", "port": 5432}
    agent.write_config("web.json", {"service": web})
    path = agent.write_config("db.json", {"service": db})
    wait_until(lambda: {"web", "db"} <= services(agent).keys(), "added", seconds=PICKED_UP_S)
    put(agent, "/v1/agent/check/pass/service:web?note=ok")
    wait_until(lambda: status_of(agent, "service:web") == "passing", "the check passes")

    agent.write_config("db.json", {"service": db | {"port": 5433}})
    wait_until(lambda: port_of(agent, "db") == 5433, "edited", seconds=PICKED_UP_S)
    assert status_of(agent, "service:web") == "passing"  # not affected by the other file

    agent.write_config("web.json", {"service": web | {"port": 81}})
    wait_until(lambda: port_of(agent, "web") == 81, "edited", seconds=PICKED_UP_S)
    assert status_of(agent, "service:web") == "passing"  # kept by the changed service

    path.unlink()
    wait_until(lambda: "db" not in services(agent), "removed", seconds=PICKED_UP_S)
    wait_until(
        lambda: agent.client.get("/v1/catalog/service/db").json() == [], "gone from the catalog"
    )
    assert status_of(agent, "service:web") == "passing"


@pytest.mark.slow
def test_an_edit_while_the_agent_starts_is_not_missed(tmp_path: Path) -> None:
    starting = AgentProcess(tmp_path, arguments=("-dev",))
    starting.start(wait=False)
    try:
        # It has read its files, but does not watch them yet.
        wait_until(lambda: "Started HTTP server" in starting.log_tail(), "a listener")
        starting.write_config("web.json", {"service": {"name": "web", "port": 80}})
        wait_until(starting.is_ready, "a ready agent")
        wait_until(lambda: port_of(starting, "web") == 80, "picked up", seconds=PICKED_UP_S)
    finally:
        starting.kill()


@pytest.mark.slow
def test_an_invalid_file_is_reported_and_the_others_apply(agent: AgentProcess) -> None:
    agent.write_config("web.json", {"service": {"name": "web", "port": 80}})
    wait_until(lambda: port_of(agent, "web") == 80, "added", seconds=PICKED_UP_S)
    bad = agent.write_config("bad.json", '{\n "service": {"name": "db",\n  "port": "x"}\n}')
    expected = f"{bad}:3: service.port must be a number"
    wait_until(lambda: expected in log_of(agent), f"the log line: {expected}", seconds=PICKED_UP_S)
    agent.write_config("web.json", {"service": {"name": "web", "port": 81}})
    with pytest.raises(ApiError, match=r"service\.port must be a number"):
        put(agent, "/v1/agent/reload")
    assert port_of(agent, "web") == 81
    bad.unlink()
    put(agent, "/v1/agent/reload")


@pytest.mark.slow
def test_settings_that_need_a_restart_are_reported(agent: AgentProcess) -> None:
    def waiting() -> list[str]:
        found: list[str] = agent.client.get("/v1/internal/ui/overview").json()["WaitsForRestart"]
        return found

    assert waiting() == []
    path = agent.write_config("more.json", {"max_query_time": "20m", "log_level": "info"})
    wait_until(lambda: waiting() == ["max_query_time"], "the report", seconds=PICKED_UP_S)
    agent.write_config("web.json", {"service": {"name": "web"}})
    wait_until(lambda: "web" in services(agent), "another reload", seconds=PICKED_UP_S)
    assert waiting() == ["max_query_time"]
    path.unlink()
    wait_until(lambda: waiting() == [], "undone", seconds=PICKED_UP_S)


@pytest.mark.slow
def test_a_reload_does_not_run_a_watch_again(agent: AgentProcess, tmp_path: Path) -> None:
    fired = tmp_path / "fired"
    script = f'cat > /dev/null; echo "$CONSUL_INDEX" >> {fired}'
    watch = {"type": "key", "key": "k", "args": ["sh", "-c", script]}

    def count() -> int:
        return len(fired.read_text().splitlines()) if fired.exists() else 0

    agent.client.kv_put("k", b"1")
    agent.write_config("watch.json", {"watches": [watch]})
    wait_until(lambda: count() == 1, "the watch fires", seconds=PICKED_UP_S)
    put(agent, "/v1/agent/reload")
    agent.client.kv_put("k", b"2")
    changed = str(agent.client.get("/v1/kv/k").index)
    wait_until(lambda: changed in fired.read_text().split(), "the watch fires on a change")
    assert count() == 2


# Signals


def test_sighup_reloads_and_sigterm_ends_cleanly(agent: AgentProcess, tmp_path: Path) -> None:
    assert agent.process is not None
    pid_file = tmp_path / "agent.pid"
    assert pid_file.read_text() == f"{agent.process.pid}\n"
    agent.process.send_signal(signal.SIGHUP)
    wait_until(lambda: "reload: nothing has changed" in log_of(agent), "a reload by SIGHUP")
    assert agent.stop() == 0
    assert not pid_file.exists()
    assert "Gracefully shutting down agent" in log_of(agent)
    assert "agent: Consul agent running!" in log_of(agent)


@pytest.mark.slow
def test_the_pid_file_belongs_to_the_agent_that_has_the_ports(tmp_path: Path) -> None:
    pid_file = tmp_path / "data" / "pid"
    client = AgentProcess(tmp_path, arguments=(), config={"pid_file": str(pid_file)})
    client.write_config("socket.json", {"addresses": {"http": "unix://data/http.sock"}})
    assert not pid_file.parent.exists()
    try:
        client.start(wait=False)
        wait_until(lambda: "agent running!" in log_of(client), "the start")
        again = ("agent", f"-config-dir={client.config_dir}", "-http-port=-1")
        assert "in use" in client.run(*again, status=1)
        assert client.process is not None
        assert pid_file.read_text() == f"{client.process.pid}\n"
    finally:
        client.kill()


@pytest.mark.slow
def test_sigint_stops_a_server_cleanly(agent: AgentProcess) -> None:
    assert agent.process is not None
    agent.process.send_signal(signal.SIGINT)
    assert agent.process.wait(20) == 0


@pytest.mark.slow
def test_a_second_sigint_stops_immediately(agent: AgentProcess, tmp_path: Path) -> None:
    assert agent.process is not None
    # The log stream is an open request, and the agent gives it a moment to end when it stops.
    with socket.create_connection(("127.0.0.1", agent.ports["http"]), timeout=20) as sock:
        sock.sendall(b"GET /v1/agent/monitor HTTP/1.1\r\nHost: x\r\n\r\n")
        assert sock.recv(100).startswith(b"HTTP/1.1 200")
        agent.process.send_signal(signal.SIGINT)
        wait_until(lambda: "Gracefully shutting down agent" in log_of(agent), "the first is seen")
        agent.process.send_signal(signal.SIGINT)
        assert agent.process.wait(20) == 1
    assert "Caught second signal" in log_of(agent)
    assert not (tmp_path / "agent.pid").exists()


@pytest.mark.slow
def test_the_log_is_also_written_to_a_file(tmp_path: Path) -> None:
    path = tmp_path / "log" / "agent.log"
    path.parent.mkdir()
    with AgentProcess(tmp_path / "agent", arguments=("-dev", f"-log-file={path}")):
        wait_until(
            lambda: any("New leader elected" in file.read_text() for file in path.parent.iterdir()),
            "the line in the file",
        )


# Restarts


@pytest.mark.essential
@pytest.mark.parametrize("how", ["stop", "kill"])
@pytest.mark.slow
def test_registrations_survive_a_restart(agent: AgentProcess, how: str) -> None:
    put(agent, "/v1/agent/service/register", {"Name": "web", "Port": 80, "Check": {"TTL": "1h"}})
    put(agent, "/v1/agent/check/register", {"Name": "disk", "TTL": "1h"})
    put(agent, "/v1/agent/check/pass/service:web?note=fine")
    wait_until(lambda: status_of(agent, "service:web") == "passing", "the check passes")
    before = services(agent)["web"]
    # Check results are written with a delay, so a crash can lose the last ones.
    states = agent.data_dir / "check-states"
    wait_until(lambda: states.exists() and b"fine" in states.read_bytes(), "a stored report")
    getattr(agent, how)()
    agent.start()
    assert services(agent)["web"] == before
    assert status_of(agent, "service:web") == "passing"
    assert status_of(agent, "disk") == "critical"
    put(agent, "/v1/agent/service/deregister/web")
    agent.stop()
    agent.start()
    assert "web" not in services(agent)
    assert status_of(agent, "service:web") == ""


# Scripts


def script_with_a_child(pid_file: Path) -> list[str]:
    """Return a script that starts a child, writes its process id, and ignores every timeout."""
    return ["sh", "-c", f"sleep 600 & echo $! > {pid_file}.new; mv {pid_file}.new {pid_file}; wait"]


def child_of(pid_file: Path) -> int:
    wait_until(pid_file.exists, "the script runs", seconds=PICKED_UP_S)
    return int(pid_file.read_text())


@pytest.mark.parametrize("ended_by", ["timeout", "deregister", "stop"])
@pytest.mark.slow
def test_children_of_a_script_are_killed_with_it(
    agent: AgentProcess, tmp_path: Path, ended_by: str
) -> None:
    pid_file = tmp_path / "child"
    timeout = "500ms" if ended_by == "timeout" else "60s"
    check = {"Name": "slow", "Interval": "1s", "Timeout": timeout}
    put(agent, "/v1/agent/check/register", check | {"Args": script_with_a_child(pid_file)})
    child = child_of(pid_file)
    try:
        if ended_by == "deregister":
            put(agent, "/v1/agent/check/deregister/slow")
        elif ended_by == "stop":
            assert agent.stop() == 0
        wait_until(lambda: not is_running(child), f"the child {child} is gone", seconds=PICKED_UP_S)
    finally:
        if is_running(child):
            os.kill(child, signal.SIGKILL)


@pytest.mark.slow
def test_an_edit_is_loaded_within_a_second(agent: AgentProcess) -> None:
    started = time.monotonic()
    agent.write_config("web.json", {"service": {"name": "web", "port": 81}})
    wait_until(partial(has_port, agent, 81), "the new port")
    assert_in_time(time.monotonic() - started, 1, "the reload")


def has_port(agent: AgentProcess, port: int) -> bool:
    return port_of(agent, "web") == port
