"""Finds out which servers a datacenter has and which are missing, also without a leader.

The Raft configuration says which servers count, and gossip which are alive. Gossip is slow to
notice a failure, so a server must also answer a probe. A token without operator:read sees only the
addresses in the Raft configuration. A token without node:read sees no names.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from registry.api_objects.operator import RaftConfigurationObject
from registry.cli.on_call.capacity import Histories, past_of
from registry.cli.on_call.reader import Reader
from registry.cli.output import STATUS_NAMES
from registry.cli.responses import decode
from registry.membership.agent_tags import status_of_silent
from registry.values.catalog import CRITICAL, SERF_CHECK_ID
from registry.values.health.capacity import Fact
from registry.values.members import Member

ALIVE = "alive"
UNHEALTHY = "unhealthy"
UNKNOWN = "unknown"
UNREACHABLE = "unreachable"
RESTARTING = "restarting"
REPLACED = "replaced"


class ServerState(Fact, frozen=True):
    """A server and its status. `name` may be "".

    `status` is the gossip status, "unhealthy" if autopilot says so of a live server, "missing" if
    gossip does not list the server, or "unknown" if the token may not read it. A server that
    gossip lists as alive, but that does not answer, is "unreachable" or "restarting" (if it has
    announced that). It is "replaced" if a server with another id runs at its address.
    """

    name: str
    address: str
    leader: bool
    status: str
    since: datetime | None

    @property
    def title(self) -> str:
        return self.name or self.address

    @property
    def is_missing(self) -> bool:
        return self.status not in (ALIVE, UNHEALTHY, UNKNOWN)


class _Peer(NamedTuple):
    """A server that counts. Only operators get its `id` and `node`."""

    address: str
    id: str = ""
    node: str = ""


def read_servers(reader: Reader, histories: Histories) -> list[ServerState]:
    """Return the servers, the missing ones first."""
    answer = reader.get("/v1/agent/members")
    agents = decode(answer.json() or [], list[Member])
    members = [each for each in agents if each.tags.get("role") == "consul"]
    # Sort live members last, so that they replace former members with the same id or address.
    members.sort(key=lambda each: STATUS_NAMES[each.status] == ALIVE)
    by_id = {each.tags.get("id"): each for each in members}
    by_address = {_address(each): each for each in members}
    report = reader.part("autopilot", "/v1/operator/autopilot/state", needs_leader=True)
    unhealthy = {
        key
        for key, each in (report or {}).get("Servers", {}).items()
        if not (each["Healthy"] or each.get("BrieflyLate"))
    }
    healthy = (report or {}).get("Servers", {}).keys() - unhealthy
    # If the leader answers although gossip does not list it as alive, gossip is blocked. Its
    # statuses are then meaningless for all servers.
    of_leader = by_address.get(reader.leader)
    is_gossip_blocked = reader.leader and (
        STATUS_NAMES[of_leader.status] == "failed" if of_leader else not answer.incomplete
    )
    peers = _read_peers(reader, members)
    live = {_address(each) for each in members if STATUS_NAMES[each.status] == ALIVE}
    replaced = {each.address for each in peers if each.id and each.id not in by_id} & live
    silent = set(() if reader.failure else _read_silent(reader)) - replaced
    found = []
    for peer in peers:
        member = by_id.get(peer.id) if peer.id else by_address.get(peer.address)
        if member is None:
            name = peer.node.replace("(unknown)", "")
            address = peer.address
            status = (
                REPLACED if address in replaced else UNKNOWN if answer.incomplete else "missing"
            )
        else:
            name = member.name
            address = _address(member)
            is_silent = reader.is_cut_off or address in silent
            status = status_of_silent(member) if is_silent else STATUS_NAMES[member.status]
        if is_gossip_blocked and status in ("failed", "missing"):
            if address == reader.leader or peer.id in healthy:
                status = ALIVE
            elif not report:
                status = UNKNOWN
        if status in (ALIVE, UNKNOWN) and peer.id in unhealthy:
            status = UNHEALTHY
        since = past_of(histories, name, SERF_CHECK_ID, CRITICAL).since
        found.append(ServerState(name, address, address == reader.leader, status, since))
    return sorted(found, key=lambda each: (not each.is_missing, each.title))


def _read_silent(reader: Reader) -> Sequence[str]:
    """Return the addresses of the servers that do not answer a probe of another server."""
    probed = reader.part("whether servers answer", "/v1/internal/ui/leader", {"probe": True})
    return decode((probed or {}).get("Silent", []), list[str])


def _read_peers(reader: Reader, members: Sequence[Member]) -> list[_Peer]:
    """Return the Raft peers, or the servers in gossip if no server answers."""
    if reader.failure:
        addresses = [_address(each) for each in members if STATUS_NAMES[each.status] != "left"]
    elif configuration := reader.optional("/v1/operator/raft/configuration"):
        servers = decode(configuration, RaftConfigurationObject)["Servers"]
        return [_Peer(each["Address"], each["ID"], each.get("Node", "")) for each in servers]
    else:
        addresses = reader.part("servers", "/v1/status/peers") or []
    return [_Peer(each) for each in addresses]


def _address(member: Member) -> str:
    host, port = member.address, member.tags.get("port", "")
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
