"""Causes and hints, from the state. `tests/browser/test_incidents.py` has whole incidents."""

from __future__ import annotations

import pytest

from registry.acl.permissions import Permissions
from registry.acl.rules import parse_rules
from registry.features.console.state.health import NodeStates, NodeZones, ServiceStates
from registry.state.catalog.commands import Deregister, Register
from registry.state.hints import FindHints
from registry.state.txn import KvOperation, Txn
from registry.values.capacity import triage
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

    def stop(self, service: str, node: str) -> None:
        self.replica.apply(Deregister(node=node, service_id=service))

    def write(self, key: str) -> None:
        change = KvOperation(verb="set", key=key.encode(), value=b"%d" % self.replica.now_ms)
        self.replica.apply(Txn(operations=(change,)))

    def causes(self) -> list[Cause]:
        ask, now_ms = self.replica.ask, self.replica.now_ms
        services = ask(ServiceStates(now_ms=now_ms))
        failures = tuple(failure for each in services for failure, _ in samples(each))
        found = zip(failures, ask(FindHints(failures=failures)), strict=True)
        hints = {failure: hint for failure, hint in found if hint}
        zones = {each.node: each.locality for each in ask(NodeZones())}
        return find_causes(services, ask(NodeStates(now_ms=now_ms)), zones, hints)

    def rows(self) -> list[str]:
        return [f"{each.kind} {each.name} {each.severity}" for each in self.causes()]

    def hints(self) -> list[str]:
        return [each.hint.name for each in self.causes() if each.hint]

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


@pytest.mark.parametrize(
    "own", ["config/orders/pool", "orders/pool", "config/Orders.yml", "config/orders,prod/db"]
)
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


def test_a_failed_node_leaves_a_hint_that_a_sound_node_has_too(site: Site) -> None:
    site.write("config/orders/pool")
    site.report("orders", "a1", "b1")
    for status in "critical", "passing":
        site.replica.now_ms += 10_000
        site.report("", "a1", status=status)
    assert site.hints() == ["config/orders/pool"]


@pytest.mark.parametrize(
    ("steps", "is_same_failure"),
    [
        ("stop fail", True),
        ("wait stop fail wait stop fail", True),
        ("stop replace", True),
        ("replace stop", False),
        ("stop wait fail", False),
        ("pass stop fail", False),
        ("stop pass fail", False),
        ("stop pass stop fail", False),
        ("stop fail pass fail", False),
    ],
)
def test_a_restart_that_does_not_help_keeps_the_hint(
    site: Site, steps: str, is_same_failure: bool
) -> None:
    site.write("config/orders/pool")
    site.report("orders", "a1")
    site.write("config/orders/later")
    for step in steps.split():
        site.replica.now_ms += 2 * WINDOW_MS if step == "wait" else 1000
        if step == "stop":
            site.stop("orders", "a1")
        elif step != "wait":
            node = "c1" if step == "replace" else "a1"
            site.report("orders", node, status="passing" if step == "pass" else "critical")
    assert (site.hints() == ["config/orders/pool"]) == is_same_failure


@pytest.mark.parametrize("hidden", ["", "key", "node", "service"])
def test_a_hint_needs_each_permission(site: Site, hidden: str) -> None:
    site.write("config/orders/pool")
    rules = [
        f'{it}_prefix "" {{ policy = "read" }}' for it in {"key", "node", "service"} - {hidden}
    ]
    asker = Permissions(parse_rules("\n".join(rules), "p")), site.replica.machine.reader
    assert (site.failure().run_as(*asker)[1] == [None]) == bool(hidden)
    assert site.failure().under_key_list_policy().run_as(*asker)[1] == [None]


@pytest.mark.parametrize(("beats", "pause_ms"), [(6, 500), (11, 500), (40, 500), (9, 240_000)])
def test_a_heartbeat_key_is_no_hint_and_hides_none(site: Site, beats: int, pause_ms: int) -> None:
    for left in range(beats, 0, -1):
        if left == 1:
            site.write("config/orders/db")
        site.replica.now_ms += pause_ms
        site.write("service/orders/heartbeat")
    site.report("orders", "a1")
    assert site.hints() == ["config/orders/db"]


