"""The rules of `from-consul check`: what a move would lose, and what to do about it."""

import enum
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from registry.membership.agent_tags import build_of, is_client, is_server
from registry.values.consul_report import ConsulReport
from registry.values.members import Member, MemberStatus

from .clusters import RaftPeer

#: The oldest Consul version that the bridge was tested with, and the first version in which a
#: client may be Consul Dataplane instead of an agent.
OLDEST, DATAPLANES_SINCE = (1, 7), (1, 14)

MANAGEMENT_POLICY = "00000000-0000-0000-0000-000000000001"


#: The estimated speed of converting a snapshot on two cores, in records and in compressed bytes.
RECORDS_PER_S, BYTES_PER_S = 12_000, 5_000_000

#: The estimated time from stopping Consul until the registry accepts writes, for a small state.
START_S = 5.0

NAMES_SHOWN = 5

_TURN_ON_BRIDGE = "Start the servers with plugins.settings.consul-move.bridge = true."
_AGREE = "If you agree, create the file move-despite-losses in the data_dir of each server."


class Level(enum.Enum):
    """How serious a finding is. The report prints the most urgent last, so it stays in view."""

    NOTE = "note"
    #: Something is lost or needs attention. `to-consul run` starts only if -accept lists the topic.
    WARNING = "warning"
    BLOCKER = "blocker"


class PreflightItem(msgspec.Struct, frozen=True, rename="pascal"):
    level: Level
    #: A short identifier such as "mesh", used by scripts and by the flag -accept.
    topic: str
    text: str
    remedy: str = ""


@dataclass(frozen=True, kw_only=True)
class AgentSettings:
    """The settings of one agent, Consul's or ours."""

    name: str
    datacenter: str = "dc1"
    has_acls: bool = False
    verifies_incoming: bool = False
    signs_certificates: bool = False  # auto_encrypt.allow_tls
    has_auto_config: bool = False
    leaves_on_term: bool = False


@dataclass(frozen=True, kw_only=True)
class DryRun:
    """The result of taking and converting a snapshot."""

    size_bytes: int
    report: ConsulReport


@dataclass(frozen=True, kw_only=True)
class SourceSurvey:
    """What one of Consul's servers says about its datacenter."""

    settings: AgentSettings
    members: Sequence[Member]
    peers: Sequence[RaftPeer]
    dry_run: DryRun
    #: The answer of `/v1/acl/replication`.
    replication: Mapping[str, Any] = field(default_factory=dict)
    datacenters: Sequence[str] = ()
    peerings: Sequence[str] = ()
    namespaces: Sequence[str] = ()
    partitions: Sequence[str] = ()
    intentions: int = 0
    proxies: Sequence[str] = ()


def findings_of(source: SourceSurvey) -> list[PreflightItem]:
    found = [*_servers(source), *_clients(source), *_features(source), *_snapshot(source.dry_run)]
    return sorted(found, key=lambda finding: list(Level).index(finding.level))


def _servers(source: SourceSurvey) -> Iterator[PreflightItem]:
    servers = [each for each in _alive(source.members) if is_server(each.tags)]
    if down := {peer.name for peer in source.peers} - {each.name for each in servers}:
        yield PreflightItem(
            Level.BLOCKER,
            "servers",
            f"The move waits for every server, and these are not alive: {some(down)}.",
            "Start them, or remove them with `consul force-leave`.",
        )
    if old := [each.name for each in servers if each.tags.get("raft_vsn") in ("1", "2")]:
        yield PreflightItem(
            Level.BLOCKER,
            "raft-protocol",
            f"These servers have no id in Consul's log: {some(old)}.",
            "Restart them with raft_protocol = 3.",
        )
    if source.settings.leaves_on_term:
        yield PreflightItem(
            Level.NOTE,
            "leave-on-terminate",
            f"{source.settings.name} leaves the cluster on SIGTERM, which ends its sessions.",
            "Stop Consul with SIGKILL for the move.",
        )


