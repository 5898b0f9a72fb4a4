"""How failures are grouped and ranked, from the state."""

import pytest

from registry.features.console.state.health import NodeStates, NodeZones, ServiceStates
from registry.state.catalog.commands import Register
from registry.values.catalog import Check, Locality, Service
from registry.values.health.capacity import triage
from registry.values.health.failures import WINDOW_MS, FailureGroup, group_failures
from support.agents.state import newest_replica

NODES = ["a1", "a2", "a3", "b1", "b2", "b3"]


class ZonedCatalog:
    """`orders` and `web` have run on all nodes for a while. The letter of a node is its zone."""

    def __init__(self) -> None:
        self.replica = newest_replica()
        for service in "", "orders", "web":
            self.report(service, *NODES, status="passing")
        self.replica.now_ms += 2 * WINDOW_MS

    def report(self, service: str, *nodes: str, status: str = "critical", name: str = "c") -> None:
        check = Check(check_id=service or "ping", name=name, service_id=service, status=status)
        instance = Service(id=service, name=service) if service else None
        for node in nodes:
            place = Locality(zone=node[0])
            self.replica.apply(
                Register(
                    node=node, address="10.0.0.1", locality=place, service=instance, checks=(check,)
                )
            )

    def groups(self) -> list[FailureGroup]:
        ask = self.replica.ask
        now_ms = self.replica.now_ms
        services = ask(ServiceStates(now_ms=now_ms))
        zones = {each.node: each.locality for each in ask(NodeZones())}
        return group_failures(services, ask(NodeStates(now_ms=now_ms)), zones)

    def rows(self) -> list[str]:
        return [f"{each.kind} {each.name} {each.severity}" for each in self.groups()]


@pytest.fixture
def site() -> ZonedCatalog:
    return ZonedCatalog()


def test_each_group_has_one_row_and_the_greater_harm_comes_first(site: ZonedCatalog) -> None:
    site.report("", "a1")
    assert site.rows() == ["node a1 warning"]
    site.report("web", "b1", "b2")
    assert site.rows() == ["service web warning", "node a1 warning"]
    site.report("orders", *NODES)
    assert site.rows()[0] == "service orders critical"


def test_a_zone_has_a_row_only_while_another_works(site: ZonedCatalog) -> None:
    site.report("", "a1", "a2", "b1")
    assert site.rows() == ["zone a warning", "node b1 warning"]
    site.report("", "b2")
    assert {each.kind for each in site.groups()} == {"node"}


def test_nodes_that_fail_far_apart_are_no_zone(site: ZonedCatalog) -> None:
    site.report("", "a1")
    site.replica.now_ms += 2 * WINDOW_MS
    site.report("", "a2")
    assert site.rows() == ["node a1 warning", "node a2 warning"]


def test_nodes_that_fail_in_different_ways_are_no_zone(site: ZonedCatalog) -> None:
    site.report("", "a1", name="disk")
    site.report("", "a2", name="ntp")
    assert site.rows() == ["node a1 warning", "node a2 warning"]


def test_a_recovered_node_stands_for_the_services_that_stayed_up(site: ZonedCatalog) -> None:
    site.report("lonely", "a1", status="passing")
    for status in "critical", "passing":
        site.replica.now_ms += 10_000
        site.report("", "a1", status=status)
    ask = site.replica.ask
    now_ms = site.replica.now_ms
    found = triage(ask(ServiceStates(now_ms=now_ms)), ask(NodeStates(now_ms=now_ms)))
    assert [each.name for each in found.recovered_services] == ["lonely"]
    assert [each.node for each in found.recovered_nodes] == ["a1"]


def test_a_service_without_a_check_has_not_the_age_of_its_node(site: ZonedCatalog) -> None:
    site.replica.apply(Register(node="a1", address="10.0.0.1", service=Service(id="x", name="x")))
    assert site.replica.ask(ServiceStates(now_ms=site.replica.now_ms, name="x"))[0].since is None


def test_of_two_outages_the_larger_comes_first(site: ZonedCatalog) -> None:
    site.report("cart", "a1")
    site.report("web", *NODES)
    assert site.rows() == ["service web critical", "service cart critical"]


def test_services_that_fail_on_a_sound_node_keep_their_own_rows(site: ZonedCatalog) -> None:
    site.report("cart", *NODES, status="passing")
    for service in "cart", "orders", "web":
        site.report(service, "a1")
    assert {each.kind for each in site.groups()} == {"service"}
