"""Actions for agents: storing, ending and expiry, and the sources of services."""

from __future__ import annotations

import pytest

from registry.features.console.state.agent_actions import (
    ACTION_TTL_MS,
    BEGIN_MAINTENANCE,
    END_MAINTENANCE,
    FILE,
    REMOVE,
    ActionsOfNode,
    FinishActions,
    PendingActions,
    RegistrationSource,
    ReportSources,
    RequestAction,
)
from registry.state.base import Refused
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.queries import ServiceNodes
from registry.values.catalog import Service
from support.agents.state import Replica


@pytest.fixture
def replica() -> Replica:
    made = Replica()
    web = Service(id="web-1", name="web")
    assert made.apply(Register(node="N1", address="10.0.0.1", service=web)) is True
    return made


def kinds(replica: Replica, node: str = "n1") -> list[str]:
    return [action.kind for action in replica.ask(ActionsOfNode(node=node)).actions]


def test_an_action_to_remove_a_service_deletes_it_from_the_catalog(replica: Replica) -> None:
    index = replica.apply(RequestAction(node="n1", service_id="web-1", kind=REMOVE))
    assert replica.ask(ServiceNodes(name="web")) == []
    (action,) = replica.ask(ActionsOfNode(node="n1")).actions
    assert (action.node, action.service_id, action.modify_index) == ("N1", "web-1", index)


def test_a_new_action_for_a_service_replaces_the_old_one(replica: Replica) -> None:
    for kind in (BEGIN_MAINTENANCE, END_MAINTENANCE):
        replica.apply(RequestAction(node="n1", service_id="web-1", kind=kind))
    replica.apply(RequestAction(node="n1", kind=BEGIN_MAINTENANCE))
    assert kinds(replica) == [BEGIN_MAINTENANCE, END_MAINTENANCE]


def test_ending_a_replaced_action_keeps_the_new_one(replica: Replica) -> None:
    begin, end = (
        replica.apply(RequestAction(node="n1", service_id="web-1", kind=kind))
        for kind in (BEGIN_MAINTENANCE, END_MAINTENANCE)
    )
    replica.apply(FinishActions(node="n1", indexes=(begin,)))
    assert kinds(replica) == [END_MAINTENANCE]
    replica.apply(FinishActions(node="n1", indexes=(end,)))
    assert kinds(replica) == []


def test_an_action_expires(replica: Replica) -> None:
    replica.apply(RequestAction(node="n1", service_id="web-1", kind=BEGIN_MAINTENANCE))
    replica.now_ms += ACTION_TTL_MS
    replica.apply(RequestAction(node="n1", kind=END_MAINTENANCE))
    assert kinds(replica) == [END_MAINTENANCE]


@pytest.mark.parametrize("where", [{"node": "n2"}, {"node": "n1", "service_id": "db"}])
def test_an_action_for_an_unknown_node_or_service_is_refused(
    replica: Replica, where: dict[str, str]
) -> None:
    refused = replica.apply(RequestAction(**where, kind=REMOVE))
    assert isinstance(refused, Refused)
    assert refused.kind == "not-found"


def test_removing_a_node_deletes_its_sources_but_not_its_actions(replica: Replica) -> None:
    sources = {"web-1": RegistrationSource(FILE, "web.json")}
    assert replica.apply(ReportSources(node="n1", services=sources)) is True
    assert replica.ask(ActionsOfNode(node="n1")) == PendingActions(sources=sources)
    replica.apply(RequestAction(node="n1", service_id="web-1", kind=REMOVE))
    replica.apply(Deregister(node="n1"))
    assert kinds(replica) == [REMOVE]
    assert replica.ask(ActionsOfNode(node="n1")).sources is None
    assert replica.apply(ReportSources(node="n1", services=sources)) is False
