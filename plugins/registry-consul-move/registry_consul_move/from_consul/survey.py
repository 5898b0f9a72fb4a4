"""Reads what `from-consul check` needs to know about Consul. It changes nothing."""

import tempfile
from collections.abc import Mapping
from typing import Any

from registry.cli.command import CommandError
from registry.client import ApiError, Client

from .clusters import (
    SNAPSHOT_TIMEOUT_S,
    facts_of,
    members_of,
    peers_of,
    read,
    runs_consul,
)
from .preflight import AgentSettings, DryRun, SourceSurvey, is_management


def survey_source(server: Client) -> SourceSurvey:
    """Collect the facts about a Consul datacenter from one of its servers.

    Raises `CommandError` unless it is a Consul server with a leader, and any token in use is a
    management token.
    """
    facts = facts_of(server)
    if not runs_consul(facts) or not facts["Config"]["Server"]:
        raise CommandError(f"{server.url} is not a Consul server. Name one with -http-addr.")
    if not read(server, "/v1/status/leader"):
        raise CommandError(f"The Consul at {server.url} has no leader.")
    settings = settings_of(facts)
    if settings.has_acls and not is_management(read(server, "/v1/acl/token/self")):
        raise CommandError("The check needs a token with the policy global-management.")
    return SourceSurvey(
        settings=settings,
        members=members_of(server, segment="_all"),
        peers=peers_of(server),
        datacenters=read(server, "/v1/catalog/datacenters"),
        replication=_optional(server, "/v1/acl/replication") or {},
        peerings=[each["Name"] for each in _optional(server, "/v1/peerings") or ()],
        namespaces=[each["Name"] for each in _optional(server, "/v1/namespaces") or ()],
        partitions=[each["Name"] for each in _optional(server, "/v1/partitions") or ()],
        intentions=len(_optional(server, "/v1/connect/intentions") or ()),
        proxies=[
            each["Name"]
            for each in _optional(server, "/v1/internal/ui/services") or ()
            if each.get("Kind") or each.get("ConnectNative")
        ],
        dry_run=_try_snapshot(server),
    )


def _optional(client: Client, path: str) -> Any:
    """Read an endpoint that this Consul may not support. Returns None for any API error but 403."""
    try:
        return read(client, path)
    except ApiError as error:
        if error.status == 403:
            raise
        return None


def _try_snapshot(server: Client) -> DryRun:
    # Imported here, because it loads most of the agent.
    from registry.app.snapshot_records import consul_report

    # A snapshot contains all tokens, so use an unnamed file, which disappears even after SIGKILL.
    with tempfile.TemporaryFile() as file:
        # With `stale`, this server takes the snapshot itself. A follower of Consul sometimes loses
        # the connection while it passes on the leader's, and a trial needs no latest write.
        file.writelines(server.stream("/v1/snapshot", {"stale": True}, timeout=SNAPSHOT_TIMEOUT_S))
        size_bytes = file.tell()
        file.seek(0)
        return DryRun(size_bytes=size_bytes, report=consul_report(file))


def settings_of(facts: Mapping[str, Any]) -> AgentSettings:
    """Extract the settings from `/v1/agent/self`, in the layouts before and since Consul 1.12."""
    config = facts["DebugConfig"]
    rpc = (config.get("TLS") or {}).get("InternalRPC") or {}
    return AgentSettings(
        name=facts["Config"]["NodeName"],
        datacenter=facts["Config"]["Datacenter"],
        has_acls=config["ACLsEnabled"],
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
