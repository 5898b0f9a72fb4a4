"""Which of its own instances an agent adds to a result, or keeps in it, without a server."""

from __future__ import annotations

import pytest

from registry.acl.permissions import ALL_PERMISSIONS
from registry.agent.local.state import LocalState
from registry.agent.records import FROM_FILE, LocalCheck, LocalService
from registry.agent.views.own_node import OwnNode
from registry.config.definitions import CheckDefinition, ServiceDefinition
from registry.config.values import AgentConfig
from registry.state.catalog.health import AllHealth, ServiceHealth
from registry.values.catalog import FAIL_OPEN_KEY, Adjustment, Check, InstanceHealth, Node, Service
from registry.values.steering import adjusted, is_drain


def own_node(share: str = "0%", *, is_blocked: bool = False) -> OwnNode:
    """The node "here", with a critical instance of "web"."""
    local = LocalState(AgentConfig(node_name="here"), lambda kind: pytest.fail(kind))
    web = ServiceDefinition(name="web", id="web", meta={FAIL_OPEN_KEY: share})
    local.services["web"] = LocalService(web, web, FROM_FILE, is_blocked=is_blocked)
    check = LocalCheck(CheckDefinition(id="up", name="up", service_id="web"), "ttl", FROM_FILE)
    local._checks_by_service["web"] = {"up": check}
    return OwnNode(local, "")


def row(node: str, name: str = "web") -> InstanceHealth:
    return InstanceHealth(Node(node=node), Service(id=name, name=name), [])


@pytest.mark.parametrize("is_blocked", [False, True])
def test_a_service_that_the_servers_refused_is_not_added(is_blocked: bool) -> None:
    own = own_node(is_blocked=is_blocked)
    assert bool(own.corrected(ServiceHealth(name="web"), [], ALL_PERMISSIONS)) != is_blocked


@pytest.mark.parametrize(("share", "kept"), [("0%", ["a"]), ("50%", ["a"]), ("51%", ["a", "here"])])
def test_a_failed_instance_stays_only_to_fail_open(share: str, kept: list[str]) -> None:
    query = ServiceHealth(name="web", passing_only=True)
    found = own_node(share).corrected(query, [row("a"), row("here")], ALL_PERMISSIONS)
    assert [each.node.node for each in found] == kept


@pytest.mark.parametrize("check_id", ["serfHealth", "_node_maintenance", "http"])
def test_only_failures_that_the_servers_count_lower_the_share(check_id: str) -> None:
    rows = [row("a"), row("b"), row("here")]
    rows[1].checks.append(Check(check_id=check_id, status="critical"))
    found = own_node("50%").corrected(ServiceHealth(name="web"), rows, ALL_PERMISSIONS)
    assert found[2].fails_open == (check_id == "http")


def test_a_read_of_many_services_gets_only_what_it_selects() -> None:
    counts = {
        AllHealth(names=("WEB", "db", "web")): 1,
        AllHealth(names=("db",)): 0,
        AllHealth(passing_only=True): 0,
        AllHealth(tags=("v2",)): 0,
    }
    assert {it: len(own_node().corrected(it, [], ALL_PERMISSIONS)) for it in counts} == counts


def test_the_service_of_the_servers_stays() -> None:
    rows = [row("here", "consul")]
    assert own_node().corrected(ServiceHealth(name="consul"), rows, ALL_PERMISSIONS) is rows


@pytest.mark.parametrize("is_listed", [False, True])
def test_drains_stay(is_listed: bool) -> None:
    own, by, here = own_node("100%"), Adjustment("drained"), row("here")
    rows = [InstanceHealth(here.node, adjusted(here.service, by), [])] if is_listed else []
    own.local.take_adjustments({} if is_listed else {"web": by})
    (found,) = own.corrected(ServiceHealth(name="web"), rows, ALL_PERMISSIONS)
    assert any(map(is_drain, found.checks))
    assert not found.fails_open


def test_the_drain_of_an_absent_program_stays_until_it_is_listed_again() -> None:
    local = own_node().local
    local.take_adjustments({"web": Adjustment("drained")})
    local.take_adjustments({}, ["db"])
    assert local.adjustments
    local.take_adjustments({}, ["web"])
    assert not local.adjustments
