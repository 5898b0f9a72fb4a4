"""The rules of `to-consul check`: what a move would lose, and what to do about it.

A warning stops `run` until -accept names it, so it is only for data that Consul will not have.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from registry.membership.agent_tags import is_client, is_consul, is_server
from registry.values.members import Member, MemberStatus

from ..from_consul.preflight import (
    BYTES_PER_S,
    RECORDS_PER_S,
    AgentSettings,
    DryRun,
    Level,
    PreflightItem,
    is_management,
    some,
)

#: The estimated time from the end of the copy until Consul has started.
TAKE_OVER_S = 3.0


@dataclass(frozen=True, kw_only=True)
class Cluster:
    """The facts about our own cluster that the checks need."""

    #: The settings of the server that the operator has named.
    settings: AgentSettings
    members: Sequence[Member]
    #: The answer of `/v1/acl/token/self`.
    token: Mapping[str, Any] | None = None
    datacenters: Collection[str] = ()

    @property
    def alive(self) -> list[Member]:
        return [each for each in self.members if each.status is MemberStatus.ALIVE]


def of_our_side(ours: Cluster) -> Iterator[PreflightItem]:
    if not is_management(ours.token) or (ours.token or {}).get("ExpirationTime"):
        text = "The token expires, or lacks the policy global-management."
        yield PreflightItem(Level.BLOCKER, "token", text, "Give -token another one.")
    if old := [each.name for each in ours.alive if is_server(each.tags) and is_consul(each.tags)]:
        text = f"Consul's servers are in the pool already: {some(old)}."
        yield PreflightItem(Level.BLOCKER, "pool", text, "Stop them first.")
    for status, level in (MemberStatus.ALIVE, Level.BLOCKER), (MemberStatus.FAILED, Level.NOTE):
        if clients := [
            each.name
            for each in ours.members
            if each.status is status and is_client(each.tags) and not is_consul(each.tags)
        ]:
            text = f"The registry's client agents cannot use Consul's servers: {some(clients)}."
            remedy = "Turn on the bridge, and run `registry to-consul client` on each of them."
            yield PreflightItem(level, "clients", text, remedy)
    if others := set(ours.datacenters) - {ours.settings.datacenter}:
        text = f"Requests to {some(others)}, and ACL replication, fail until they have moved too."
        remedy = "Move the datacenters in close succession, the primary first."
        yield PreflightItem(Level.NOTE, "federation", text, remedy)
    has_clients = any(is_client(each.tags) for each in ours.alive)
    if has_clients and ours.settings.signs_certificates and ours.settings.verifies_incoming:
        yield PreflightItem(
            Level.NOTE,
            "auto-encrypt",
            "Clients with auto_encrypt have certificates that Consul does not trust by itself.",
            "Before Consul's servers start, append each RootCert of our /v1/connect/ca/roots to "
            "their ca_file. Otherwise each client fails until you restart it.",
        )


def of_copy(dry_run: DryRun) -> Iterator[PreflightItem]:
    report = dry_run.report
    taken = ", ".join(f"{kind} {count:,}" for kind, count in report.taken.items())
    yield PreflightItem(Level.NOTE, "snapshot", f"These come along: {taken}.")
    for each in report.warnings:
        yield PreflightItem(Level.NOTE, "changed", f"Changed: {each.count:,} {each}.")
    for each in report.skipped:
        level = Level.WARNING if each.is_loss else Level.NOTE
        yield PreflightItem(
            level, f"lost {each.kind}".replace(" ", "-"), f"Lost: {each.count:,} {each}."
        )
    copy_s = sum(report.taken.values()) / RECORDS_PER_S + dry_run.size_bytes / BYTES_PER_S
    yield PreflightItem(
        Level.NOTE,
        "pause",
        f"Writes will pause for about {copy_s + TAKE_OVER_S:.0f} s, and then for Consul's first "
        "election, during which it answers no DNS queries. Lock holders might give up.",
        "The election takes 5 to 10 s, or 1 to 2 s with performance.raft_multiplier = 1.",
    )


def of_unasked(servers: Sequence[str]) -> Iterator[PreflightItem]:
    if servers:
        text = f"The HTTP API of {some(servers)} does not answer at the port of -http-addr."
        remedy = "All servers must be running, with their own address in client_addr."
        yield PreflightItem(Level.BLOCKER, "reach", text, remedy)
