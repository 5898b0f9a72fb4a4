"""What `from-consul check` concludes from what it has read."""

from dataclasses import replace
from typing import Any

import pytest
from registry_consul_move.from_consul.clusters import RaftPeer
from registry_consul_move.from_consul.preflight import (
    AgentSettings,
    DryRun,
    SourceSurvey,
    findings_of,
)
from registry_consul_move.from_consul.survey import settings_of

from registry.values.consul_report import ConsulReport
from registry.values.consul_report import RecordGroup as Records
from registry.values.members import Member, MemberStatus


def old(
    name: str, version: str = "1.8.4", status: MemberStatus = MemberStatus.ALIVE, **tags: str
) -> Member:
    """A Consul agent; a server if its name starts with "s"."""
    role = "consul" if name.startswith("s") else "node"
    return Member(name, "10.0.0.1", 8301, {"role": role, "build": f"{version}:abc"} | tags, status)


SERVER = old("s1")
SETTINGS = AgentSettings(name="s1", has_acls=True)
DRY_RUN = DryRun(size_bytes=2000, report=ConsulReport(taken={"keys": 3}))
SINGLE_SERVER = SourceSurvey(
    settings=SETTINGS,
    members=[SERVER],
    peers=[RaftPeer("s1", "10.0.0.1", 8300)],
    dry_run=DRY_RUN,
    datacenters=["dc1"],
    namespaces=["default"],
)


def reporting(**lists: Any) -> dict[str, Any]:
    return {"dry_run": replace(DRY_RUN, report=ConsulReport(**lists))}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, ""),
        (reporting(taken={"keys": 500_000}), ""),
        (reporting(skipped=[Records("federation states", "no mesh", 1)]), ""),
        ({"members": [SERVER, old("c1")]}, "note bridge"),
        ({"members": [SERVER, old("c1", "1.23.0")]}, "note bridge, note dataplanes"),
        ({"members": [SERVER, old("c1", "1.6.9")]}, "note bridge, note old-clients"),
        (
            {
                "members": [SERVER, old("c1")],
                "settings": replace(SETTINGS, signs_certificates=True),
            },
            "note bridge, note auto-encrypt",
        ),
        ({"settings": replace(SETTINGS, leaves_on_term=True)}, "note leave-on-terminate"),
        ({"settings": replace(SETTINGS, has_auto_config=True)}, "warning auto-config"),
        ({"intentions": 1}, "warning mesh"),
        ({"proxies": ["web-sidecar-proxy"]}, "warning mesh"),
        ({"peerings": ["partner"]}, "warning peering"),
        ({"datacenters": ["dc1", "dc2"]}, "warning federation"),
        ({"replication": {"Enabled": True}}, "warning acl-replication"),
        (reporting(skipped=[Records("intentions", "no mesh", 1)]), "warning lost"),
        (reporting(warnings=[Records("tokens", "changed", 1)]), "warning changed"),
        ({"members": [old("s1", status=MemberStatus.FAILED)]}, "blocker servers"),
        ({"members": [old("s1", raft_vsn="2")]}, "blocker raft-protocol"),
        ({"members": [SERVER, old("c1", segment="east")]}, "note bridge, blocker segments"),
        ({"namespaces": ["default", "team"]}, "blocker namespaces"),
        ({"partitions": ["team"]}, "blocker partitions"),
        (reporting(refused=[Records("auth methods", "no such type", 1)]), "blocker refused"),
    ],
)
def test_what_is_found(change: dict[str, Any], expected: str) -> None:
    found = [f"{it.level.value} {it.topic}" for it in findings_of(replace(SINGLE_SERVER, **change))]
    found.remove("note snapshot")
    found.remove("note pause")
    assert ", ".join(found) == expected


@pytest.mark.parametrize(
    "config",
    [
        pytest.param({"VerifyIncoming": True}, id="1.8"),
        pytest.param({"TLS": {"InternalRPC": {"VerifyIncoming": True}}}, id="1.12"),
    ],
)
def test_settings_are_found_where_each_version_has_them(config: dict[str, Any]) -> None:
    facts = {
        "Config": {"NodeName": "s1", "Datacenter": "dc1"},
        "DebugConfig": {"ACLsEnabled": True, **config},
    }
    assert settings_of(facts) == replace(SETTINGS, verifies_incoming=True)
