"""The rules of `to-consul`. `tests/from_consul/test_way_back.py` runs it with a real Consul."""

import base64
import shlex
from contextlib import suppress
from dataclasses import replace
from unittest.mock import Mock

import msgspec
import pytest
from registry_consul_move.from_consul.clusters import RaftPeer
from registry_consul_move.from_consul.preflight import AgentSettings, DryRun, Level
from registry_consul_move.to_consul import arrival, handover, in_place
from registry_consul_move.to_consul.in_place import command_line
from registry_consul_move.to_consul.preflight import Cluster, of_copy, of_our_side

from registry.cli.command import CommandError
from registry.client import Client, Settings
from registry.values.consul_report import ConsulReport, RecordGroup
from registry.values.members import Member, MemberStatus


def member(name: str, **tags: str) -> Member:
    return Member(name, "10.0.0.1", 8301, {"build": "1.8.4:abc"} | tags, MemberStatus.ALIVE)


CONSUL_SERVER = member("a", role="consul")
CONSUL_CLIENT = member("web", role="node")
OUR_SERVER = member("new", role="consul", ft_level="4")
OUR_CLIENT = member("db", role="node", ft_level="4")

SETTINGS = AgentSettings(name="any", has_acls=True)
OURS = Cluster(settings=SETTINGS, members=[OUR_SERVER, CONSUL_CLIENT])


def test_our_clients_must_go_back_first() -> None:
    assert not list(of_our_side(OURS))
    (found,) = of_our_side(replace(OURS, members=[OUR_SERVER, OUR_CLIENT]))
    assert (found.level, found.topic) == (Level.BLOCKER, "clients")


def test_only_lost_data_is_a_warning() -> None:
    report = ConsulReport(
        taken={"keys": 1_000_000},
        warnings=[RecordGroup("policies", "written in another form", 1)],
        skipped=[RecordGroup(kind, "", 1) for kind in ("lock delays", "releases")],
    )
    dead = msgspec.structs.replace(OUR_CLIENT, status=MemberStatus.FAILED)
    ours = replace(OURS, members=[OUR_SERVER, dead], datacenters=["dc1", "dc2"])
    found = [*of_our_side(ours), *of_copy(DryRun(size_bytes=1, report=report))]
    assert [each.topic for each in found if each.level is not Level.NOTE] == ["lost-releases"]


PLAN = handover.Plan(
    datacenter="dc1",
    version="1.8",
    servers=tuple(RaftPeer(name, "10.0.0.1", 8300) for name in "abc"),
    apis={name: (f"http://{name}:8500", "") for name in "abc"},
    clients={"dead": "10.0.0.2:8301", "late": "10.0.0.3:8301"},
)


def server_api(runs: str = "registry", *, is_outdated: bool = False) -> Mock:
    return Mock(runs=runs, get=Mock(return_value=Mock(json=lambda: {"Outdated": is_outdated})))


def test_only_a_forced_abort_gives_up_consuls_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    apis = {name: server_api(is_outdated=name != "a") for name in "abc"}
    monkeypatch.setattr(in_place, "_apis", lambda *_: apis)
    with pytest.raises(CommandError, match="has already run on b"):
        in_place.undo(Mock(), PLAN)
    assert not any(api.delete.called for api in apis.values())
    assert "without Consul's" in in_place.undo(Mock(), PLAN, is_forced=True)


def test_a_plan_that_was_replaced_before_the_freeze_thaws(monkeypatch: pytest.MonkeyPatch) -> None:
    forged = msgspec.structs.replace(PLAN, apis={"a": ("http://thief", "")})
    monkeypatch.setattr(handover, "plan_in", Mock(return_value=handover.StoredPlan(forged, b"")))
    request = Mock(return_value=Mock(json=lambda: {"Stage": "none", "ModifyIndex": 1}))
    freeze = handover.Handover(Mock(get=request, put=request, settings=Settings()))
    with pytest.raises(CommandError, match="another plan"):
        freeze.hand_over(PLAN)
    assert freeze.stage == "none"


def test_a_node_name_cannot_inject_a_command() -> None:
    server = RaftPeer("a; reboot {address}", "10.0.0.1", 8300)
    line = command_line("stop {name} {address} '{print}'", server)
    assert shlex.split(line) == ["stop", server.name, "10.0.0.1", "{print}"]


@pytest.mark.parametrize(("name", "host"), [("-oProxyCommand=x", "a"), ("a", "-oProxyCommand=x")])
def test_a_server_cannot_add_an_option_to_a_command(name: str, host: str) -> None:
    with pytest.raises(CommandError, match="option"):
        command_line("ssh {name} {address}", RaftPeer(name, host, 8300))


