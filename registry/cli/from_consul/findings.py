"""The rules of `from-consul check`: what would not come along, and what to do about it."""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from registry.cli.from_consul.clusters import START_EMPTY
from registry.cli.from_consul.server_port import Greeting
from registry.cli.from_consul.steps import ONE_VOTER, SECOND_VOTER, OldServer
from registry.membership.agent_tags import build_of, is_client, is_consul, is_server
from registry.values import findings as self_checks
from registry.values.consul_report import ConsulReport
from registry.values.members import Member, MemberStatus
from registry.values.quote import first_few
from registry.values.server_profile import ServerProfile

#: The oldest clients whose calls the bridge was tried with, and the first that may be Consul
#: Dataplane instead of an agent.
OLDEST, DATAPLANES_SINCE = (1, 7), (1, 14)

MANAGEMENT_POLICY = "00000000-0000-0000-0000-000000000001"

#: Consul's leader steps down after 2.5 s. Stopping it and joining take about one more.
STEP_DOWN_S, HANDOVER_S = 2.5, 1.0

#: The speed of a copy on two cores. The bytes are those of the compressed snapshot.
RECORDS_PER_S, BYTES_PER_S = 12_000, 5_000_000

#: `consul lock` renews a session of 15 s after half of that time.
LOCK_SAFE_S = 7.5

NAMES_SHOWN = 5


class Level(enum.Enum):
    """In the order of the report: the most urgent is last, where a terminal leaves it in view."""

    NOTE = "note"
    #: Something is lost or needs your attention. `run` begins only if -accept names it.
    WARNING = "warning"
    BLOCKER = "blocker"


class Finding(msgspec.Struct, frozen=True, rename="pascal"):
    level: Level
    #: A name for scripts, and for -accept.
    topic: str
    text: str
    remedy: str = ""


@dataclass(frozen=True, kw_only=True)
class AgentSettings:
    """The settings of one agent, Consul's or ours."""

    name: str
    datacenter: str = "dc1"
    primary_datacenter: str = "dc1"
    has_acls: bool = False
    default_policy: str = "allow"
    has_key_list_policy: bool = False
    is_encrypted: bool = False
    has_tls: bool = False
    verifies_incoming: bool = False
    signs_certificates: bool = False  # auto_encrypt.allow_tls
    has_auto_config: bool = False
    leaves_on_term: bool = False


@dataclass(frozen=True, kw_only=True)
class Trial:
    """The result of taking and converting a snapshot."""

    size_bytes: int
    report: ConsulReport


@dataclass(frozen=True, kw_only=True)
class SourceSurvey:
    #: Of the leader, if it can be read.
    settings: AgentSettings
    members: Sequence[Member]
    peers: Sequence[OldServer]
    #: The peers whose RPC port this machine can connect to.
    reachable: Collection[str]
    leader_address: str
    #: Of the leader's RPC port.
    greeting: Greeting
    trial: Trial
    is_leader_readable: bool = True
    #: The answers of `/v1/acl/token/self` and `/v1/acl/replication`.
    token: Mapping[str, Any] | None = None
    replication: Mapping[str, Any] = field(default_factory=dict)
    #: Which of the tokens "agent" and "default" the leader uses.
    own_tokens: Collection[str] = ()
    datacenters: Sequence[str] = ()
    peerings: Sequence[str] = ()
    namespaces: Sequence[str] = ()
    partitions: Sequence[str] = ()
    intentions: int = 0
    proxies: Sequence[str] = ()
    #: Server -> its services and sessions.
    on_servers: Mapping[str, Sequence[str]] = field(default_factory=dict)
    #: None if they cannot be listed.
    gossip_keys: frozenset[str] | None = field(default=frozenset(), repr=False)


@dataclass(frozen=True, kw_only=True)
class TargetSurvey:
    settings: AgentSettings
    members: Sequence[Member]
    #: Server -> how its RPC port answers Consul's protocol.
    greetings: Mapping[str, Greeting]
    profiles: Sequence[ServerProfile]
    #: What the servers find when they check and compare themselves.
    own_findings: Sequence[self_checks.Finding] = ()
    #: Each client that could be asked -> the servers that it cannot connect to.
    blocked: Mapping[str, Sequence[str]] = field(default_factory=dict)
    token: Mapping[str, Any] | None = None
    has_leader: bool = True
    gossip_keys: frozenset[str] | None = field(default=frozenset(), repr=False)
    #: Something that the restore would destroy, or "".
    content: str = ""

    def lacking(self, *keys: str) -> list[str]:
        """Return the servers that say that they have none of these settings."""
        return [it.name for it in self.profiles if not (it.error or it.settings.keys() & keys)]


