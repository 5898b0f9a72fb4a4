"""Decides which server's copy of Consul's log starts the new cluster, and when.

Each server decides for itself, by Raft's election rule: a log that is at least as new as those of a
majority of its voters has every acknowledged write. That holds only while no log grows, so all
servers first *fence* Consul, which keeps it from starting:

    all servers of the newest log are here    its server, the *founder*, converts it and fences
    the founder has fenced                    the others fence
    all have fenced                           the founder starts the cluster
    the cluster exists                        the others join, and get the state through Raft

So Consul can start everywhere until all servers are here and the state is known to convert. The
cluster has Consul's voters, and each server joins only once, so only one cluster can get a leader.
"""

from collections.abc import Collection, Mapping

import msgspec
from msgspec.structs import replace

from registry.calls.cluster import PeersAnswer
from registry.raft.messages import LogPosition, Peer, VotingRole
from registry.server.cluster.bootstrap import Wait
from registry.server.cluster.seed import is_seeded


class Offer(msgspec.Struct, frozen=True, kw_only=True):
    """What a moving server tells the others: the last position and the peers in Consul's log."""

    server_id: str
    address: str
    position: LogPosition
    servers: tuple[Peer, ...]
    is_fenced: bool = False

    @property
    def voters(self) -> set[str]:
        return {each.id for each in self.servers if each.role is VotingRole.VOTER}


#: What an address answers: an `Offer` from a moving server, a `PeersAnswer` from a running server,
#: or the text of an error.
Answer = Offer | PeersAnswer | str


class Fence(msgspec.Struct, frozen=True):
    is_founder: bool


class Found(msgspec.Struct, frozen=True):
    servers: tuple[Peer, ...]


class Follow(msgspec.Struct, frozen=True):
    cluster_id: str
    servers: tuple[Peer, ...]


class Missing(msgspec.Struct, frozen=True):
    """The servers to wait for, each with a description of what answers at its address."""

    servers: dict[Peer, str]


def related_offers(own: Offer, answers: Mapping[str, Answer]) -> dict[str, Offer]:
    """Return the offers of this cluster's servers by server id, including `own`.

    A server of another cluster may answer at a reused address. Its offer is left out.
    """
    known = {own.server_id, *(each.id for each in own.servers)}
    return {
        each.server_id: each
        for each in (*answers.values(), own)
        if isinstance(each, Offer) and known & {each.server_id, *(s.id for s in each.servers)}
    }


def next_step(
    own: Offer, answers: Mapping[str, Answer], lost: Collection[str] = (), former_cluster: str = ""
) -> Wait | Missing | Fence | Found | Follow:
    """Decide what this server does next, from the `answers` by address.

    `lost` has the ids of the servers that an operator has declared lost. If this server ran the
    registry before and went back to Consul, `former_cluster` is the id of that earlier cluster.
    """
    offers = related_offers(own, answers)
    # Count only voters. Consul also lists our former servers that rejoin its pool, but without a
    # vote.
    known = {own.server_id}.union(*(offer.voters for offer in offers.values()))
    for address, answer in answers.items():
        if isinstance(answer, PeersAnswer) and known & {each.id for each in answer.peers}:
            if answer.cluster_id == former_cluster:
                return Wait(
                    f"{address} still runs the cluster that this server had before Consul ran "
                    "here, which lacks Consul's writes. Start Consul here again, finish "
                    "`registry to-consul run`, and then move all servers"
                )
            if is_seeded(answer.cluster_id):
                return Follow(answer.cluster_id, answer.peers)
    founder = max(offers.values(), key=lambda o: (o.server_id in o.voters, o.position, o.server_id))
    missing = {
        each: reason
        for each in founder.servers
        if each.id not in offers and each.id not in lost
        if (reason := _absence(answers.get(each.address, "not asked yet")))
    }
    if missing:
        return Missing(missing)
    here = [offers[each.id] for each in founder.servers if each.id in offers]
    votes = sum(o.server_id in founder.voters and o.position <= founder.position for o in here)
    if founder.server_id not in founder.voters or 2 * votes <= len(founder.voters):
        return Wait(
            f"only {votes} of {len(founder.voters)} voters have their data, so writes may be "
            "missing; recover Consul with its peers.json first, and then move"
        )
    if not own.is_fenced and (founder is own or founder.is_fenced):
        return Fence(is_founder=founder is own)
    if founder is not own:
        return Wait(f"{founder.address} has the newest log, and brings the state")
    if unfenced := [each.address for each in here if not each.is_fenced]:
        return Wait(f"Consul can still start on {', '.join(unfenced)}")
    return Found(tuple(replace(s, address=offers.get(s.id, s).address) for s in own.servers))


def _absence(answer: Answer) -> str | None:
    """Return why a server counts as missing, or None if an empty server has replaced it."""
    if isinstance(answer, str):
        return answer
    if isinstance(answer, Offer):
        return "another server has this address"
    return "it has another cluster; start it empty and without -bootstrap" if answer.peers else None
