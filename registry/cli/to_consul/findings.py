"""The rules of `to-consul check`: what would not come along, and what to do about it."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from registry.cli.from_consul.findings import (
    BYTES_PER_S,
    RECORDS_PER_S,
    AgentSettings,
    Finding,
    Level,
    Trial,
    certificate_findings,
    firewall_findings,
    is_management,
    namesakes,
    pause_finding,
    some,
    unequal_settings,
)
from registry.cli.from_consul.server_port import Greeting
from registry.membership.agent_tags import is_client, is_consul, is_consul_server, is_server
from registry.values.members import Member, MemberStatus

#: From the end of the copy: the join and the clients' retries, or the start of Consul.
TAKE_OVER_S = 3.0

START_EMPTY = "Start Consul's servers with empty data directories, joined only to each other."


@dataclass(frozen=True, kw_only=True)
class Cluster:
    """What both programs tell about themselves."""

    #: Of the server that was named.
    settings: AgentSettings
    members: Sequence[Member]
    #: The answer of `/v1/acl/token/self`.
    token: Mapping[str, Any] | None = None
    #: None if they cannot be listed.
    gossip_keys: frozenset[str] | None = field(default=frozenset(), repr=False)
    #: Server -> how its RPC port answers Consul's protocol.
    greetings: Mapping[str, Greeting] = field(default_factory=dict)
    datacenters: Collection[str] = ()

    @property
    def alive(self) -> list[Member]:
        return [each for each in self.members if each.status is MemberStatus.ALIVE]


@dataclass(frozen=True, kw_only=True)
class FreshConsul:
    cluster: Cluster
    #: Each server's own settings, or None if it cannot be asked.
    servers: Mapping[str, AgentSettings | None]
    #: Something that the restore would destroy, or "".
    content: str = ""
    #: Whether `from-consul` has moved away from this cluster.
    is_outdated: bool = False
    #: The servers that lack the default token which ours have.
    without_default_token: Collection[str] = ()
    #: Each client that could be asked -> the servers that it cannot connect to.
    blocked: Mapping[str, Sequence[str]] = field(default_factory=dict)


def of_our_side(ours: Cluster) -> Iterator[Finding]:
    if not is_management(ours.token) or (ours.token or {}).get("ExpirationTime"):
        text = "The token expires, or lacks the policy global-management."
        yield Finding(Level.BLOCKER, "token", text, "Give -token another one.")
    if old := [each.name for each in ours.alive if is_consul_server(each.tags)]:
        text = f"Consul's servers are in the pool already: {some(old)}."
        yield Finding(Level.BLOCKER, "pool", text, "See `registry from-consul status`.")
    for status, level in (MemberStatus.ALIVE, Level.BLOCKER), (MemberStatus.FAILED, Level.WARNING):
        if clients := [
            each.name
            for each in ours.members
            if each.status is status and is_client(each.tags) and not is_consul(each.tags)
        ]:
            text = f"The registry's client agents cannot use Consul's servers: {some(clients)}."
            remedy = "Turn on the bridge, and run `registry to-consul client` on each of them."
            yield Finding(level, "clients", text, remedy)
    if others := set(ours.datacenters) - {ours.settings.datacenter}:
        text = f"Requests to {some(others)}, and ACL replication, fail until they have moved too."
        remedy = "Move the datacenters in close succession, the primary first."
        yield Finding(Level.WARNING, "federation", text, remedy)
    has_clients = any(is_client(each.tags) for each in ours.alive)
    if has_clients and ours.settings.signs_certificates and ours.settings.verifies_incoming:
        yield Finding(
            Level.WARNING,
            "auto-encrypt",
            "Clients with auto_encrypt have certificates that Consul does not trust by itself.",
            "Before Consul's servers start, append each RootCert of our /v1/connect/ca/roots to "
            "their ca_file. Otherwise each client fails until you restart it.",
        )


def of_copy(trial: Trial, *, is_in_place: bool) -> Iterator[Finding]:
    report = trial.report
    taken = ", ".join(f"{kind} {count:,}" for kind, count in report.taken.items())
    yield Finding(Level.NOTE, "snapshot", f"These come along: {taken}.")
    for word, records in ("lost", report.skipped), ("changed", report.warnings):
        for each in records:
            if each.kind == "authorities of auto_encrypt":
                continue  # the warning auto-encrypt says when that matters
            topic = f"{word} {each.kind}".replace(" ", "-")
            yield Finding(Level.WARNING, topic, f"{word.capitalize()}: {each.count:,} {each}.")
    copy_s = sum(report.taken.values()) / RECORDS_PER_S + trial.size_bytes / BYTES_PER_S
    more = ", and then for Consul's first election: 5 to 10 s by default" if is_in_place else ""
    yield pause_finding(copy_s + TAKE_OVER_S, more)


def of_consul(ours: Cluster, fresh: FreshConsul) -> Iterator[Finding]:
    consul = fresh.cluster
    if fresh.is_outdated:
        text = "This is the Consul from before the switch. Its locks and tokens are outdated."
        yield Finding(Level.BLOCKER, "outdated", text, f"Stop it at once. {START_EMPTY}")
    elif fresh.content:
        text = f"This Consul is in use: the restore would destroy {fresh.content}."
        yield Finding(Level.BLOCKER, "not-empty", text, START_EMPTY)
    strangers = [each.name for each in consul.members if not is_consul_server(each.tags)]
    if strangers := strangers + list(set(consul.datacenters) - {consul.settings.datacenter}):
        text = f"Consul's servers are joined to others: {some(strangers)}."
        yield Finding(Level.BLOCKER, "pool", text, START_EMPTY)
        return
    if not is_management(consul.token):
        text = "The token for Consul does not have the policy global-management."
        yield Finding(Level.BLOCKER, "token", text, "Give -consul-token one that has it.")
    present = [each for each in ours.members if not each.status.is_gone]
    if twins := namesakes(consul.members, present):
        text = f"The pool already has the name or the node id of {some(twins)}."
        yield Finding(Level.BLOCKER, "names", text, "Choose another node_name, or use -in-place.")
    yield from _settings(ours, fresh)
    yield from _ports(ours, fresh)


def _settings(ours: Cluster, fresh: FreshConsul) -> Iterator[Finding]:
    if unasked := [name for name, settings in fresh.servers.items() if settings is None]:
        text = f"The settings of {some(unasked)} cannot be read, and any server may lead."
        remedy = "Open its HTTP API at the port of the URL, or compare its files by hand."
        yield Finding(Level.WARNING, "unchecked-servers", text, remedy)
    for settings in filter(None, fresh.servers.values()):
        for key, old, new in unequal_settings(ours.settings, settings):
            text = f"{key} is {old} in the registry, but {new} at {settings.name}."
            yield Finding(Level.BLOCKER, "settings", text, "Give all servers the same setting.")
    if lacking := fresh.without_default_token:
        text = f"Without acl.tokens.default, DNS at {some(lacking)} may find nothing."
        yield Finding(Level.WARNING, "default-token", text, "Set the one that our servers have.")
    keys = ours.gossip_keys, fresh.cluster.gossip_keys
    remedy = "`consul keyring -list` must show the keys of `registry keyring -list`."
    if None in keys:
        yield Finding(Level.WARNING, "gossip-key", "The gossip keys cannot be listed.", remedy)
    elif all(keys) and keys[0] != keys[1]:
        yield Finding(Level.BLOCKER, "gossip-key", "The gossip keys differ.", remedy)


def _ports(ours: Cluster, fresh: FreshConsul) -> Iterator[Finding]:
    """A closed port counts as a stop, so an open one must be seen first."""
    theirs = fresh.cluster.greetings
    running = {it.name: ours.greetings[it.name] for it in ours.alive if it.name in ours.greetings}
    if hidden := [name for name, it in {**running, **theirs}.items() if it.is_served is None]:
        text = f"This machine cannot connect to the RPC port of {some(hidden)}."
        remedy = "Start all of them, and run this on a machine that has an agent."
        yield Finding(Level.BLOCKER, "reach", text, remedy)
    if not all(is_server(each.tags) for each in ours.alive):
        yield from firewall_findings(fresh.blocked)
        old = running.get(ours.settings.name, Greeting(None))
        yield from certificate_findings(old, theirs, ours.settings.datacenter)


def of_residents(residents: Mapping[str, Sequence[str]]) -> Iterator[Finding]:
    for name, each in residents.items():
        if each:
            text = f"These end with the server {name}: {some(each)}."
            yield Finding(Level.WARNING, "on-server", text, "To keep them, use -in-place.")


def of_directories(found: Mapping[str, Sequence[Finding] | None]) -> Iterator[Finding]:
    """`found` has what each server says about its own files, or None if it cannot be asked."""
    if unasked := [name for name, each in found.items() if each is None]:
        text = f"The HTTP API of {some(unasked)} does not answer at the port of -http-addr."
        remedy = "All servers must be running, with their own address in client_addr."
        yield Finding(Level.BLOCKER, "reach", text, remedy)
    for findings in found.values():
        yield from findings or ()
    text = (
        "Until its first election, Consul does not answer DNS queries. Lock holders might give up."
    )
    remedy = "With performance.raft_multiplier = 1 in its files, the election takes 1 to 2 s."
    yield Finding(Level.NOTE, "election", text, remedy)
