"""Causes and hints, from the state. `tests/browser/test_incidents.py` has whole incidents."""

from __future__ import annotations

import pytest

from registry.acl.permissions import Permissions
from registry.acl.rules import parse_rules
from registry.features.console.state.health import NodeStates, NodeZones, ServiceStates
from registry.state.catalog.commands import Register
from registry.state.hints import FindHints
from registry.state.txn import KvOperation, Txn
from registry.values.catalog import Check, Locality, Service
from registry.values.causes import WINDOW_MS, Cause, Failure, find_causes, samples
from support.agents.state import newest_replica

NODES = ["a1", "a2", "a3", "b1", "b2", "b3"]


class Site:
    """`orders` and `web` have run on all nodes for a while. The letter of a node is its zone."""

    def __init__(self) -> None:
        self.replica = newest_replica()
        for service in "", "orders", "web":
            self.report(service, *NODES, status="passing")
        self.replica.now_ms += 2 * WINDOW_MS

    def report(self, service: str, *nodes: str, status: str = "critical") -> None:
        check = Check(check_id=service or "ping", name="c", service_id=service, status=status)
        instance = Service(id=service, name=service) if service else None
        for node in nodes:
            place = Locality(zone=node[0])
            self.replica.apply(
                Register(
                    node=node, address="10.0.0.1", locality=place, service=instance, checks=(check,)
                )
            )

    def write(self, key: str) -> None:
        self.replica.apply(Txn(operations=(KvOperation(verb="set", key=key.encode()),)))

    def causes(self) -> list[Cause]:
        ask, now_ms = self.replica.ask, self.replica.now_ms
        services = ask(ServiceStates(now_ms=now_ms))
        failures = tuple(failure for each in services for failure, _ in samples(each))
        hints = dict(zip(failures, ask(FindHints(failures=failures)), strict=True))
        zones = {each.node: each.locality for each in ask(NodeZones())}
        return find_causes(services, ask(NodeStates(now_ms=now_ms)), zones, hints)

    def rows(self) -> list[str]:
        return [f"{each.kind} {each.name} {each.severity}" for each in self.causes()]

    def failure(self) -> FindHints:
        return FindHints(failures=(Failure(self.replica.now_ms, 10**6, "a1", "orders", "orders"),))


@pytest.fixture
def site() -> Site:
    return Site()


def test_each_cause_has_one_row_and_the_greater_harm_comes_first(site: Site) -> None:
    site.report("", "a1")
    assert site.rows() == ["node a1 warning"]
    site.report("web", "b1", "b2")
    assert site.rows() == ["service web warning", "node a1 warning"]
    site.report("orders", *NODES)
    assert site.rows()[0] == "service orders critical"


def test_a_zone_is_the_cause_only_while_another_works(site: Site) -> None:
    site.report("", "a1", "a2", "b1")
    assert site.rows() == ["zone a warning", "node b1 warning"]
    site.report("", "b2")
    assert {each.kind for each in site.causes()} == {"node"}


def test_nodes_that_fail_far_apart_are_no_zone(site: Site) -> None:
    site.report("", "a1")
    site.replica.now_ms += 2 * WINDOW_MS
    site.report("", "a2")
    assert site.rows() == ["node a1 warning", "node a2 warning"]


@pytest.mark.parametrize("own", ["config/orders/pool", "orders/pool", "config/Orders.yml"])
@pytest.mark.parametrize("age_ms", [0, WINDOW_MS + 1])
def test_a_hint_is_a_recent_earlier_key_of_the_service(site: Site, own: str, age_ms: int) -> None:
    site.write(own)
    site.replica.now_ms += age_ms
    for key in "legacy/sms/log-level", "config/orders-api/a", "config/web/orders", "config/", "/":
        site.write(key)
    site.report("orders", "a1")
    site.write("config/orders/later")
    (cause,) = site.causes()
    assert (cause.hint and cause.hint.name) == (None if age_ms else own)


def test_a_failed_node_clears_the_key_also_after_its_return(site: Site) -> None:
    site.write("config/orders/pool")
    query = site.failure()
    assert site.replica.ask(query) != [None]
    for status in "critical", "passing":
        site.replica.now_ms += 10_000
        site.report("", "a1", status=status)
        assert site.replica.ask(query) == [None]


@pytest.mark.parametrize("hidden", ["", "key", "node", "service"])
def test_a_hint_needs_each_permission(site: Site, hidden: str) -> None:
    site.write("config/orders/pool")
    rules = [
        f'{it}_prefix "" {{ policy = "read" }}' for it in {"key", "node", "service"} - {hidden}
    ]
    asker = Permissions(parse_rules("\n".join(rules), "p")), site.replica.machine.reader
    assert (site.failure().run_as(*asker)[1] == [None]) == bool(hidden)
    assert site.failure().under_key_list_policy().run_as(*asker)[1] == [None]
