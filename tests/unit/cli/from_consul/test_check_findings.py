"""What `from-consul check` and `status` conclude from what they have read."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from registry.cli.from_consul.callers import calls_of
from registry.cli.from_consul.findings import (
    MANAGEMENT_POLICY,
    AgentSettings,
    Level,
    SourceSurvey,
    TargetSurvey,
    Trial,
    findings_of,
)
from registry.cli.from_consul.fleet import Stage, agents_of, stage_of
from registry.cli.from_consul.server_port import Greeting
from registry.cli.from_consul.steps import OldServer
from registry.cli.from_consul.survey import settings_of
from registry.values.consul_report import ConsulReport
from registry.values.consul_report import Finding as Records
from registry.values.findings import Finding as OwnFinding
from registry.values.members import Member, MemberStatus
from registry.values.server_profile import ServerProfile

FAILED, LEFT = MemberStatus.FAILED, MemberStatus.LEFT


def old(
    name: str, version: str = "1.8.4", status: MemberStatus = MemberStatus.ALIVE, **tags: str
) -> Member:
    """A Consul agent; a server if its name starts with "s"."""
    role = "consul" if name.startswith("s") else "node"
    return Member(name, "10.0.0.1", 8301, {"role": role, "build": f"{version}:abc"} | tags, status)


def new(name: str, status: MemberStatus = MemberStatus.ALIVE, **tags: str) -> Member:
    return old(name, status=status, ft_level="1", **tags)


SERVERS = [old("s1"), old("s2")]
PEERS = (OldServer("s1", "10.0.0.1", 8300), OldServer("s2", "10.0.0.2", 8300))
SETTINGS = AgentSettings(name="s", has_acls=True, default_policy="deny", is_encrypted=True)
GREETING = Greeting(True, "CN=our authority", frozenset({"server.dc1.consul"}))
TRIAL = Trial(size_bytes=2000, report=ConsulReport(taken={"keys": 3}))
SOURCE = SourceSurvey(
    settings=SETTINGS,
    members=[*SERVERS, old("c1", id="7")],
    peers=PEERS,
    reachable={"s1", "s2"},
    leader_address="10.0.0.1:8300",
    greeting=GREETING,
    trial=TRIAL,
    token={"Policies": [{"ID": MANAGEMENT_POLICY}]},
    datacenters=["dc1"],
    namespaces=["default"],
    on_servers={"s1": []},
    gossip_keys=frozenset({"secret"}),
)
TARGET = TargetSurvey(
    settings=SETTINGS,
    members=[new("s9")],
    greetings={"s9": GREETING},
    profiles=[ServerProfile(name="s8"), ServerProfile(name="s9")],
    gossip_keys=frozenset({"secret"}),
)


def having(*keys: str, name: str = "s9", value: str = "set") -> ServerProfile:
    return ServerProfile(name=name, settings=dict.fromkeys(keys, value))


def finding_by(check: str) -> dict[str, Any]:
    return {"own_findings": [OwnFinding(check=check, severity="warning", text="", remedy="")]}


def problems(source: SourceSurvey, target: TargetSurvey | None) -> list[str]:
    found = findings_of(source, target)
    assert "secret" not in str(found)
    return [f"{each.level.value} {each.topic}" for each in found if each.level is not Level.NOTE]


def test_a_plain_fleet_has_only_notes() -> None:
    assert problems(SOURCE, TARGET) == problems(SOURCE, None) == []


def test_a_current_consul_gets_no_warning_for_its_version() -> None:
    members = [old(name, "1.23.0") for name in ("s1", "s2", "c1")]
    assert problems(replace(SOURCE, members=members), TARGET) == []


def test_the_limits_of_every_move_are_named() -> None:
    assert {"lock-delays", "dead-clients"} <= {each.topic for each in findings_of(SOURCE, None)}


def reporting(**lists: Any) -> dict[str, Any]:
    return {"trial": replace(TRIAL, report=ConsulReport(**lists))}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"peers": (PEERS[0], OldServer("s2", "", 1, False))}, "blocker single-server"),
        ({"is_leader_readable": False}, "blocker leader"),
        ({"reachable": {"s1"}}, "blocker reach"),
        ({"members": [*SERVERS, old("s3")]}, "blocker peers"),
        ({"token": {"Policies": [{"ID": "1"}]}}, "blocker token"),
        ({"token": {"Legacy": True, "ExpirationTime": "2030"}}, "blocker token"),
        ({"settings": replace(SETTINGS, leaves_on_term=True)}, "warning leave-on-terminate"),
        ({"settings": replace(SETTINGS, has_auto_config=True)}, "warning auto-config"),
        ({"on_servers": {"s1": ["service web"]}}, "warning on-server"),
        ({"members": [*SERVERS, old("c1", "1.6.9")]}, "warning old-clients"),
        ({"members": [*SERVERS, old("c1", segment="east")]}, "blocker segments"),
        ({"intentions": 1}, "warning mesh"),
        ({"proxies": ["web-sidecar-proxy"]}, "warning mesh"),
        ({"peerings": ["partner"]}, "warning peering"),
        ({"datacenters": ["dc1", "dc2"]}, "warning federation"),
        ({"replication": {"Enabled": True}}, "warning acl-replication"),
        ({"namespaces": ["default", "team"]}, "blocker namespaces"),
        ({"partitions": ["team"]}, "blocker partitions"),
        (reporting(refused=[Records("auth methods", "no such type", 1)]), "blocker refused"),
        (reporting(warnings=[Records("tokens", "changed", 1)]), "warning changed-tokens"),
        (reporting(taken={"keys": 500_000}), "warning pause"),
    ],
)
def test_what_would_not_come_along(change: dict[str, Any], expected: str) -> None:
    assert problems(replace(SOURCE, **change), None) == [expected]


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"members": [new("s9"), old("c1")]}, "blocker pool"),
        ({"members": [new("s9"), new("c9")]}, "blocker pool"),
        ({"members": [new("s9"), new("s8", FAILED)]}, "blocker health"),
        (finding_by("settings"), "blocker settings"),
        (finding_by("servers"), "blocker servers"),
        (finding_by("disk"), "warning disk"),
        ({"profiles": [having(name="s8")]}, "blocker servers"),
        ({"profiles": [having("acl.mode", value="observe")]}, "blocker settings"),
        ({"settings": replace(SETTINGS, has_key_list_policy=True)}, "blocker settings"),
        ({"blocked": {"c1": [], "c2": ["s9"], "c3": ["s9"]}}, "blocker firewall"),
        ({"has_leader": False}, "blocker health"),
        ({"members": [new("s1")]}, "blocker names"),
        ({"members": [new("s9", id="7")]}, "blocker names"),
        ({"content": "the key a"}, "blocker not-empty"),
        ({"token": {"Policies": None}}, "blocker token"),
        ({"greetings": {"s9": GREETING, "s8": Greeting(False)}}, "blocker bridge"),
        ({"greetings": {"s9": Greeting(None)}}, "warning bridge"),
        ({"greetings": {"s9": replace(GREETING, issuer="CN=other")}}, "warning certificate-issuer"),
        ({"greetings": {"s9": replace(GREETING, names=frozenset())}}, "warning certificate-name"),
        ({"gossip_keys": frozenset({"other secret"})}, "blocker gossip-key"),
        ({"settings": replace(SETTINGS, datacenter="dc2")}, "blocker settings"),
        ({"settings": replace(SETTINGS, has_acls=False)}, "blocker settings"),
        ({"settings": replace(SETTINGS, default_policy="allow")}, "blocker settings"),
        ({"settings": replace(SETTINGS, has_tls=True)}, "blocker settings"),
        ({"settings": replace(SETTINGS, signs_certificates=True)}, "blocker settings"),
    ],
)
def test_new_servers_that_are_not_ready(change: dict[str, Any], expected: str) -> None:
    assert problems(SOURCE, replace(TARGET, **change)) == [expected]


def test_clients_of_auto_encrypt_need_their_old_roots() -> None:
    settings = replace(SETTINGS, signs_certificates=True)
    source, target = replace(SOURCE, settings=settings), replace(TARGET, settings=settings)
    trusting = having("plugins.settings.consul-bridge.client_ca_file")
    target = replace(target, profiles=[trusting, having(name="s8")])
    assert problems(source, target) == ["blocker auto-encrypt"]
    assert problems(source, replace(target, profiles=[trusting])) == []
    for ready, has_note in ((None, True), (replace(target, profiles=[trusting]), False)):
        assert any(each.topic == "auto-encrypt" for each in findings_of(source, ready)) is has_note


@pytest.mark.parametrize(
    ("theirs", "ours", "expected"),
    [
        ({"agent", "default"}, set(), ["warning default-token", "warning agent-token"]),
        ({"agent", "default"}, {"agent"}, ["warning default-token"]),
        ({"agent", "default"}, {"default"}, []),
        ({"agent"}, {"agent"}, []),
    ],
)
def test_the_new_servers_need_the_tokens_of_the_old_ones(
    theirs: set[str], ours: set[str], expected: list[str]
) -> None:
    other = having(*(f"acl.tokens.{kind}" for kind in ours), name="s8")
    source = replace(SOURCE, own_tokens=theirs)
    target = replace(TARGET, profiles=[having("acl.tokens.default"), other])
    assert problems(source, target) == expected


@pytest.mark.parametrize(
    "config",
    [
        pytest.param({"ACLDefaultPolicy": "deny", "VerifyIncoming": True}, id="1.8"),
        pytest.param(
            {
                "ACLResolverSettings": {"ACLDefaultPolicy": "deny"},
                "TLS": {"InternalRPC": {"VerifyIncoming": True}},
            },
            id="1.12",
        ),
    ],
)
def test_settings_are_found_where_each_version_has_them(config: dict[str, Any]) -> None:
    facts = {
        "Config": {"NodeName": "s", "Datacenter": "dc1"},
        "DebugConfig": {"ACLsEnabled": True, **config},
        "Member": {"Tags": {}},
        "Stats": {"serf_lan": {"encrypted": "true"}},
    }
    assert settings_of(facts) == replace(SETTINGS, verifies_incoming=True)


@pytest.mark.parametrize(
    ("members", "stage"),
    [
        ([old("s1"), old("c1"), new("c2")], Stage.BEFORE),
        ([new("s9", FAILED), old("s1"), old("c1")], Stage.BEFORE),
        ([new("s9")], Stage.NOT_JOINED),
        ([new("s9"), old("s1"), old("c1")], Stage.SPLIT),
        ([new("s9"), old("s1", status=LEFT), old("c1")], Stage.CLIENTS),
        ([new("s9"), old("c1", status=FAILED)], Stage.CLIENTS),
        ([new("s9"), old("s1", status=FAILED), old("c1", status=LEFT)], Stage.DONE),
        ([new("s9"), new("c1")], Stage.DONE),
    ],
)
def test_the_stage_of_a_pool(members: list[Member], stage: Stage) -> None:
    assert stage_of(members, lambda: False) is stage


def test_servers_without_clients_are_done_when_they_are_in_use() -> None:
    assert stage_of([new("s9")], lambda: True) is Stage.DONE


def test_agents_are_listed_with_their_program_and_version() -> None:
    agents = agents_of([new("s9"), old("c1", "1.16.2"), old("s1", status=LEFT)], {})
    assert [(each.name, each.program, each.version) for each in agents] == [
        ("c1", "consul", "1.16.2"),
        ("s9", "registry", ""),
    ]


@pytest.mark.parametrize(
    ("said", "text", "has_problems", "is_unused"),
    [
        ({"callers": {"10.0.0.1": 3.0}}, "No client has called s9", False, False),
        ({}, "0 of 1 Consul clients", True, True),
        ({"callers": {"10.0.0.1": 301.0}}, "No recent call has come from c1.", True, False),
        ({"callers": {"10.9.9.9": 3.0}}, "from 10.9.9.9, where no member is", True, False),
        ({"error": "late"}, "s8 does not answer: late.", True, False),
    ],
)
def test_the_calls_of_clients(said: Any, text: str, has_problems: bool, is_unused: bool) -> None:
    servers = [ServerProfile(name="s8", **said), ServerProfile(name="s9")]
    calls = calls_of([old("c1"), old("c2", status=FAILED), old("s1"), new("c3")], servers)
    assert text in " ".join(calls.lines())
    assert (calls.has_problems, calls.is_unused) == (has_problems, is_unused)


def test_a_client_that_has_failed_since_the_switch_is_silent() -> None:
    assert calls_of([old("c1", status=FAILED)], [], ["10.0.0.1:8301"]).silent == ["c1"]