@pytest.mark.parametrize(
    ("others", "is_forced", "thaws"),
    [
        (("registry", ""), True, True),
        (("registry", ""), False, False),
        (("registry", "consul"), True, False),
        (("", ""), True, False),
    ],
)
def test_an_abort_can_do_without_a_dead_minority(
    monkeypatch: pytest.MonkeyPatch, others: tuple[str, str], is_forced: bool, thaws: bool
) -> None:
    apis = {name: server_api(it) for name, it in zip("abc", ("registry", *others), strict=True)}
    monkeypatch.setattr(in_place, "_apis", lambda *_: apis)
    monkeypatch.setattr(in_place, "program_at", lambda api: api.runs)
    with suppress(CommandError):
        in_place.undo(freeze := Mock(), PLAN, is_forced=is_forced)
    assert [api.delete.called for api in apis.values()] == [thaws, thaws, False]
    assert freeze.thaw.called == thaws


def test_agents_that_are_known_to_run_keep_their_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Gossip may report them later than they answer."""
    monkeypatch.setattr(arrival, "members_of", lambda _: [CONSUL_SERVER])
    monkeypatch.setattr(arrival, "read", lambda *_: [{"Node": it} for it in (*"ab", *PLAN.clients)])
    arrival.finish(consul := Mock(), Mock(unseen={"dead"}), 0)
    assert [each.kwargs["json_body"]["Node"] for each in consul.put.call_args_list] == ["dead"]


def test_an_abort_leaves_no_files_for_a_repetition_that_finds_the_servers_frozen(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    apis = {name: server_api() for name in "abc"}
    monkeypatch.setattr(in_place, "_apis", lambda *_: apis)
    with pytest.raises(SystemExit):
        in_place.undo(Mock(set_stage=Mock(side_effect=SystemExit)), PLAN)
    assert all(api.delete.called for api in apis.values())


@pytest.mark.parametrize(("peers", "swaps"), [([], True), (["a", "b", "c"], True), (["a"], False)])
def test_the_others_write_their_files_although_consul_was_started_early(
    monkeypatch: pytest.MonkeyPatch, peers: list[str], swaps: bool
) -> None:
    request = Mock(return_value=Mock(json=lambda: {"Index": 1, "Servers": []}))
    early = Mock(get=Mock(return_value=Mock(status=200, json=lambda: peers)))
    apis = {"a": early, "b": Mock(put=request), "c": Mock(put=request)}
    monkeypatch.setattr(in_place, "_apis", lambda *_: apis)
    monkeypatch.setattr(in_place, "program_at", lambda it: "consul" if it is early else "registry")
    with suppress(CommandError):
        in_place.InPlace._write_and_swap(run := Mock(), Mock(plan=lambda: PLAN))
    assert (request.call_count, run._swap.called) == (2 * swaps, swaps)


def test_a_later_run_refuses_a_plan_that_another_token_wrote_into_consul() -> None:
    entry = {"Value": base64.b64encode(msgspec.json.encode(PLAN)), "ModifyIndex": 1, "Flags": 1}
    request = Mock(return_value=Mock(status=200, json=lambda: [entry]))
    consul = Mock(get=request, settings=Settings(token="management"))
    run = in_place.InPlace(entry=consul, check=Mock(), swap_command="false", wait_s=0)
    with pytest.raises(CommandError, match="another token"):
        run.run(None)


def test_clients_get_no_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CONSUL_HTTP_AUTH", "user:password")
    monkeypatch.setattr("http.client.HTTPConnection.connect", Mock())
    monkeypatch.setattr("registry.client.connector.keep_alive", Mock())
    monkeypatch.setattr("http.client.HTTPConnection.request", sent := Mock(side_effect=OSError))
    monkeypatch.setattr(arrival.Arrivals, "_coordinates", lambda _: {})
    arrival.Arrivals(Client(Settings("127.0.0.1:1", token="management")), PLAN).await_all(0)
    assert {it for each in sent.call_args_list for it in each.args[3].values()} == {""}


def test_a_dead_client_fails_also_if_no_other_has_called(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(arrival, "members_of", lambda _: [CONSUL_SERVER])
    monkeypatch.setattr(arrival, "read", lambda *_: [{"Node": "dead"}])
    with pytest.raises(CommandError):
        arrival.finish(consul := Mock(), Mock(unseen={"dead"}, error=lambda: CommandError("")), 1)
    assert consul.put.called


def test_a_freeze_of_somebody_else_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handover, "plan_in", Mock(return_value=None))
    request = Mock(return_value=Mock(json=lambda: {"Stage": "frozen", "ModifyIndex": 1}))
    freeze = handover.Handover(Mock(get=request, put=request))
    with pytest.raises(CommandError, match="frozen, but not by"):
        freeze.hand_over(PLAN)
    assert freeze.stage == "frozen"
