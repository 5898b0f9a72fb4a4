"""The rules of `to-consul check`: what would not come along, and what to do about it."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from registry.cli.from_consul.findings import (
    BYTES_PER_S,
    RECORDS_PER_S,
    AgentSettings,
    Finding,
    Level,
    Trial,
    is_management,
    pause_finding,
    some,
)
from registry.membership.agent_tags import is_client, is_consul, is_consul_server
from registry.values.members import Member, MemberStatus

#: From the end of the copy: the start of Consul.
TAKE_OVER_S = 3.0


@dataclass(frozen=True, kw_only=True)
class Cluster:
    """What our servers tell about themselves."""

    #: Of the server that was named.
    settings: AgentSettings
    members: Sequence[Member]
    #: The answer of `/v1/acl/token/self`.
    token: Mapping[str, Any] | None = None
    datacenters: Collection[str] = ()

    @property
    def alive(self) -> list[Member]:
        return [each for each in self.members if each.status is MemberStatus.ALIVE]


def of_our_side(ours: Cluster) -> Iterator[Finding]:
    if not is_management(ours.token) or (ours.token or {}).get("ExpirationTime"):
        text = "The token expires, or lacks the policy global-management."
        yield Finding(Level.BLOCKER, "token", text, "Give -token another one.")
    if old := [each.name for each in ours.alive if is_consul_server(each.tags)]:
        text = f"Consul's servers are in the pool already: {some(old)}."
        yield Finding(Level.BLOCKER, "pool", text, "Stop them first.")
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


def of_copy(trial: Trial) -> Iterator[Finding]:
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
    more = ", and then for Consul's first election: 5 to 10 s by default"
    yield pause_finding(copy_s + TAKE_OVER_S, more)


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