#: No API of Consul shows whether these apply.
_LIMITS = (
    Finding(
        Level.NOTE,
        "lock-delays",
        "An active lock delay ends with the move, because Consul's snapshots do not include it.",
        "If the holder of a lock has just lost its session, wait for that delay: at most 60 s.",
    ),
    Finding(
        Level.NOTE,
        "dead-clients",
        "A client that dies around the move may stay healthy, with its locks, for two minutes.",
        "`registry from-consul status` names such nodes afterwards.",
    ),
)


def findings_of(source: SourceSurvey, target: TargetSurvey | None) -> list[Finding]:
    found = [*_servers(source), *_clients(source), *_features(source), *_snapshot(source.trial)]
    found += _LIMITS
    if target is None:
        remedy = "Start them, and check again with their -http-addr and -token."
        found.append(
            Finding(Level.NOTE, "new-servers", "The new servers were not checked.", remedy)
        )
        if source.settings.signs_certificates:
            text = "The clients may get their certificates by auto_encrypt. The bridge serves that."
            remedy = "Give the new servers auto_encrypt.allow_tls, and the bridge a client_ca_file."
            found.append(Finding(Level.NOTE, "auto-encrypt", text, remedy))
    else:
        found += [
            *_new_servers(source, target),
            *_each_server(target),
            *_bridges(source, target),
            *_settings(source, target),
            *_own_tokens(source, target),
        ]
    return sorted(found, key=lambda finding: list(Level).index(finding.level))


_IN_PLACE = (
    "This does not apply to a move in place: stop Consul on all servers, and start `registry "
    "agent` there with the same flags (`registry docs from-consul`)."
)


def _servers(source: SourceSurvey) -> Iterator[Finding]:
    if sum(peer.is_voter for peer in source.peers) == 1:
        remedy = f"{_IN_PLACE} Otherwise: {SECOND_VOTER}"
        yield Finding(Level.BLOCKER, "single-server", f"{ONE_VOTER}.", remedy)
    if not source.is_leader_readable:
        yield Finding(
            Level.BLOCKER,
            "leader",
            f"The HTTP API of Consul's leader ({source.leader_address}) cannot be reached.",
            "Give the leader's own URL. If it listens only on loopback, run this on its machine.",
        )
    peers = {peer.name for peer in source.peers}
    alive = {each.name for each in _alive(source.members) if is_server(each.tags)}
    if hidden := (alive & peers) - {*source.reachable}:
        yield Finding(
            Level.BLOCKER,
            "reach",
            f"This machine cannot connect to the RPC port of {some(hidden)}, so it could not "
            "verify a stop.",
            "Run this on a machine that has an agent, such as one of the servers.",
        )
    if outside := alive - peers:
        yield Finding(
            Level.BLOCKER,
            "peers",
            f"These servers are in the pool, but not in Raft: {some(outside)}.",
            "Wait until they have joined, or stop them.",
        )
    token = source.token
    if token is not None and token.get("ExpirationTime"):
        yield Finding(Level.BLOCKER, "token", "The token expires.", "Use one that does not.")
    if not is_management(token):
        yield Finding(
            Level.BLOCKER,
            "token",
            "The token does not have the policy global-management, so ACLs may hide some data.",
            "Give -source-token one that has it.",
        )
    if source.settings.leaves_on_term:
        yield Finding(
            Level.WARNING,
            "leave-on-terminate",
            "Consul's servers leave on SIGTERM, and then their leader continues alone.",
            "Stop them with SIGKILL during the switch.",
        )
    for name, residents in source.on_servers.items():
        if residents:
            yield Finding(
                Level.WARNING,
                "on-server",
                f"These end with the server {name}: {some(residents)}.",
                f"{_IN_PLACE} Otherwise move them to a client agent first.",
            )


