"""Reads where a switch stands, for `from-consul status`, at an agent of either program."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from registry.cli.command import CommandError
from registry.cli.from_consul.callers import calls_of
from registry.cli.from_consul.clusters import (
    is_in_use,
    members_of,
    profiles_of,
    read,
    stale_plan_of,
)
from registry.cli.from_consul.findings import bridge_finding, some
from registry.cli.from_consul.fleet import ADVICE, Agent, Stage, agents_of, stage_during, stage_of
from registry.cli.from_consul.server_port import greet_our_servers
from registry.cli.from_consul.stopping import OldServers
from registry.client import ApiError, Client
from registry.values.members import Member


@dataclass(frozen=True)
class Standing:
    stage: Stage
    agents: Sequence[Agent]
    #: What was observed, and at last what to do next.
    lines: Sequence[str]


def standing_of(client: Client) -> Standing:
    members, plan, calls, lines = members_of(client), None, None, []
    if _is_frozen(client):
        return Standing(Stage.GOING_BACK, agents_of(members, {}), [ADVICE[Stage.GOING_BACK]])
    try:
        plan = stale_plan_of(client)
    except ApiError as error:
        lines.append(f"Whether a switch is under way is unknown: {error}")
    stage = stage_of(members, lambda: plan is None and is_in_use(client))
    if stage in (Stage.CLIENTS, Stage.SPLIT):
        try:
            calls = calls_of(members, profiles_of(client), plan.seeds if plan else ())
            lines += calls.lines()
        except (ApiError, CommandError):
            lines.append("To see the clients' calls, ask a new server, with operator:read.")
    if plan is not None:
        stage = stage_during(plan, stage, OldServers().running(plan.servers))
    elif stage is Stage.BEFORE and not _has_leader(client):
        stage = Stage.FROZEN
    if calls and calls.silent and stage is not Stage.SPLIT:
        stage = Stage.UNREACHED
        if off := [
            name for name, it in greet_our_servers(members).items() if it.is_served is False
        ]:
            bridge = bridge_finding(off)
            lines.insert(0, f"{bridge.text} {bridge.remedy}")
    if stage in (Stage.CLIENTS, Stage.UNREACHED, Stage.DONE):
        outsiders = list(_absent_nodes(client, members))
        if stage is Stage.DONE:
            outsiders += _other_callers(client, members)
            stage = Stage.OUTSIDERS if outsiders else stage
        lines += outsiders
    agents = agents_of(members, calls.by_client if calls else {})
    return Standing(stage, agents, [*lines, ADVICE[stage]])


def _absent_nodes(client: Client, members: Sequence[Member]) -> Iterator[str]:
    """Gossip cannot report the failure of a node that it has never seen."""
    known = {each.name.lower() for each in members}
    with suppress(ApiError):
        checks = read(client, "/v1/health/state/passing", stale=True, filter="CheckID==serfHealth")
        if absent := [each["Node"] for each in checks if each["Node"].lower() not in known]:
            yield (
                f"These nodes count as healthy, but are not in the pool: {some(absent)}. They have "
                "two minutes to join. To end the locks of a dead one now: /v1/catalog/deregister."
            )


def _other_callers(client: Client, members: Sequence[Member]) -> Iterator[str]:
    with suppress(ApiError, CommandError):
        if strangers := calls_of(members, profiles_of(client)).strangers:
            yield (
                f"In the last five minutes, Consul has called from {some(strangers)}, where no "
                "member is. If that is another datacenter, move it soon: changes of ACL policies "
                "do not reach it."
            )


def _is_frozen(client: Client) -> bool:
    with suppress(ApiError):
        freeze = read(client, "/v1/operator/freeze", stale=True)  # Consul has none
        return freeze is not None and freeze["Stage"] != "none"
    return False


def _has_leader(client: Client) -> bool:
    with suppress(ApiError):
        return bool(read(client, "/v1/status/leader"))
    return False
