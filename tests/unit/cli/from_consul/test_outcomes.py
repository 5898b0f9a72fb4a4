"""The commands report success only if they have seen it, and otherwise say what to do."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from registry.cli.command import CommandError
from registry.cli.from_consul import client_back, standing
from registry.cli.from_consul.fleet import Stage
from registry.cli.from_consul.server_port import Greeting
from registry.cli.to_consul import commands
from registry.client import ApiError
from registry.values.members import Member, MemberStatus
from registry.values.server_profile import ServerProfile

SERVER = Member("s", "10.0.0.1", 1, {"role": "consul", "ft_level": "4"}, MemberStatus.ALIVE)


def answering(answers: dict[str, Any]) -> Mock:
    def get(path: str, *_: object, **__: object) -> Mock:
        return Mock(status=200 if path in answers else 404, json=lambda: answers[path])

    return Mock(get=get)


@pytest.mark.parametrize(
    ("node", "callers", "stage", "text"),
    [
        ("S", {"10.0.0.1": 1, "10.9.9.9": 999}, Stage.DONE, "You can turn off"),
        ("dead", {}, Stage.OUTSIDERS, "not in the pool: dead."),
        ("s", {"10.9.9.9": 1}, Stage.OUTSIDERS, "from 10.9.9.9"),
    ],
)
def test_status_looks_beyond_the_pool(
    monkeypatch: pytest.MonkeyPatch, node: str, callers: dict[str, float], stage: Stage, text: str
) -> None:
    profile = ServerProfile(name="s", callers=callers)
    monkeypatch.setattr(standing, "members_of", lambda _: [SERVER])
    monkeypatch.setattr(standing, "profiles_of", lambda _: [profile])
    monkeypatch.setattr(standing, "stale_plan_of", lambda _: None)
    monkeypatch.setattr(standing, "is_in_use", lambda _: True)
    found = standing.standing_of(answering({"/v1/health/state/passing": [{"Node": node}]}))
    assert found.stage is stage
    assert text in " ".join(found.lines)


@pytest.mark.parametrize("is_served", [True, False, None])
def test_status_names_a_bridge_that_is_off(
    monkeypatch: pytest.MonkeyPatch, is_served: bool | None
) -> None:
    client = Member("c", "10.0.0.2", 1, {"role": "node", "build": "1.8.4:a"}, MemberStatus.ALIVE)
    monkeypatch.setattr(standing, "members_of", lambda _: [SERVER, client])
    monkeypatch.setattr(standing, "profiles_of", lambda _: [ServerProfile(name="s")])
    monkeypatch.setattr(standing, "stale_plan_of", lambda _: None)
    monkeypatch.setattr(standing, "greet_our_servers", lambda _: {"s": Greeting(is_served)})
    found = standing.standing_of(answering({"/v1/health/state/passing": []}))
    assert ("The bridge is off at s" in found.lines[0]) == (is_served is False)


def test_a_failed_run_does_not_claim_that_consul_has_the_data() -> None:
    consul = Mock(request=Mock(side_effect=ApiError(404, "")))
    assert "has the data" not in commands._advice(consul, "handed-over")
    assert "abort" not in commands._advice(consul, "handed-over")
    assert "abort" in commands._advice(Mock(), "handed-over")


def test_consul_must_have_the_id_and_the_services(capsys: pytest.CaptureFixture[str]) -> None:
    facts = {
        "Config": {"NodeID": "1"},
        "DebugConfig": {"DataDir": "/ours"},
        "Member": {},
        "Stats": {},
    }
    consul = answering({"/v1/agent/self": facts, "/v1/agent/services": {"web": {}, "new": {}}})
    assert client_back._report_outcome(consul, facts, {"web"}) == 0
    assert client_back._report_outcome(consul, facts, {"web", "db"}) == 2
    assert "services: db." in capsys.readouterr().err
    with pytest.raises(CommandError, match=r"another node id.*/ours"):
        client_back._report_outcome(consul, facts | {"Config": {"NodeID": "2"}}, set())


@pytest.mark.parametrize("text", ["No cluster leader", "Permission denied"])
def test_a_server_that_has_restarted_alone_gets_advice(text: str) -> None:
    with pytest.raises(CommandError, match=text) as raised:
        commands._handover(Mock(client=Mock(get=Mock(side_effect=ApiError(500, text)))))
    assert ("-http-addr of one of them" in str(raised.value)) == ("leader" in text)
