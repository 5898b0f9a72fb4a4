"""`/v1/internal/ui/leader`: whether there is a leader, and if not, why. It needs no leader."""

from collections.abc import Iterable, Sequence
from typing import Literal, cast

from msgspec.structs import replace

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.api_objects.base import ApiObject
from registry.calls.cluster import FactsCall
from registry.errors import NoLeader, NotLeader, TokenNotFound
from registry.http import subjects
from registry.http.api import ApiRequest, Routes
from registry.http.operations import QueryFlag
from registry.http.requests.params import CONSISTENCY, DATACENTER
from registry.membership.addresses import format_address
from registry.membership.agent_tags import status_of_silent
from registry.raft.shell.reports import NEVER_MS, LogStatus
from registry.state.base import ReadOptions
from registry.state.recent_queries import ChangedAfter
from registry.values.members import Member, MemberStatus

routes = Routes(is_namespaced=True)

_ANY_AGE = ReadOptions(mode="stale", max_stale_ms=NEVER_MS)

_PeerStatus = Literal[
    "alive", "leaving", "left", "failed", "unreachable", "restarting", "missing", "unknown"
]
_Cause = Literal["quorum", "engine", "takeover", "refusal", "no-server"]


class PeerObject(ApiObject, frozen=True):
    """A server. `Status` is its gossip status, "missing" if gossip lacks it, or "unknown".

    A server that gossip lists as alive, but that does not answer, is "unreachable". If it has
    announced a restart, it is "restarting".
    """

    name: str
    address: str
    status: _PeerStatus


class OutageObject(ApiObject, frozen=True):
    """Why the cluster has no leader.

    `Cause` is "quorum", "engine" (unavailable), "takeover" (new servers wait for the log in an
    engine), "refusal" (the server has stopped answering) or "no-server" (none answers this agent).

    `AgeMs` is the age of stale reads, null if they fail. `Engine` is "" on Raft.
    """

    cause: _Cause
    engine: str
    age_ms: int | None
    servers: list[PeerObject]


class LeaderObject(ApiObject, frozen=True):
    """`Address` is the leader's. `Silent` has those of the servers that did not answer `?probe`."""

    outage: OutageObject | None
    silent: list[str]
    address: str = ""


_PROBE = QueryFlag("probe", "Try to reach each server, for up to 3 s.")


@routes.get("/v1/internal/ui/leader", _PROBE, DATACENTER, *CONSISTENCY)
async def leader(request: ApiRequest) -> LeaderObject:
    """Return why there is no leader; `Outage` is null if there is one.

    Any client sees the addresses of the servers. To see their names and states, it needs node read
    and must ask an agent in the same datacenter.
    """
    request.declare(subjects.of_paths("/v1/status/leader", "/v1/status/peers"))
    # Ask without a token. To resolve a token, a follower would wait for the leader it has lost.
    caller = replace(request.caller, token="")
    try:
        facts = await caller.ask(FactsCall())
        if facts.leader_address and not _PROBE.of(request):
            return LeaderObject(None, [], facts.leader_address)
        servers = await _servers(request, facts.peer_addresses)
        # One server has just answered. Probe only if the caller would see another one as alive.
        if sum(each.status == "alive" for each in servers) > 1:
            facts = await caller.ask(FactsCall(probes=True))
            servers = await _servers(request, facts.peer_addresses, facts.silent)
    except NoLeader:
        return LeaderObject(OutageObject("no-server", "", None, await _servers(request, None)), [])
    silent = [each.address for each in servers if each.name and each.address in facts.silent]
    if facts.leader_address:
        return LeaderObject(None, silent, facts.leader_address)
    engine = facts.log.engine if facts.log.is_on_engine else ""
    outage = OutageObject(_cause(facts.log), engine, await _age_ms(request), servers)
    return LeaderObject(outage, silent)


def _cause(log: LogStatus) -> _Cause:
    if log.waiting:
        return "takeover"
    if not log.serving:
        return "refusal"
    return "quorum" if log.available else "engine"


async def _age_ms(request: ApiRequest) -> int | None:
    nothing = ChangedAfter(index=0, parts=())
    try:
        found = await replace(request.caller, token="").read(nothing, _ANY_AGE)
    except NoLeader, NotLeader:
        return None
    return None if found.last_contact_ms >= NEVER_MS else found.last_contact_ms


async def _servers(
    request: ApiRequest, addresses: Sequence[str] | None, silent: Sequence[str] = ()
) -> list[PeerObject]:
    """Describe the servers at `addresses`, of which those in `silent` have not answered.

    None means that no server has answered. Then describe all that the token sees in gossip.
    """
    members = _by_address(request.agent.membership.members())
    permissions = await _permissions_for_members(request)
    shown = {
        address: _peer(each, address, is_silent=addresses is None or address in silent)
        for address, each in members.items()
        if permissions.allows("node", each.name, "read")
    }
    if addresses is None:
        return [each for each in shown.values() if each.status != "left"]
    # Report a server as "missing" only if the token sees all members. Otherwise ACLs may be hiding
    # it.
    other: _PeerStatus = "missing" if shown and len(shown) == len(members) else "unknown"
    return [shown.get(address) or PeerObject("", address, other) for address in addresses]


def _peer(member: Member, address: str, *, is_silent: bool) -> PeerObject:
    status = status_of_silent(member) if is_silent else member.status.name.lower()
    return PeerObject(member.name, address, cast("_PeerStatus", status))


def _by_address(members: Iterable[Member]) -> dict[str, Member]:
    """Return the servers by RPC address. If two share an address, the live server wins."""
    servers = [each for each in members if each.tags.get("role") == "consul"]
    servers.sort(key=lambda each: each.status is MemberStatus.ALIVE)
    return {
        format_address((each.address, int(port))): each
        for each in servers
        if (port := each.tags.get("port", "")).isdecimal()
    }


async def _permissions_for_members(request: ApiRequest) -> Permissions:
    blocks = request.subjects
    names = subjects.of_paths("/v1/agent/members", "/v1/catalog/nodes")
    is_blocked = blocks is not None and not blocks.allows(names)
    if is_blocked or not request.caller.is_home:
        return NO_PERMISSIONS
    try:
        return await request.caller.permissions()
    except TokenNotFound:  # a client with an unknown token must still learn of the outage
        return NO_PERMISSIONS
