"""Reads what `to-consul check` needs, and makes the plan from it. It changes nothing."""

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress

from registry.client import Client
from registry.errors import RegistryError
from registry.membership.addresses import format_address
from registry.membership.agent_tags import is_client

from ..from_consul.clusters import (
    PROBE_TIMEOUT_S,
    RaftPeer,
    facts_of,
    guesses,
    members_of,
    peers_of,
    read,
)
from ..from_consul.preflight import DryRun
from ..from_consul.survey import settings_of
from . import preflight
from .client_back import examine
from .handover import Plan, report_in, save_copy


class Survey:
    """Examines all servers, and produces the findings (`found`) and the `plan` of the switch.

    `plan.version` is "" if no server has Consul installed.
    """

    def __init__(self, ours: Client) -> None:
        self._ours = ours
        cluster = _cluster(ours)
        servers = peers_of(ours)
        apis = dict(_apis(ours, servers))
        examined = {name: examine(api) for name, api in apis.items()}
        self.found = list(preflight.of_our_side(cluster))
        self.found += preflight.of_unasked([each.name for each in servers if each.name not in apis])
        self.found += (finding for each in examined.values() for finding in each.findings)
        versions = [each.version for each in examined.values() if each.version]
        self.plan = Plan(
            datacenter=cluster.settings.datacenter,
            servers=servers,
            apis={
                name: (api.settings.address or api.url, api.settings.tls_server_name)
                for name, api in apis.items()
            },
            version=min(versions, key=lambda it: list(map(int, it.split("."))), default=""),
            clients={
                each.name: format_address((each.address, each.port))
                for each in cluster.alive
                if is_client(each.tags)
            },
        )

    def try_copy(self) -> None:
        with tempfile.TemporaryFile() as file:
            save_copy(self._ours, self.plan.version, file)
            dry_run = DryRun(size_bytes=file.tell(), report=report_in(file))
        self.found += preflight.of_copy(dry_run)


def _cluster(client: Client) -> preflight.Cluster:
    settings = settings_of(facts_of(client))
    members = members_of(client)
    return preflight.Cluster(
        settings=settings,
        members=members,
        token=read(client, "/v1/acl/token/self") if settings.has_acls else None,
        datacenters=read(client, "/v1/catalog/datacenters"),
    )


def _apis(entry: Client, servers: Sequence[RaftPeer]) -> Iterator[tuple[str, Client]]:
    """Yield the name and the HTTP API of each server that can be asked."""
    own = facts_of(entry)["Config"]
    for server in servers:
        found = guesses(entry, server.host, f"server.{own['Datacenter']}.consul")
        for api in (*found, entry):  # the given address comes last: it may be a load balancer
            with suppress(RegistryError):
                if facts_of(api, PROBE_TIMEOUT_S)["Config"]["NodeName"] == server.name:
                    yield server.name, api
                    break
