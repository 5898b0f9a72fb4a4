"""Tells from the gossip tags which agents still run Consul, and what to do next."""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping, Sequence

import msgspec

from registry.cli.from_consul.steps import LOST_WRITES, Plan, has_quorum
from registry.membership.agent_tags import is_consul, is_server
from registry.values.members import Member, MemberStatus


class Agent(msgspec.Struct, frozen=True, rename="pascal"):
    name: str
    address: str
    program: str  # "consul" or "registry"
    #: Only Consul's. Ours announce the version of Consul that they are compatible with.
    version: str
    role: str  # "server" or "client"
    status: str
    #: Of a live Consul client: new server -> seconds since its last call there. None if unknown.
    last_calls: Mapping[str, float] | None = None


class Stage(enum.Enum):
    BEFORE = "before-switch"
    NOT_JOINED = "not-joined"
    FROZEN = "frozen"
    GOING_BACK = "going-back"
    UNFINISHED = "unfinished"
    UNREACHED = "silent-clients"
    SPLIT = "both-servers"
    CLIENTS = "clients"
    OUTSIDERS = "outside-pool"
    DONE = "done"


#: In these stages, requests fail or writes are lost.
URGENT = frozenset({Stage.FROZEN, Stage.GOING_BACK, Stage.UNREACHED, Stage.SPLIT})

ADVICE = {
    Stage.BEFORE: "The servers run Consul. Next: registry from-consul check URL",
    Stage.NOT_JOINED: (
        "These servers have not taken over from Consul: they are alone in their pool, and have no "
        "data of a complete switch. Next: registry from-consul run URL"
    ),
    Stage.FROZEN: (
        "Writes are frozen: Consul has no quorum that can be reached from here, and the new "
        "servers have not taken over. Unless `registry from-consul run` still runs, run it again "
        "now. Or start all old servers: nothing is lost."
    ),
    Stage.GOING_BACK: (
        "Writes are frozen at these servers, for a move back. Next: registry to-consul status"
    ),
    Stage.UNFINISHED: (
        "A switch has begun, and is not complete. Unless `registry from-consul run` still runs, "
        "run it again."
    ),
    Stage.UNREACHED: "Requests fail at each client that cannot call the new servers.",
    Stage.SPLIT: (
        f"A Consul server is alive in this pool. {LOST_WRITES} Then run: registry force-leave NAME"
    ),
    Stage.CLIENTS: (
        "Next: replace Consul's clients, one at a time (registry docs from-consul). Leave the "
        "bridge on. For a failed client that will not return: registry force-leave NAME"
    ),
    Stage.OUTSIDERS: "No member of this pool runs Consul, but others may. Leave the bridge on.",
    Stage.DONE: "No agent runs Consul. You can turn off the plugin consul-bridge at the servers.",
}


def agents_of(members: Sequence[Member], calls: Mapping[str, Mapping[str, float]]) -> list[Agent]:
    """Return the members that have not left: Consul's first, and servers before clients."""
    agents = [
        Agent(
            name=member.name,
            address=member.address,
            program="consul" if is_consul(member.tags) else "registry",
            version=member.tags.get("build", "").partition(":")[0]
            if is_consul(member.tags)
            else "",
            role="server" if is_server(member.tags) else "client",
            status=member.status.name.lower(),
            last_calls=calls.get(member.name),
        )
        for member in members
        if not member.status.is_gone
    ]
    return sorted(agents, key=lambda agent: (agent.program, agent.role != "server", agent.name))


def stage_of(members: Sequence[Member], is_in_use: Callable[[], bool]) -> Stage:
    """`is_in_use` decides about a pool of only our servers, which may never have had clients."""
    old = [member for member in members if is_consul(member.tags)]
    new = [member for member in members if not is_consul(member.tags)]
    if not any(is_server(member.tags) for member in new):
        return Stage.BEFORE
    if any(is_server(member.tags) and member.status is MemberStatus.ALIVE for member in old):
        is_ours_alive = any(is_server(it.tags) and it.status is MemberStatus.ALIVE for it in new)
        return Stage.SPLIT if is_ours_alive else Stage.BEFORE
    # A failed client may return, and then needs the bridge.
    if any(not is_server(member.tags) and not member.status.is_gone for member in old):
        return Stage.CLIENTS
    if not old and all(is_server(member.tags) for member in new) and not is_in_use():
        return Stage.NOT_JOINED
    return Stage.DONE


def stage_during(plan: Plan, stage: Stage, running: frozenset[str]) -> Stage:
    """Correct the stage of a pool whose cluster has a plan. `running` names old servers."""
    if stage in (Stage.BEFORE, Stage.NOT_JOINED):
        return Stage.UNFINISHED if has_quorum(plan.servers, running) else Stage.FROZEN
    # Gossip needs some seconds to notice that a server has stopped.
    return Stage.SPLIT if running else Stage.UNFINISHED
