"""`operator migrate`, and what the other commands and endpoints say about a log engine."""

from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from registry.client import ApiError
from registry.errors import NotServing
from registry.testing.command_line import Outcome, RunCommand, Stub
from registry.testing.process import wait_until
from support.log_engines.switched_engine import agent_with_engine


@pytest.mark.slow
def test_there_and_back_with_an_outage(cli: RunCommand, tmp_path: Path) -> None:
    with agent_with_engine(tmp_path, telemetry={"prometheus_retention_time": "1m"}) as agent:

        def run(command: str, *words: str) -> Outcome:
            return cli(*command.split(), f"-http-addr={agent.http_address}", *words)

        def get(path: str) -> Any:
            return agent.client.get(f"/v1/{path}").json()

        def metrics() -> str:
            return agent.client.get("/v1/agent/metrics", {"format": "prometheus"}).text

        assert "log_engine_" not in metrics()
        assert "log_engine" not in run("info").out
        assert "cannot migrate to nothing: server" in run("operator migrate -to=nothing").err
        assert "is now on switched" in run("operator migrate -to=switched").out
        assert "is already on switched" in run("operator migrate -to=switched").out
        log = get("operator/log")
        assert get("operator/autopilot/state")["Log"] == log
        assert not run("operator raft list-peers").err
        with patch("sys.stderr.isatty", return_value=True):
            assert "switched is available" in run("operator raft list-peers").err
        assert "log_engine_available 1" in metrics()

        (tmp_path / "down").touch()
        wait_until(lambda: not get("status/leader"), "the leader resigns")
        assert "db.example refuses" in run("operator raft list-peers").err
        assert "problem = ConnectionError: db.example refuses" in run("info").out
        assert "log_engine_available 0" in metrics()
        with pytest.raises(ApiError, match="No cluster leader: the log engine switched is unavail"):
            get("operator/autopilot/health")
        (tmp_path / "down").unlink()
        wait_until(lambda: get("status/leader"), "a leader")

        back = run("operator migrate -to=raft")
        assert f'You may now delete the old log "{log["Name"]}" from switched.' in back.out
        assert "Log" not in get("operator/autopilot/state")
        assert "log_engine_in_use 0" in metrics()

        for to in ("switched", "raft", "switched"):  # terms above 2 ** 32
            assert run("operator migrate", f"-to={to}").status == 0
        file = str(tmp_path / "backup.snap")
        assert run("snapshot save", file).status == run("snapshot restore", file).status == 0
        assert "5000000002" in cli("snapshot", "inspect", file).out.split()


@pytest.mark.slow
def test_an_operator_gets_the_reason_while_the_leader_resigns(tmp_path: Path) -> None:
    acl = {"enabled": True, "default_policy": "allow", "tokens": {"master": "root"}}
    with agent_with_engine(tmp_path, acl=acl, performance={}) as agent:
        agent.client.put("/v1/operator/migrate", {"to": "switched"})
        (tmp_path / "down").touch()

        def error() -> Any:
            return agent.client.get("/v1/operator/log", {"token": "root"}).json()["Problem"]

        wait_until(lambda: error() and not agent.client.get("/v1/status/leader").json(), "outage")


def test_the_old_log_stays_while_a_server_is_behind(cli: RunCommand, stub: Stub) -> None:
    stub.answer("GET /v1/operator/log", {"Engine": "etcd", "Name": "old"})
    stub.answer("PUT /v1/operator/migrate", {"Name": "", "ServersBehind": ["b", "c"]})
    assert cli("operator", "migrate", "-to=raft") == (
        2,
        "Checking all servers, then moving from etcd to raft...\n"
        "The log is now on raft.\n"
        "These servers have not confirmed it: b, c. Repeat this command to ask again.\n"
        'Once they have, you may delete the old log "old" from etcd.\n',
        "",
    )


@pytest.mark.parametrize(
    ("status", "text", "expected"),
    [
        (403, "Permission denied", "acl.tokens.agent_recovery"),
        (500, str(NotServing()), "acl.tokens.agent_recovery"),
        (400, "cannot take over: it has a leader", "it has a leader"),
    ],
    ids=["waiting", "stopped", "refused"],
)
def test_take_over_names_the_token_that_it_needs(
    cli: RunCommand, stub: Stub, status: int, text: str, expected: str
) -> None:
    stub.answer("PUT /v1/agent/take-over", text, status=status)
    result = cli("operator", "take-over")
    assert result.status == 1
    assert expected in result.err


def test_list_peers_names_the_problems_of_all_servers(cli: RunCommand, stub: Stub) -> None:
    peer = {"Node": "a", "ID": "1", "Address": "", "Voter": True, "ProtocolVersion": "3"}
    stub.answer("GET /v1/operator/raft/configuration", {"Servers": [peer | {"Leader": True}]})
    log = {"Engine": "etcd", "Available": True, "Warnings": ["Unsafe."]}
    stub.answer("GET /v1/operator/log", log)
    failing = {"Name": "b", "LogEngine": {"Problem": "wrong password", "Warnings": ["Unsafe."]}}
    stub.answer("GET /v1/operator/autopilot/state", {"Servers": {"1": {"Name": "a"}, "2": failing}})
    assert cli("operator", "raft", "list-peers").err == (
        "b cannot use the log engine: wrong password\nWarning: Unsafe.\n"
    )


def test_the_engine_must_be_named(cli: RunCommand) -> None:
    assert "-to is required" in cli("operator", "migrate").err
