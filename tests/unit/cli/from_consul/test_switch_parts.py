"""The parts of `from-consul run`: stopping servers, guarding the target, comparing answers."""

from __future__ import annotations

import shlex
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from registry.cli.command import CommandError
from registry.cli.from_consul.clusters import PLAN_PATH, AnotherRun, Source, Target
from registry.cli.from_consul.comparison import (
    Question,
    details_of,
    differences,
    expires_soon,
    rows_of,
    sample,
)
from registry.cli.from_consul.server_port import Greeting, greet
from registry.cli.from_consul.steps import OldServer, Plan
from registry.cli.from_consul.stopping import OldServers, command_line
from registry.cli.from_consul.switch import Switch
from registry.client import ApiError
from registry.testing.process import AgentProcess

PLAN = Plan(leader="a", leader_url="a:8500", term=4, servers=())


def test_a_node_name_cannot_inject_a_command() -> None:
    server = OldServer("a; reboot {address}", "10.0.0.1", 8300)
    line = command_line("stop {name} {address} '{print}'", server)
    assert shlex.split(line) == ["stop", server.name, "10.0.0.1", "{print}"]


def test_the_port_decides_whether_a_server_has_stopped() -> None:
    # Nothing accepts, so each poll stays in the backlog.
    with (
        socket.create_server(("127.0.0.1", 0), backlog=4096) as listener,
        socket.socket() as closed,
    ):
        closed.bind(("127.0.0.1", 0))
        up, down = (
            OldServer("up", *listener.getsockname()),
            OldServer("down", *closed.getsockname()),
        )
        assert OldServers().running([up, down]) == {"up"}
        old = OldServers("exit 255")
        old.stop([down])
        with pytest.raises(CommandError, match="was started again on down"):
            old.stop([down])
        with pytest.raises(CommandError, match="for up failed: exit status 3"):
            OldServers("exit 3").stop([up])


def test_a_stop_by_hand_ends_when_a_stopped_server_is_back(
    capfd: pytest.CaptureFixture[str],
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        leader, follower = (OldServer(name, *listener.getsockname()) for name in "ab")
        assert not OldServers().stop([leader], watched=[follower])
    assert "Now stop Consul on a (127.0.0.1)" in capfd.readouterr().out


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_server_without_the_bridge_refuses_the_greeting(
    agent: AgentProcess, has_tls: bool
) -> None:
    assert greet(agent.address, agent.ports["server"], has_tls=has_tls) == Greeting(False)


@pytest.fixture
def target(agent: AgentProcess) -> Iterator[Target]:
    """The shared agent with a plan, which is newer than the keys of other tests."""
    target = Target(agent.client.settings, agent.client.settings)
    target.put(PLAN_PATH, body=b'{"leader":"a","leader_url":"","term":1,"servers":[]}')
    yield target
    target.delete(PLAN_PATH)


def test_a_claim_keeps_another_run_from_writing_and_restoring(
    target: Target, tmp_path: Path
) -> None:
    snapshot = tmp_path / "a.snap"
    snapshot.write_bytes(b"".join(target.stream("/v1/snapshot")))
    first = target.replace_plan(PLAN, target.plan()[1])
    second = target.replace_plan(PLAN, first)
    with pytest.raises(AnotherRun):
        target.replace_plan(PLAN, first)
    with pytest.raises(AnotherRun):
        target.restore(snapshot, first)
    assert target.plan() == (PLAN, second)
    target.restore(snapshot, second)
    assert target.plan()[0] != PLAN
    assert target.written_key() == ""


def test_a_join_is_not_repeated_while_an_old_server_runs_again(
    target: Target, tmp_path: Path
) -> None:
    switch = Switch(
        Source(target.settings),
        target,
        OldServers(),
        validate=lambda: None,
        ignores_differences=False,
        trusts_copy=False,
        snapshot=tmp_path / "a.snap",
    )
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        seed, back = f"127.0.0.1:{closed.getsockname()[1]}", OldServer("b", *listener.getsockname())
        assert not switch._join(replace(PLAN, servers=(back,), seeds=(seed,)))


def test_a_restore_with_half_a_condition_is_refused(target: Target) -> None:
    with pytest.raises(ApiError, match=r"400.*both key and cas"):
        target.put("/v1/snapshot", {"cas": 1}, body=b"")


def test_the_write_of_a_client_ends_the_switch(target: Target) -> None:
    target.kv_put("early/bird", b"1")
    with pytest.raises(CommandError, match="such as the key early/bird"):
        target.replace_plan(PLAN, target.plan()[1])


def test_differences_name_rows_and_fields_but_no_values() -> None:
    question = Question("token", "", ("ID",), ("Secret", "Policies", "Meta"))
    links = [{"ID": "1", "Name": "old name"}, {"ID": "2"}]
    old = [
        {"ID": "equal", "Policies": links, "Meta": None},
        {"ID": "legacy", "Legacy": True},
        {"ID": "changed", "Secret": "x", "Policies": links},
        {"ID": "lost"},
    ]
    new = [
        {"ID": "equal", "Policies": [{"ID": "2"}, {"ID": "1"}], "Meta": {}},
        {"ID": "legacy", "Policies": links},
        {"ID": "changed", "Secret": "y", "Policies": links[:1]},
        {"ID": "added"},
    ]
    assert list(differences("token", rows_of(question, old), rows_of(question, new))) == [
        "token changed differs in Secret, Policies",
        "token lost is missing",
    ]


@pytest.mark.parametrize(("count", "expected"), [(0, 0), (3, 3), (50, 50), (51, 26), (10_000, 50)])
def test_a_sample_is_bounded(count: int, expected: int) -> None:
    assert len(sample(["name"] * count, 50)) == expected


def test_names_that_consul_redirects_or_rejects_are_not_asked_for() -> None:
    question = Question("key", "", detail=Question("key", "/v1/kv"))
    names = ["a b", "a//b", "/a", "a/../b", "a/.", "a\n", "", "a/.b/"]
    assert [each.path for each in details_of(question, names)] == ["/v1/kv/a%20b", "/v1/kv/a/.b/"]


def test_only_a_token_that_expires_soon_is_left_out() -> None:
    assert expires_soon({"ExpirationTime": "2020-01-01T00:00:00.123456789Z"})
    assert not expires_soon({"ExpirationTime": "2999-01-01T00:00:00+02:00"})
    assert not expires_soon({})
