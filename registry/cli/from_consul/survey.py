"""Reads what `from-consul check` needs to know about both clusters. It changes nothing."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, BinaryIO

import msgspec

from registry.cli.command import CommandError
from registry.cli.from_consul.clusters import (
    NO_TOKEN,
    TIMEOUT_S,
    Source,
    Target,
    facts_of,
    gossip_keys_of,
    members_of,
    peers_of,
    profiles_of,
    read,
    runs_consul,
)
from registry.cli.from_consul.findings import AgentSettings, SourceSurvey, TargetSurvey, Trial
from registry.cli.from_consul.server_port import greet, greet_our_servers
from registry.cli.from_consul.stopping import OldServers
from registry.client import AgentUnreachable, ApiError, Client
from registry.membership.addresses import parse_address
from registry.values.acl import ANONYMOUS_ACCESSOR
from registry.values.findings import Finding


def survey_source(source: Source, snapshot: BinaryIO) -> SourceSurvey:
    """`snapshot` is a scratch file. Raises `CommandError` if the source cannot be read at all."""
    entry = source.client
    try:
        if not runs_consul(facts_of(entry)):
            raise CommandError(f"The agent at {entry.url} does not run Consul.")
        leader_address = read(entry, "/v1/status/leader")
        if not leader_address:
            raise CommandError(f"The Consul at {entry.url} has no leader.")
        peers = peers_of(entry)
        leader = source.leader(None)
        client = source.direct
        settings = settings_of(facts_of(client))
        return SourceSurvey(
            settings=settings,
            members=members_of(client, segment="_all"),
            peers=peers,
            reachable=OldServers().running(peers),
            leader_address=leader_address,
            greeting=greet(*parse_address(leader_address), has_tls=settings.has_tls),
            is_leader_readable=leader is not None,
            token=read(client, "/v1/acl/token/self") if settings.has_acls else None,
            own_tokens=_tokens_in_use(client, settings),
            datacenters=read(client, "/v1/catalog/datacenters"),
            replication=_optional(client, "/v1/acl/replication") or {},
            peerings=[each["Name"] for each in _optional(client, "/v1/peerings") or ()],
            namespaces=[each["Name"] for each in _optional(client, "/v1/namespaces") or ()],
            partitions=[each["Name"] for each in _optional(client, "/v1/partitions") or ()],
            intentions=len(_optional(client, "/v1/connect/intentions") or ()),
            proxies=[
                each["Name"]
                for each in _optional(client, "/v1/internal/ui/services") or ()
                if each.get("Kind") or each.get("ConnectNative")
            ],
            on_servers={peer.name: residents(client, peer.name) for peer in peers},
            gossip_keys=gossip_keys_of(client) if settings.is_encrypted else frozenset(),
            trial=_try_snapshot(source, snapshot),
        )
    except ApiError as error:
        if error.status != 403:
            raise
        raise CommandError(
            f"Consul denies the token ({error.text.strip()}). Give -source-token one with the "
            "policy global-management."
        ) from error
    except AgentUnreachable as error:
        text = f"Consul cannot be reached: {error}"
        if "mismatch" in text:
            text += (
                "\nUse a name from its certificate. One made by `consul tls cert create -server` "
                "needs -source-tls-server-name=server.DATACENTER.consul."
            )
        raise CommandError(text) from error


def _tokens_in_use(client: Client, settings: AgentSettings) -> frozenset[str]:
    """Tell from their effects which tokens a server has. Consul does not show which are set."""
    if not settings.has_acls:
        return frozenset()
    kinds = set()
    with suppress(ApiError):
        own = client.get("/v1/acl/token/self", headers=NO_TOKEN, timeout=TIMEOUT_S)
        if own.json()["AccessorID"] != ANONYMOUS_ACCESSOR:
            kinds.add("default")
    # The leader registers a node without these. The agent adds them, which needs node:write.
    node = (read(client, f"/v1/catalog/node/{settings.name}") or {}).get("Node") or {}
    if settings.default_policy == "deny" and node.get("TaggedAddresses"):
        kinds.add("agent")
    return frozenset(kinds)


def _optional(client: Client, path: str) -> Any:
    """Read a list that some versions and configurations answer with an error."""
    try:
        return read(client, path)
    except ApiError as error:
        if error.status == 403:
            raise
        return None


def residents(client: Client, node: str) -> list[str]:
    """Return the services and sessions that end with a server's node."""
    services = (read(client, f"/v1/catalog/node/{node}") or {}).get("Services") or {}
    sessions = read(client, f"/v1/session/node/{node}") or ()
    return [
        *(f"service {name}" for name in services if name != "consul"),
        *(f"session {each['Name'] or each['ID']}" for each in sessions),
    ]


def _try_snapshot(source: Source, file: BinaryIO) -> Trial:
    # Late: it loads most of the agent, which a resumed run cannot wait for.
    from registry.app.snapshot_records import consul_report

    source.save(file)
    size_bytes = file.tell()
    file.seek(0)
    return Trial(size_bytes=size_bytes, report=consul_report(file))


def settings_of(facts: Mapping[str, Any]) -> AgentSettings:
    """Read an answer to `/v1/agent/self`. Consul 1.11 and 1.12 have moved some settings."""
    config = facts["DebugConfig"]
    acl = config.get("ACLResolverSettings") or config
    rpc = (config.get("TLS") or {}).get("InternalRPC") or {}
    return AgentSettings(
        name=facts["Config"]["NodeName"],
        datacenter=facts["Config"]["Datacenter"],
        primary_datacenter=config.get("PrimaryDatacenter") or facts["Config"]["Datacenter"],
        has_acls=config["ACLsEnabled"],
        default_policy=acl.get("ACLDefaultPolicy", ""),
        has_key_list_policy=config.get("ACLEnableKeyListPolicy", False),
        is_encrypted=facts["Stats"]["serf_lan"]["encrypted"] == "true",
        has_tls="use_tls" in facts["Member"]["Tags"],
        verifies_incoming=any(
            (
                config.get("VerifyIncomingRPC"),
                rpc.get("VerifyIncoming"),
                not rpc and config.get("VerifyIncoming"),
            )
        ),
        signs_certificates=config.get("AutoEncryptAllowTLS", False),
        has_auto_config=((config.get("AutoConfig") or {}).get("Authorizer") or {}).get(
            "Enabled", False
        ),
        leaves_on_term=config.get("LeaveOnTerm", False),
    )


def survey_target(target: Target) -> TargetSurvey:
    facts, members = facts_of(target), members_of(target)
    settings = settings_of(facts)
    has_leader = bool(read(target, "/v1/status/leader"))
    return TargetSurvey(
        settings=settings,
        members=members,
        has_leader=has_leader,
        greetings=greet_our_servers(members),
        profiles=profiles_of(target),
        own_findings=msgspec.convert(read(target, "/v1/operator/findings"), list[Finding]),
        token=read(target, "/v1/acl/token/self") if settings.has_acls and has_leader else None,
        gossip_keys=gossip_keys_of(target) if settings.is_encrypted else frozenset(),
        content=_content(target) if has_leader else "",
    )


def _content(target: Target) -> str:
    """Name something that the restore would destroy, and that no earlier restore has brought."""
    if key := target.written_key():
        return f"the key {key}"
    if target.plan()[0] is None:
        for name in read(target, "/v1/catalog/services"):
            if name != "consul":
                return f"the service {name}"
    return ""
