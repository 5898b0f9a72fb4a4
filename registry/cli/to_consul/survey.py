"""Reads what `to-consul check` needs, and makes the plan from it. It changes nothing."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from registry.cli.from_consul.client_back import PATH
from registry.cli.from_consul.clusters import (
    PROBE_TIMEOUT_S,
    TIMEOUT_S,
    OldServer,
    facts_of,
    guesses,
    members_of,
    peers_of,
    read,
)
from registry.cli.from_consul.findings import Finding, Trial
from registry.cli.from_consul.survey import settings_of
from registry.cli.to_consul import findings
from registry.cli.to_consul.handover import Plan, report_in, save_copy
from registry.client import Client
from registry.errors import RegistryError
from registry.membership.addresses import format_address
from registry.membership.agent_tags import is_client


class Survey:
    """`plan` is complete once `in_place` has run."""

    def __init__(self, ours: Client, version: str) -> None:
        self._ours, self._cluster = ours, _cluster(ours)
        self.found = list(findings.of_our_side(self._cluster))
        self.plan = Plan(
            datacenter=self._cluster.settings.datacenter,
            servers=peers_of(ours),
            version=version,
            clients={
                each.name: format_address((each.address, each.port))
                for each in self._cluster.alive
                if is_client(each.tags)
            },
        )

    def try_copy(self) -> None:
        with tempfile.TemporaryFile() as file:
            save_copy(self._ours, self.plan.version, file)
            trial = Trial(size_bytes=file.tell(), report=report_in(file))
        self.found += findings.of_copy(trial)

    def in_place(self) -> None:
        found: dict[str, list[Finding] | None] = {each.name: None for each in self.plan.servers}
        apis = {}
        for name, api, _ in _apis(self._ours, self.plan.servers):
            answer = api.get(PATH, {"version": self.plan.version}, timeout=TIMEOUT_S).json()
            found[name] = msgspec.convert(answer["Findings"], list[Finding])
            apis[name] = api.settings.address or api.url, api.settings.tls_server_name
        self.found += findings.of_directories(found)
        self.plan = msgspec.structs.replace(self.plan, apis=apis)


def _cluster(client: Client) -> findings.Cluster:
    settings, members = settings_of(facts_of(client)), members_of(client)
    return findings.Cluster(
        settings=settings,
        members=members,
        token=read(client, "/v1/acl/token/self") if settings.has_acls else None,
        datacenters=read(client, "/v1/catalog/datacenters"),
    )


def _apis(
    entry: Client, servers: Sequence[OldServer]
) -> Iterator[tuple[str, Client, dict[str, Any]]]:
    """Yield the name, the HTTP API and the facts of each server that can be asked."""
    own = facts_of(entry)["Config"]
    for server in servers:
        found = guesses(entry, server.host, f"server.{own['Datacenter']}.consul")
        for api in (*found, entry):  # the entry may be a load balancer, so it comes last
            with suppress(RegistryError):
                if (facts := facts_of(api, PROBE_TIMEOUT_S))["Config"]["NodeName"] == server.name:
                    yield server.name, api, facts
                    break