def _clients(source: SourceSurvey) -> Iterator[PreflightItem]:
    versions = {each.name: _version(each) for each in source.members if not each.status.is_gone}
    clients = [each.name for each in _alive(source.members) if is_client(each.tags)]
    if clients:
        text = f"Consul's client agents need the bridge on every server: {some(clients)}."
        yield PreflightItem(Level.NOTE, "bridge", text, _TURN_ON_BRIDGE)
    if clients and source.settings.signs_certificates:
        yield PreflightItem(
            Level.NOTE,
            "auto-encrypt",
            "With auto_encrypt, the bridge must trust the certificates that Consul has issued.",
            "While Consul runs, save each RootCert of its /v1/connect/ca/roots in a file, and name "
            "that file in plugins.settings.consul-move.client_ca_file.",
        )
    if old := [name for name in clients if versions[name] < OLDEST]:
        yield PreflightItem(
            Level.NOTE,
            "old-clients",
            f"The bridge is not tested with clients before 1.7: {some(old)}.",
            "Upgrade them first.",
        )
    if any(version >= DATAPLANES_SINCE for version in versions.values()):
        yield PreflightItem(
            Level.NOTE,
            "dataplanes",
            "Consul Dataplane uses the gRPC port of the servers, and would stop working.",
            "If you run it, it is not in the pool and cannot be counted here. Give those services "
            "a client agent.",
        )
    if segments := {each.tags["segment"] for each in source.members if each.tags.get("segment")}:
        yield PreflightItem(
            Level.BLOCKER,
            "segments",
            f"Network segments are not supported: {some(segments)}.",
            "Move their agents to the default segment.",
        )
    if source.settings.has_auto_config:
        yield PreflightItem(
            Level.WARNING,
            "auto-config",
            "The registry does not serve auto_config, so a client that uses it cannot renew its "
            "certificate.",
            "Put the gossip key, the agent token and the TLS settings into the clients' files.",
        )


def _features(source: SourceSurvey) -> Iterator[PreflightItem]:
    own = source.settings.datacenter
    if source.proxies or source.intentions:
        yield PreflightItem(
            Level.WARNING,
            "mesh",
            f"The service mesh is in use (intentions: {source.intentions}; proxies and gateways: "
            f"{some(source.proxies) or 'none'}). The registry keeps the registrations, but gives "
            "proxies no certificates and no intentions.",
            "Move that traffic off Consul's mesh first.",
        )
    if source.peerings:
        yield PreflightItem(
            Level.WARNING,
            "peering",
            f"Cluster peerings end, with all imported services: {some(source.peerings)}.",
            "Register those services here, or let their users ask the other cluster.",
        )
    if others := set(source.datacenters) - {own}:
        yield PreflightItem(
            Level.WARNING,
            "federation",
            f"Requests between {own} and {some(others)} fail until both sides have moved. Some "
            "of Consul's may still work, but changes of ACL policies do not reach it.",
            "Move the datacenters in close succession, the primary first.",
        )
    if source.replication.get("Enabled"):
        yield PreflightItem(
            Level.WARNING,
            "acl-replication",
            f"ACLs are replicated from {source.replication.get('SourceDatacenter')}. Until that "
            "datacenter has moved too, its changes do not arrive, and tokens that were not "
            "replicated are unknown.",
            "Set acl.enable_token_replication, and move the primary datacenter first.",
        )
    for kind, names in (("namespaces", source.namespaces), ("partitions", source.partitions)):
        if used := set(names) - {"default"}:
            text = f"There are no {kind} here: {some(used)}."
            yield PreflightItem(
                Level.BLOCKER, kind, text, 'Move their data to "default", and delete them.'
            )


def _snapshot(dry_run: DryRun) -> Iterator[PreflightItem]:
    report = dry_run.report
    taken = ", ".join(f"{kind} {count:,}" for kind, count in report.taken.items())
    yield PreflightItem(
        Level.NOTE, "snapshot", f"The snapshot has {dry_run.size_bytes:,} bytes: {taken}."
    )
    for each in report.skipped:
        if each.is_loss:
            yield PreflightItem(Level.WARNING, "lost", f"Lost: {each.count:,} {each}.", _AGREE)
    for each in report.warnings:
        yield PreflightItem(Level.WARNING, "changed", f"Changed: {each.count:,} {each}.")
    for each in report.refused:
        text = f"Refused: {each.count:,} {each}."
        yield PreflightItem(Level.BLOCKER, "refused", text, "Change or delete them in Consul.")
    copy_s = sum(report.taken.values()) / RECORDS_PER_S + dry_run.size_bytes / BYTES_PER_S
    text = f"No server will answer for about {START_S + copy_s:.0f} s, not even DNS queries."
    yield PreflightItem(Level.NOTE, "pause", text)


def bridge_finding(off: Collection[str]) -> PreflightItem:
    return PreflightItem(
        Level.BLOCKER, "bridge", f"The bridge is off at {some(off)}.", _TURN_ON_BRIDGE
    )


def is_management(token: Mapping[str, Any] | None) -> bool:
    """Whether this is a management token.

    A legacy token does not list its permissions, so it is assumed to qualify. If it does not,
    taking the snapshot fails later.
    """
    if token is None or token.get("Legacy"):
        return True
    return any(link["ID"] == MANAGEMENT_POLICY for link in token.get("Policies") or ())


def _alive(members: Sequence[Member]) -> list[Member]:
    return [member for member in members if member.status is MemberStatus.ALIVE]


def _version(member: Member) -> tuple[int, ...]:
    try:
        return build_of(member.tags)
    except ValueError:
        return (0,)


def some(names: Collection[str]) -> str:
    shown = ", ".join(sorted(names)[:NAMES_SHOWN])
    rest = len(names) - NAMES_SHOWN
    return f"{shown} and {rest} more" if rest > 0 else shown
