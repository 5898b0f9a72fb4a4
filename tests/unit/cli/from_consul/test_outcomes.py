"""The commands report success only if they have seen it, and otherwise say what to do."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from registry.cli.command import CommandError
from registry.cli.from_consul import client_back
from registry.cli.from_consul.server_port import greet
from registry.cli.to_consul import commands
from registry.client import ApiError
from registry.testing.process import AgentProcess


def answering(answers: dict[str, Any]) -> Mock:
    def get(path: str, *_: object, **__: object) -> Mock:
        return Mock(status=200 if path in answers else 404, json=lambda: answers[path])

    return Mock(get=get)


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


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_server_without_the_bridge_refuses_the_greeting(
    agent: AgentProcess, has_tls: bool
) -> None:
    assert greet(agent.address, agent.ports["server"], has_tls=has_tls) is False
