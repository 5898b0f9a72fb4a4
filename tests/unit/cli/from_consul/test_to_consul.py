"""The rules of `to-consul`. `tests/from_consul/test_way_back.py` runs it with a real Consul."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from registry.cli.from_consul.findings import AgentSettings, Level
from registry.cli.from_consul.server_port import Greeting
from registry.cli.to_consul.expectations import unexplained
from registry.cli.to_consul.findings import Cluster, FreshConsul, of_consul, of_our_side
from registry.values.consul_report import ConsulReport, Finding
from registry.values.members import Member, MemberStatus


def member(name: str, **tags: str) -> Member:
    return Member(name, "10.0.0.1", 8301, {"build": "1.8.4:abc"} | tags, MemberStatus.ALIVE)


CONSUL_SERVER, CONSUL_CLIENT = member("a", role="consul"), member("web", role="node")
OUR_SERVER = member("new", role="consul", ft_level="4")
OUR_CLIENT = member("db", role="node", ft_level="4")

DENY = AgentSettings(name="any", has_acls=True, default_policy="deny")
OURS = Cluster(settings=DENY, members=[OUR_SERVER, CONSUL_CLIENT], gossip_keys=frozenset("k"))
CONSUL = replace(OURS, members=[CONSUL_SERVER])
FRESH = FreshConsul(cluster=CONSUL, servers={"a": DENY, "b": DENY})


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, ""),
        ({"servers": {"a": DENY, "b": replace(DENY, default_policy="allow")}}, "blocker settings"),
        ({"servers": {"a": DENY, "b": replace(DENY, datacenter="dc2")}}, "blocker settings"),
        ({"servers": {"a": DENY, "b": None}}, "warning unchecked-servers"),
        ({"is_outdated": True, "content": "the key a"}, "blocker outdated"),
        ({"content": "the key a"}, "blocker not-empty"),
        ({"blocked": {"web": ["a"]}}, "blocker firewall"),
        ({"without_default_token": ["b"]}, "warning default-token"),
        ({"cluster": replace(CONSUL, members=[CONSUL_SERVER, CONSUL_CLIENT])}, "blocker pool"),
        ({"cluster": replace(CONSUL, datacenters=["dc1", "dc2"])}, "blocker pool"),
        ({"cluster": replace(CONSUL, gossip_keys=frozenset("x"))}, "blocker gossip-key"),
        ({"cluster": replace(CONSUL, greetings={"b": Greeting(None)})}, "blocker reach"),
        ({"cluster": replace(CONSUL, token={"Policies": []})}, "blocker token"),
    ],
)
def test_what_is_found_about_consul(change: dict[str, Any], expected: str) -> None:
    found = [it for it in of_consul(OURS, replace(FRESH, **change)) if it.level is not Level.NOTE]
    assert ", ".join(f"{each.level.value} {each.topic}" for each in found) == expected


def test_our_clients_must_go_back_first() -> None:
    assert not list(of_our_side(OURS))
    (found,) = of_our_side(replace(OURS, members=[OUR_SERVER, OUR_CLIENT]))
    assert (found.level, found.topic) == (Level.BLOCKER, "clients")


@pytest.mark.parametrize(
    ("lines", "is_explained"),
    [
        (
            ["key a is missing", "token t differs in Policies", "check n/serfHealth is missing"],
            True,
        ),
        (["key a is missing", "key b is missing"], False),
        (["key a differs in Value"], False),
        (["token t is missing"], False),
    ],
)
def test_only_announced_differences_pass(lines: list[str], is_explained: bool) -> None:
    report = ConsulReport(
        skipped=[Finding("secret values", "", 1)], warnings=[Finding("tokens", "", 1)]
    )
    assert unexplained(lines, lambda: report) == ([] if is_explained else lines)
