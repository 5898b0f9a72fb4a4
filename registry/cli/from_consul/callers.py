"""Judges a switch from the side of Consul's clients: which of them have called the new servers.

A client syncs its node within seconds after it hears of a server, so an idle one calls too. The
servers know a caller only by its IP address.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from registry.cli.from_consul.clusters import Target, members_of, profiles_of
from registry.cli.from_consul.findings import some
from registry.cli.from_consul.stopping import polls
from registry.cli.output import say_now
from registry.membership.addresses import format_address
from registry.membership.agent_tags import is_client, is_consul
from registry.values.consul_report import PLAN_KEY
from registry.values.members import Member, MemberStatus
from registry.values.server_profile import ServerProfile

#: A client repeats a failed sync within 30 s.
WAIT_S = 60.0

#: If no client has called by then, the whole fleet is probably without servers.
ALARM_S = 10.0

#: An idle client sends its coordinate more often, also in a pool of thousands.
RECENT_S = 300.0

OPEN_THE_PORT = (
    "Open the RPC port (8300) of every new server to the clients. For TLS errors, read the logs "
    "of both."
)

FREE_WAY_BACK = (
    "Going back loses nothing while `registry from-consul status` shows no call:\n"
    "  1. Stop all new servers, before you change the firewall.\n"
    "  2. Start Consul on all old servers, and wait for its leader.\n"
    f"  3. consul kv delete {PLAN_KEY}\n"
    "  4. Empty the data directories of the new servers before they start again."
)


@dataclass(frozen=True)
class Calls:
    #: Client -> server -> seconds since the last call.
    by_client: Mapping[str, Mapping[str, float]]
    #: The addresses of recent callers that are no members.
    strangers: Collection[str]
    servers: Sequence[ServerProfile]

    @property
    def silent(self) -> list[str]:
        return [name for name, ages in self.by_client.items() if not _is_recent(ages.values())]

    @property
    def is_unused(self) -> bool:
        """Whether each server says that it has never had a call."""
        return not any(each.error or each.callers for each in self.servers)

    @property
    def has_problems(self) -> bool:
        return bool(self.silent) or any(each.error for each in self.servers)

    def lines(self) -> list[str]:
        """Say what is known, and what is not."""
        silent, count = self.silent, len(self.by_client)
        lines = [f"{count - len(silent)} of {count} Consul clients have called the new servers."]
        if silent:
            lines.append(f"No recent call has come from {some(silent)}. {OPEN_THE_PORT}")
        if silent and self.strangers:
            lines.append(
                f"Calls have come from {some(self.strangers)}, where no member is. Behind NAT "
                "those may be the same clients: try `consul catalog nodes` on them."
            )
        lines += [f"{it.name} does not answer: {it.error}." for it in self.servers if it.error]
        idle = [it.name for it in self.servers if not (it.error or _is_recent(it.callers.values()))]
        if idle and len(silent) < count:
            lines.append(
                f"No client has called {some(idle)} lately. A client picks one server every few "
                "minutes. If `registry from-consul status` always names a server, check its port."
            )
        return lines


def _is_recent(ages_s: Iterable[float]) -> bool:
    return any(age_s <= RECENT_S for age_s in ages_s)


def calls_of(
    members: Sequence[Member], servers: Sequence[ServerProfile], seeds: Collection[str] = ()
) -> Calls:
    """Return the calls of the live clients, and of the failed ones among the plan's `seeds`.

    Those were alive before the switch. A firewall that also blocks gossip must not excuse them.
    """
    by_client = {
        each.name: {
            it.name: it.callers[each.address] for it in servers if each.address in it.callers
        }
        for each in members
        if is_consul(each.tags) and is_client(each.tags) and not each.status.is_gone
        if each.status is MemberStatus.ALIVE or format_address((each.address, each.port)) in seeds
    }
    recent = {host for it in servers for host, age_s in it.callers.items() if age_s <= RECENT_S}
    return Calls(by_client, recent - {each.address for each in members}, servers)


def await_calls(target: Target, seeds: Collection[str], wait_s: float) -> Calls:
    """Return as soon as all clients have called, or after `wait_s`."""
    members = members_of(target)
    alive = (each for each in members if each.status is MemberStatus.ALIVE)
    expected = {*seeds, *(format_address((each.address, each.port)) for each in alive)}
    began, has_said = time.monotonic(), False
    for _ in polls(wait_s, interval_s=0.5):
        calls = calls_of(members_of(target), profiles_of(target), expected)
        if not calls.has_problems:
            break
        if calls.is_unused and not has_said and time.monotonic() - began >= ALARM_S:
            has_said = True
            say_now(f"No client has called yet. {OPEN_THE_PORT}")
            if not target.written_key():  # applications may use the servers' own HTTP API
                say_now(FREE_WAY_BACK)
    return calls