@pytest.mark.parametrize("better", ["passing", "warning"])
def test_the_change_that_has_helped_is_no_hint(site: Site, better: str) -> None:
    for status in "critical", "passing", "critical":
        site.report("orders", "a1", status=status)
        site.replica.now_ms += 1000
    site.write("config/orders/fix")
    site.report("orders", "a1", status=better)
    assert (site.rows(), site.hints()) == (["service orders warning"], [])


def test_a_row_has_the_hint_of_most_failures_and_begins_after_it(site: Site) -> None:
    site.report("orders", "a1")
    site.replica.now_ms += 2 * WINDOW_MS
    site.write("config/orders/db")
    site.report("orders", "a2")
    assert site.hints() == []
    site.report("orders", "a3")
    (cause,) = site.causes()
    assert cause.hint
    assert (cause.check.node, cause.since) == ("a2", cause.hint.time)


def test_the_shared_keys_of_spring_concern_only_its_services(site: Site) -> None:
    spring = Service(id="cart", name="cart", meta={"secure": "false"})
    site.replica.apply(Register(node="c1", address="10.0.0.1", service=spring))
    site.write("config/application/db")
    site.report("orders", "a1")
    check = Check(check_id="c", name="c", service_id="cart", status="critical")
    site.replica.apply(Register(node="c1", address="10.0.0.1", checks=(check,)))
    assert site.hints() == ["config/application/db"]


def test_nodes_that_fail_in_different_ways_are_no_zone(site: Site) -> None:
    site.report("", "a1", name="disk")
    site.report("", "a2", name="ntp")
    assert site.rows() == ["node a1 warning", "node a2 warning"]


def test_a_recovered_node_stands_for_the_services_that_stayed_up(site: Site) -> None:
    site.report("lonely", "a1", status="passing")
    for status in "critical", "passing":
        site.replica.now_ms += 10_000
        site.report("", "a1", status=status)
    ask, now_ms = site.replica.ask, site.replica.now_ms
    found = triage(ask(ServiceStates(now_ms=now_ms)), ask(NodeStates(now_ms=now_ms)))
    assert [each.name for each in found.recovered_services] == ["lonely"]
    assert [each.node for each in found.recovered_nodes] == ["a1"]


def test_a_service_without_a_check_has_not_the_age_of_its_node(site: Site) -> None:
    site.replica.apply(Register(node="a1", address="10.0.0.1", service=Service(id="x", name="x")))
    assert site.replica.ask(ServiceStates(now_ms=site.replica.now_ms, name="x"))[0].since is None


def test_replacements_during_a_failure_are_no_hint(site: Site) -> None:
    site.report("orders", "a1")
    site.replica.now_ms += 1000
    site.report("orders", "c1", "c2")
    assert site.hints() == []


def test_that_an_agent_has_synced_its_node_is_no_hint(site: Site) -> None:
    site.replica.apply(Register(node="a1", address="10.0.0.2"))
    site.report("orders", "a1")
    assert site.hints() == []


def test_services_that_fail_together_and_only_on_one_node_blame_it(site: Site) -> None:
    site.report("cart", *NODES, status="passing")
    site.replica.now_ms += 2 * WINDOW_MS
    for service in "cart", "orders", "web":
        site.report(service, "a1")
    assert site.rows() == ["node a1 warning"]
    site.report("web", "b1")
    assert {each.kind for each in site.causes()} == {"service"}


def test_of_two_outages_the_larger_comes_first(site: Site) -> None:
    site.report("cart", "a1")
    site.report("web", *NODES)
    assert site.rows() == ["service web critical", "service cart critical"]


@pytest.mark.parametrize("attempts", [4, 40])
def test_attempts_after_a_failure_leave_its_hint(site: Site, attempts: int) -> None:
    site.write("config/orders/pool")
    site.report("orders", "a1")
    for _ in range(attempts):
        site.replica.now_ms += 300
        site.write("config/orders/pool")
    assert site.hints() == ["config/orders/pool"]


@pytest.mark.parametrize("writes", [5, 40])
def test_a_burst_of_writes_does_not_pass_the_blame_back(site: Site, writes: int) -> None:
    site.report("orders", "c1", status="passing")
    site.write("config/orders/innocent")
    for _ in range(writes):
        site.replica.now_ms += 300
        site.write("config/orders/pool")
    site.report("orders", "c1")
    assert site.hints() == []
