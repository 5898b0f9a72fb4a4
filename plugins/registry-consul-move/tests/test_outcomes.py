"""The commands report success only if they have seen it, and otherwise say what to do."""

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from registry_consul_move.to_consul import client_back, commands
from registry_consul_move.to_consul.observation import next_step
from registry_consul_move.to_consul.server_port import greet

from registry.cli.command import CommandError
from registry.client import ApiError
from registry.testing.process import AgentProcess


def answering(answers: dict[str, Any]) -> Mock:
    def get(path: str, *_: object, **__: object) -> Mock:
        return Mock(status=200 if path in answers else 404, json=lambda: answers[path])

    return Mock(get=get)


@pytest.mark.parametrize(
    ("programs", "are_files_written", "steps", "offers_abort"),
    [
        (("registry", "registry"), True, "To go on", True),
        (("registry", ""), False, "Start the registry on b, and repeat", False),
        (("", ""), True, "Start Consul on a, b.", True),
        (("registry", ""), True, "Kill the registry on a, and start Consul there.\nStart", True),
        (("consul", ""), True, "Start Consul on b.", False),
        (("consul", "registry"), True, "Kill the registry on b", False),
        (("consul", "consul"), True, "Remove the cause, and repeat", False),
    ],
)
def test_the_next_step_fits_what_answers(
    programs: tuple[str, str], are_files_written: bool, steps: str, offers_abort: bool
) -> None:
    text = next_step(dict(zip("ab", programs, strict=True)), are_files_written=are_files_written)
    assert steps in text
    assert ("abort" in text) == offers_abort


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
    with pytest.raises(CommandError, match=r"leader|denied") as raised:
        commands._handover(Mock(client=Mock(get=Mock(side_effect=ApiError(500, text)))))
    assert ("start Consul on all" in str(raised.value)) == ("leader" in text)


@pytest.mark.slow
def test_a_server_without_the_bridge_refuses_the_greeting(tmp_path: Path) -> None:
    with AgentProcess(tmp_path) as agent:
        for has_tls in False, True:
            assert greet(agent.address, agent.ports["server"], has_tls=has_tls) is False
