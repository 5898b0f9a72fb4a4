"""Reads what `to-consul check` needs, and makes the plan from it. It changes nothing."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from registry.cli.command import CommandError
from registry.cli.from_consul import steps
from registry.cli.from_consul.client_back import PATH
from registry.cli.from_consul.clusters import (
    NO_TOKEN,
    PROBE_TIMEOUT_S,
    TIMEOUT_S,
    facts_of,
    gossip_keys_of,
    guesses,
    key_written_since,
    members_of,
    peers_of,
    read,
    runs_consul,
)
from registry.cli.from_consul.findings import Finding, Trial
from registry.cli.from_consul.reach import blocked_servers
from registry.cli.from_consul.server_port import greet
from registry.cli.from_consul.survey import residents, settings_of
from registry.cli.to_consul import findings
from registry.cli.to_consul.beside import consul_servers
from registry.cli.to_consul.handover import Plan, plan_in, report_in, save_copy
from registry.client import Client
from registry.errors import RegistryError
from registry.membership.addresses import format_address
from registry.membership.agent_tags import build_of, is_client, read_any_server
from registry.values import consul_report
from registry.values.acl import ANONYMOUS_ACCESSOR


class Survey:
    """`plan` is complete once `in_place` or `beside` has run."""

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
        self.found += findings.of_copy(trial, is_in_place=bool(self.plan.apis))

    def in_place(self) -> None:
        found: dict[str, list[Finding] | None] = {each.name: None for each in self.plan.servers}
        apis = {}
        for name, api, _ in _apis(self._ours, self.plan.servers):
            answer = api.get(PATH, {"version": self.plan.version}, timeout=TIMEOUT_S).json()
            found[name] = msgspec.convert(answer["Findings"], list[Finding])
            apis[name] = api.settings.address or api.url, api.settings.tls_server_name
        self.found += findings.of_directories(found)
        self.plan = msgspec.structs.replace(self.plan, apis=apis)

    def beside(self, consul: Client, client_urls: Sequence[str]) -> None:
        if not read(consul, "/v1/status/leader"):
            raise CommandError(f"The Consul at {consul.url} has no leader.")
        if not runs_consul(facts := facts_of(consul)):
            raise CommandError(f"The agent at {consul.url} does not run Consul.")
        cluster, servers = _cluster(consul), consul_servers(consul)
        apis = list(_apis(consul, servers))
        settings = {name: settings_of(own) for name, _, own in apis}
        needs_token = _has_default_token(self._ours)
        fresh = findings.FreshConsul(
            cluster=cluster,
            servers={each.name: settings.get(each.name) for each in servers},
            content=_content(consul, facts),
            is_outdated=bool(read(consul, f"/v1/kv/{consul_report.PLAN_KEY}")),
            without_default_token=[
                name for name, api, _ in apis if needs_token and not _has_default_token(api)
            ],
            blocked=blocked_servers(self._ours, client_urls, self._cluster.members, servers),
        )
        self.found += findings.of_consul(self._cluster, fresh)
        self.found += findings.of_residents(
            {each.name: residents(self._ours, each.name) for each in self.plan.servers}
        )
        version = ".".join(map(str, min(build_of(each.tags) for each in cluster.alive)))
        self.plan = msgspec.structs.replace(self.plan, consuls=servers, version=version)


def _cluster(client: Client) -> findings.Cluster:
    settings, members = settings_of(facts_of(client)), members_of(client)
    return findings.Cluster(
        settings=settings,
        members=members,
        token=read(client, "/v1/acl/token/self") if settings.has_acls else None,
        gossip_keys=gossip_keys_of(client) if settings.is_encrypted else frozenset(),
        greetings={
            each.name: greet(each.address, server.port, has_tls="use_tls" in each.tags)
            for each in members
            if not each.status.is_gone and (server := read_any_server(each.tags))
        },
        datacenters=read(client, "/v1/catalog/datacenters"),
    )


def _apis(
    entry: Client, servers: Sequence[steps.OldServer]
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


def _has_default_token(agent: Client) -> bool:
    """A fresh Consul does not know that token yet, so it may answer "ACL not found"."""
    path, statuses = "/v1/acl/token/self", (200, 401, 403)
    answer = agent.get(path, headers=NO_TOKEN, accept=statuses, timeout=TIMEOUT_S)
    if answer.status == 200:
        return bool(answer.json()["AccessorID"] != ANONYMOUS_ACCESSOR)
    nodes = agent.get("/v1/catalog/services", headers=NO_TOKEN, accept=statuses, timeout=TIMEOUT_S)
    return nodes.status == 403


def _content(consul: Client, facts: Mapping[str, Any]) -> str:
    """Name something that the restore would destroy, and that no unfinished run has brought."""
    stored = plan_in(consul)
    if stored and stored.is_final:
        return "the data of an earlier switch"
    restored_at = int(facts["Stats"].get("raft", {}).get("last_snapshot_index", 0)) if stored else 0
    if key := key_written_since(consul, restored_at):
        return f"the key {key}"
    services = set() if stored else read(consul, "/v1/catalog/services").keys() - {"consul"}
    return f"the service {min(services)}" if services else ""