def _clients(source: SourceSurvey) -> Iterator[Finding]:
    versions = {each.name: _version(each) for each in source.members if not each.status.is_gone}
    clients = [each.name for each in _alive(source.members) if is_client(each.tags)]
    if old := [name for name in clients if versions[name] < OLDEST]:
        yield Finding(
            Level.WARNING,
            "old-clients",
            f"The bridge is not tested with clients before 1.7: {some(old)}.",
            "Upgrade them first.",
        )
    if any(version >= DATAPLANES_SINCE for version in versions.values()):
        yield Finding(
            Level.NOTE,
            "dataplanes",
            "Consul Dataplane uses the gRPC port of the servers, and would stop working.",
            "If you run it, it is not in the pool and cannot be counted here. Give those services "
            "a client agent.",
        )
    if segments := {each.tags["segment"] for each in source.members if each.tags.get("segment")}:
        yield Finding(
            Level.BLOCKER,
            "segments",
            f"Network segments are not supported: {some(segments)}.",
            "Move their agents to the default segment.",
        )
    if source.settings.has_auto_config:
        yield Finding(
            Level.WARNING,
            "auto-config",
            "The new servers do not serve auto_config, so a client that uses it cannot renew its "
            "certificate.",
            "Put the gossip key, the agent token and the TLS settings into the clients' files.",
        )


