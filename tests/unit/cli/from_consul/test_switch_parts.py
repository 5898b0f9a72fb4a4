"""The parts of `from-consul run`: stopping servers, guarding the target, comparing answers."""

from __future__ import annotations

import io
import os
import shlex
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO

import pytest
from msgspec.structs import replace

from registry.cli.command import CommandError
from registry.cli.from_consul.clusters import (
    PLAN_PATH,
    AnotherRun,
    Source,
    Target,
    is_in_use,
    members_of,
)
from registry.cli.from_consul.commands import _scratch_file
from registry.cli.from_consul.comparison import (
    Question,
    details_of,
    differences,
    expires_soon,
    rows_of,
    sample,
)
from registry.cli.from_consul.server_port import Greeting, greet
from registry.cli.from_consul.steps import Leader, OldServer, Plan
from registry.cli.from_consul.stopping import OldServers, command_line
from registry.cli.from_consul.switch import Switch
from registry.client import ApiError, Settings
from registry.testing.process import AgentProcess
from registry.values.members import Member, MemberStatus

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


@pytest.fixture
def snapshot() -> Iterator[BinaryIO]:
    with _scratch_file() as file:
        yield file


def test_the_snapshot_has_no_name_that_a_crash_could_leave(snapshot: BinaryIO) -> None:
    assert os.fstat(snapshot.fileno()).st_nlink == 0


def test_a_claim_keeps_another_run_from_writing_and_restoring(
    target: Target, snapshot: BinaryIO
) -> None:
    snapshot.write(bytes(1 << 20))  # an earlier, longer one
    Source(target.settings).save(snapshot)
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


def test_a_plan_counts_only_if_this_token_has_written_it(target: Target) -> None:
    own, other = (Target(target.settings, Settings(token=it)) for it in ("own", "other"))
    index = own.replace_plan(PLAN, target.plan()[1])
    assert own.plan() == (PLAN, index)
    with pytest.raises(CommandError, match="another token"):
        other.plan()
    value = target.get(PLAN_PATH, {"raw": True}).body
    target.put(PLAN_PATH, body=value.replace(b"a:8500", b"thief:8500"))
    with pytest.raises(CommandError, match="another token"):
        own.plan()


class Answering(Source):
    """A Consul whose leader gives these answers, the last one for ever."""

    def __init__(self, *leaders: Leader | None) -> None:
        super().__init__(Settings("127.0.0.1:1"))
        self._leaders = list(leaders)

    def leader(self, plan: Plan | None) -> Leader | None:
        return self._leaders.pop(0) if len(self._leaders) > 1 else self._leaders[0]


def leader_of(*peers: OldServer, plan: Plan | None = None) -> Leader:
    return Leader(
        name=peers[0].name,
        is_leading=True,
        last_log_term=4,
        commit_index=9,
        applied_index=9,
        event_time=1,
        peers=peers,
        plan=plan,
    )


def switch_of(source: Source, target: Target, old: OldServers | None = None) -> Switch:
    return Switch(
        source,
        target,
        old or OldServers(),
        validate=lambda: None,
        ignores_differences=False,
        trusts_copy=False,
        snapshot=io.BytesIO(),
    )


@pytest.fixture
def running() -> Iterator[list[OldServer]]:
    """The servers a and b. Nothing accepts, so each poll stays in the backlog."""
    with ExitStack() as stack:
        ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in "ab"]
        yield [OldServer(name, *port.getsockname()) for name, port in zip("ab", ports, strict=True)]


def test_the_peers_of_consul_are_neither_ours_nor_nameless(
    agent: AgentProcess, target: Target, running: list[OldServer]
) -> None:
    a, b = running
    ours = OldServer(agent.name, agent.address, agent.ports["server"], is_voter=False)
    nameless = replace(b, name=f"{b.host}:{b.port}")
    source = Answering(leader_of(a, nameless, ours, plan=replace(PLAN, servers=(a, b))))
    assert switch_of(source, target)._observe().running == {"a", "b"}


def test_a_server_that_is_back_ends_the_run_before_the_next_pause(
    target: Target, running: list[OldServer]
) -> None:
    old = OldServers("true")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        old.stop([OldServer("a", *closed.getsockname())])
    before = target.plan()
    with pytest.raises(CommandError, match="was started again on a"):
        switch_of(Answering(leader_of(*running)), target, old).run()
    assert target.plan() == before


def test_a_long_wait_is_explained_once(
    target: Target,
    running: list[OldServer],
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr("registry.cli.from_consul.switch.SILENCE_S", 0)
    switch_of(Answering(None, None, leader_of(*running)), target)._await_step()
    assert capfd.readouterr().out.count("Waiting: No Consul server that answers") == 1


def test_the_switch_is_not_complete_while_a_consul_server_runs_in_the_pool(
    target: Target, running: list[OldServer], monkeypatch: pytest.MonkeyPatch
) -> None:
    (member,) = members_of(target)
    tags = {"role": "consul", "dc": "dc1", "vsn": "2", "build": "1.7.3:abc"}
    back = Member("a", "127.0.0.1", 8301, tags | {"port": str(running[0].port)}, MemberStatus.ALIVE)
    monkeypatch.setattr("registry.cli.from_consul.switch.members_of", lambda _: [member, back])
    target.delete(PLAN_PATH)
    with pytest.raises(CommandError, match=r"Consul runs on a\.\n.* is lost"):
        switch_of(Answering(None), target).run()


def test_servers_are_not_in_use_until_the_switch_is_complete(target: Target) -> None:
    target.kv_put("restored", b"1")
    assert not is_in_use(target)
    target.delete(PLAN_PATH)
    assert is_in_use(target)


def test_a_stop_command_ends_with_its_run(tmp_path: Path, running: list[OldServer]) -> None:
    written = tmp_path / "pid"
    line = f"sleep 600 & echo $! > {shlex.quote(str(written))}; wait"
    with OldServers(line) as old:
        waits = old._stop_by_command(running[:1])
        next(None for _ in waits if written.exists() and written.read_text())
    with pytest.raises(ProcessLookupError):
        os.kill(int(written.read_text()), 0)


def test_a_slow_stop_command_does_not_prolong_the_pause(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "gate")
    line = f"cd {shlex.quote(str(tmp_path))} && cat gate > disabled"
    with OldServers(line) as old, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert old.stop([OldServer("a", *closed.getsockname())])
        (tmp_path / "gate").write_text("later")
        old.await_commands()
    assert (tmp_path / "disabled").read_text() == "later"


def test_a_join_is_not_repeated_while_an_old_server_runs_again(target: Target) -> None:
    switch = switch_of(Source(target.settings), target)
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