def _features(source: SourceSurvey) -> Iterator[Finding]:
    own = source.settings.datacenter
    if source.proxies or source.intentions:
        yield Finding(
            Level.WARNING,
            "mesh",
            f"The service mesh is in use (intentions: {source.intentions}; proxies and gateways: "
            f"{some(source.proxies) or 'none'}). The new servers keep the registrations, but give "
            "proxies no certificates and no intentions.",
            "Move that traffic off Consul's mesh first.",
        )
    if source.peerings:
        yield Finding(
            Level.WARNING,
            "peering",
            f"Cluster peerings end, with all imported services: {some(source.peerings)}.",
            "Register those services here, or let their users ask the other cluster.",
        )
    if others := set(source.datacenters) - {own}:
        yield Finding(
            Level.WARNING,
            "federation",
            f"Requests between {own} and {some(others)} fail until both sides have moved. Some "
            "of Consul's may still work, but changes of ACL policies do not reach it.",
            "Move the datacenters in close succession, the primary first.",
        )
    if source.replication.get("Enabled"):
        yield Finding(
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
            yield Finding(
                Level.BLOCKER, kind, text, 'Move their data to "default", and delete them.'
            )


def _snapshot(trial: Trial) -> Iterator[Finding]:
    report = trial.report
    taken = ", ".join(f"{kind} {count:,}" for kind, count in report.taken.items())
    yield Finding(Level.NOTE, "snapshot", f"The snapshot has {trial.size_bytes:,} bytes: {taken}.")
    for level, topic, records, remedy in (
        (Level.NOTE, "skipped", report.skipped, ""),
        (Level.WARNING, "changed", report.warnings, ""),
        (Level.BLOCKER, "refused", report.refused, "Change or delete them in Consul."),
    ):
        for each in records:
            name = f"{topic} {each.kind}".replace(" ", "-") if level is Level.WARNING else topic
            yield Finding(level, name, f"{topic.capitalize()}: {each.count:,} {each}.", remedy)
    yield pause_finding(expected_pause_s(trial), ", and for as long as two stops take")


def pause_finding(pause_s: float, more: str = "") -> Finding:
    text = f"Writes will pause for about {pause_s:.0f} s{more}."
    if pause_s < LOCK_SAFE_S:
        return Finding(Level.NOTE, "pause", text)
    remedy = "Lock holders might give up. Delete unused keys, or choose a quiet hour."
    return Finding(Level.WARNING, "pause", text, remedy)


def expected_pause_s(trial: Trial) -> float:
    """The copy runs while the leader steps down."""
    copy_s = sum(trial.report.taken.values()) / RECORDS_PER_S + trial.size_bytes / BYTES_PER_S
    return max(STEP_DOWN_S, copy_s) + HANDOVER_S


def _new_servers(source: SourceSurvey, target: TargetSurvey) -> Iterator[Finding]:
    strangers = [
        each.name for each in target.members if is_consul(each.tags) or not is_server(each.tags)
    ]
    if strangers:
        text = f"The new servers are in a pool with other agents: {some(strangers)}."
        yield Finding(Level.BLOCKER, "pool", text, START_EMPTY)
        return
    if not is_management(target.token):
        text = "The token for the new servers does not have the policy global-management."
        yield Finding(Level.BLOCKER, "token", text, "Give -token one that has it.")
    if target.content:
        text = f"The new servers are not empty: the restore would destroy {target.content}."
        yield Finding(Level.BLOCKER, "not-empty", text, START_EMPTY)
    failed = [each.name for each in target.members if each.status is MemberStatus.FAILED]
    if failed or not target.has_leader:
        text = (
            f"These new servers have failed: {some(failed)}."
            if failed
            else "The new servers have no leader."
        )
        yield Finding(Level.BLOCKER, "health", text, "Start all of them, joined to each other.")
    if twins := namesakes(target.members, source.members):
        yield Finding(
            Level.BLOCKER,
            "names",
            f"Consul's pool already has the name or the node id of {some(twins)}.",
            "Start those servers with another node_name and an empty data directory.",
        )


def namesakes(joining: Sequence[Member], pool: Sequence[Member]) -> list[str]:
    """Return those of `joining` whose name or node id is taken in the pool."""
    names = {each.name.lower() for each in pool}
    ids = {each.tags.get("id") for each in pool} - {None}
    return [it.name for it in joining if it.name.lower() in names or it.tags.get("id") in ids]


#: The self-checks that count. The others are about data and tokens, which the restore brings.
_SELF_CHECKS = {
    "settings": Level.BLOCKER,
    "freeze": Level.BLOCKER,
    self_checks.SERVERS: Level.BLOCKER,
    self_checks.LOG_ENGINE: Level.BLOCKER,
    self_checks.RESTART: Level.WARNING,
    "certificates": Level.NOTE,  # a short-lived one always expires soon
    "disk": Level.WARNING,
    "secrets-keys": Level.WARNING,
}


def _each_server(target: TargetSurvey) -> Iterator[Finding]:
    """Any server may lead. If all agree, it is enough to compare one of them with Consul."""
    for each in target.own_findings:
        if level := _SELF_CHECKS.get(each.check):
            level = Level.BLOCKER if each.severity == "critical" else level
            yield Finding(level, each.check, each.text, each.remedy)
    if unasked := target.greetings.keys() - {it.name for it in target.profiles if not it.error}:
        text = f"The settings of {some(unasked)} cannot be read."
        remedy = "Wait until `registry status` shows all new servers as healthy."
        yield Finding(Level.BLOCKER, self_checks.SERVERS, text, remedy)


def firewall_findings(blocked: Mapping[str, Sequence[str]]) -> Iterator[Finding]:
    for servers in sorted({tuple(each) for each in blocked.values() if each}):
        clients = [name for name, each in blocked.items() if tuple(each) == servers]
        text = f"{some(clients)} cannot connect to the RPC port of {some(servers)}."
        yield Finding(Level.BLOCKER, "firewall", text, "Open it to all client agents.")
    yield Finding(
        Level.NOTE,
        "firewall",
        f"The RPC ports of the new servers were tried from this machine, and from {some(blocked)}."
        if blocked
        else "No client could be asked whether it reaches the RPC ports of the new servers.",
        "Name a client of each network with -client=URL, or try those ports there by hand.",
    )


def bridge_finding(off: Collection[str]) -> Finding:
    remedy = "Install registry-consul-bridge, and set plugins.settings.consul-bridge.enabled."
    return Finding(Level.BLOCKER, "bridge", f"The bridge is off at {some(off)}.", remedy)


def _bridges(source: SourceSurvey, target: TargetSurvey) -> Iterator[Finding]:
    """Whether Consul's clients can use the new servers. After the join it is too late to learn."""
    if not any(is_client(each.tags) and not each.status.is_gone for each in source.members):
        return
    yield from firewall_findings(target.blocked)
    greetings = target.greetings.items()
    if off := [name for name, new in greetings if new.is_served is False]:
        yield bridge_finding(off)
    if hidden := [name for name, new in greetings if new.is_served is None]:
        text = f"This machine cannot connect to the RPC port of {some(hidden)}."
        remedy = "Make sure that all client agents can, and that the bridge is on there."
        yield Finding(Level.WARNING, "bridge", text, remedy)
    yield from certificate_findings(source.greeting, target.greetings, source.settings.datacenter)
    distrusting = target.lacking("plugins.settings.consul-bridge.client_ca_file")
    if source.settings.signs_certificates and distrusting:
        yield Finding(
            Level.BLOCKER,
            "auto-encrypt",
            f"The clients' certificates from auto_encrypt are not trusted by {some(distrusting)}.",
            "Save each RootCert of Consul's /v1/connect/ca/roots in a file, and name it in "
            "plugins.settings.consul-bridge.client_ca_file.",
        )


def certificate_findings(
    old: Greeting, servers: Mapping[str, Greeting], datacenter: str
) -> Iterator[Finding]:
    greetings = servers.items()
    if other := [
        name for name, new in greetings if old.issuer and new.issuer not in ("", old.issuer)
    ]:
        text = f"The certificate of {some(other)} is not signed by {old.issuer}, as the old one is."
        remedy = "Use that authority, unless all clients trust the other one too."
        yield Finding(Level.WARNING, "certificate-issuer", text, remedy)
    wanted = {name for name in old.names if name.startswith(f"server.{datacenter}.")}
    if lacking := [
        name for name, new in greetings if wanted and new.issuer and not wanted & new.names
    ]:
        text = f"The certificate of {some(lacking)} lacks the name {some(wanted)}."
        remedy = "Clients with verify_server_hostname need it: `registry tls cert create -server`."
        yield Finding(Level.WARNING, "certificate-name", text, remedy)


#: The fields of `AgentSettings` that must be equal, and what the configuration calls them.
_EQUAL = {
    "datacenter": "datacenter",
    "primary_datacenter": "primary_datacenter",
    "has_acls": "acl.enabled",
    "is_encrypted": "gossip encryption (encrypt)",
    "has_tls": "TLS on the server port (ca_file, cert_file, key_file)",
    "verifies_incoming": "verify_incoming",
    "signs_certificates": "auto_encrypt.allow_tls",
}
_EQUAL_WITH_ACLS = {
    "default_policy": "acl.default_policy",
    "has_key_list_policy": "acl.enable_key_list_policy",
}


def unequal_settings(old: AgentSettings, new: AgentSettings) -> Iterator[tuple[str, str, str]]:
    """Yield the key and both values of each setting that must be equal, and is not."""
    for name, key in (_EQUAL | (_EQUAL_WITH_ACLS if old.has_acls else {})).items():
        before, after = (str(getattr(each, name)).lower() for each in (old, new))
        if before != after:
            yield key, before, after


def _settings(source: SourceSurvey, target: TargetSurvey) -> Iterator[Finding]:
    for key, old, new in unequal_settings(source.settings, target.settings):
        text = f"{key} is {old} in Consul, but {new} at {target.settings.name}."
        yield Finding(Level.BLOCKER, "settings", text, "Give all new servers Consul's setting.")
    observing = [it.name for it in target.profiles if it.settings.get("acl.mode") == "observe"]
    if source.settings.has_acls and observing:
        text = f"Consul enforces its ACLs, but acl.mode is observe at {some(observing)}."
        yield Finding(Level.BLOCKER, "settings", text, "Remove that setting.")
    if source.gossip_keys is None or target.gossip_keys is None:
        yield Finding(
            Level.NOTE,
            "gossip-key",
            "The gossip keys cannot be compared, because not every member has answered.",
            "Compare `consul keyring -list` with `registry keyring -list`.",
        )
    elif source.gossip_keys and target.gossip_keys and source.gossip_keys != target.gossip_keys:
        yield Finding(
            Level.BLOCKER,
            "gossip-key",
            "The new servers do not have the same gossip keys as Consul.",
            "Use `registry keyring` until it lists the keys of `consul keyring -list`.",
        )


def _own_tokens(source: SourceSurvey, target: TargetSurvey) -> Iterator[Finding]:
    """A token that was set over HTTP is not in the configuration that the new servers have got."""
    effects = {
        "default": "DNS and other requests without a token would be denied there",
        "agent": "the new servers could not update their own nodes",
    }
    for kind, effect in effects.items():
        # The default token also serves as the agent token.
        lacking = target.lacking(f"acl.tokens.{kind}", "acl.tokens.default")
        if kind in source.own_tokens and lacking:
            yield Finding(
                Level.WARNING,
                f"{kind}-token",
                f"{source.settings.name} has the token acl.tokens.{kind}, but the configuration "
                f"of {some(lacking)} does not, so {effect}.",
                "Set it on all new servers. After `consul acl set-agent-token` with persistence, "
                "it is in acl-tokens.json in Consul's data directory.",
            )


def is_management(token: Mapping[str, Any] | None) -> bool:
    """A legacy token does not show its rights, but only a management one gets a snapshot."""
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
    return first_few(sorted(names), NAMES_SHOWN)
