"""The self-checks `cluster` and `leaders`: servers of one datacenter that are not one cluster."""

import asyncio
from collections.abc import Mapping, MutableMapping
from itertools import compress, islice

from registry.agent.caller import Caller
from registry.agent.gossip.pools import Pools
from registry.calls.cluster import PeersAnswer, PeersCall
from registry.errors import RegistryError
from registry.rpc.pool import is_from_other_cluster
from registry.server.cluster.split_brain_sides import how_to_keep, is_of_other_side, sides_of
from registry.server.peers.members import server_of
from registry.server.server import Server
from registry.values.findings import Finding
from registry.values.members import Member, MemberStatus

#: Time limit for reaching a server of another cluster. It is below the limit of the whole check.
ANSWER_S = 1.0

#: Time limit for a server's answer about its side. A leader may take a second to confirm its role.
SIDE_ANSWER_S = 1.5

#: How many servers outside the Raft configuration are asked. A real other side has fewer, but any
#: member of the pool can invent thousands, and dialling them all would block the event loop.
OUTSIDERS_MAX = 16


async def separate_servers(server: Server, pools: Pools, caller: Caller) -> list[Finding]:
    """Report why this server has no cluster, or which running servers have another cluster."""
    node = caller.agent.node_name
    if reason := server.bootstrap.waits_because:
        text = f"{node} is not part of a cluster yet: {reason}."
        if server.bootstrap.waits_for_leader:
            remedy = "Keep it running, and check that the other servers have a leader."
        else:
            remedy = "Start the other servers, and compare their flags and join addresses."
        return [Finding(severity="note", text=text, remedy=remedy)]
    if not pools.has_started:
        return []
    # A server without join addresses often meets the other side in the WAN pool first.
    found = await asyncio.gather(
        *(_running_apart(server, pool.refused_servers()) for pool in (pools.lan, pools.wan) if pool)
    )
    suffix = f".{caller.agent.config.datacenter}"
    apart = {f"{it.name.removesuffix(suffix)} ({it.address})" for each in found for it in each}
    finding = Finding(
        severity="note",
        text=f"{node} shares no data with these running servers, which have the same datacenter "
        f"name but another cluster id: {', '.join(sorted(apart))}.",
        remedy="If they should be one cluster, choose the side whose data you keep. On the other "
        "side, run `registry snapshot save`, stop the servers, move their data directories away, "
        "and start them with -retry-join to the side that you keep. Otherwise correct the join "
        "addresses.",
    )
    return [finding] if apart else []


async def _running_apart(server: Server, refused: MutableMapping[str, Member]) -> list[Member]:
    """Return the refused servers that still run in another cluster, and forget the others."""
    asked = dict(refused)
    results = await asyncio.gather(*(_refuses_us(server, each) for each in asked.values()))
    for address, refuses in zip(asked, results, strict=True):
        if not refuses:
            refused.pop(address, None)
    return list(compress(asked.values(), results))


async def _refuses_us(server: Server, member: Member) -> bool:
    """Whether a server runs at the member's address now, and is part of another cluster."""
    if (other := server_of(member)) is not None:
        try:
            async with asyncio.timeout(ANSWER_S):
                await server.peers.probe(other.rpc_address, PeersCall())
        except (RegistryError, TimeoutError) as error:
            return is_from_other_cluster(error)
    return False


async def two_sides(server: Server, caller: Caller) -> list[Finding]:
    """Report the running servers that a recovery has separated from this server's cluster."""
    driver = server.driver
    if driver.is_blank or (driver.leader_id and not driver.is_leader):
        return []  # a follower leaves this to its leader
    if not (answers := await answers_of_two_sides(server)):
        return []
    sides = sides_of(driver.cluster_id, answers, driver.name_of)
    leaders = sorted(f"{each.node} at {address}" for address, each in answers.items() if each.leads)
    found = "The servers run as two clusters with separate data"
    if len(leaders) > 1:
        found = f"There are two leaders, {' and '.join(leaders)}"
    if conflict := server.split_brain.conflict:
        found += (
            f". {caller.agent.node_name} refuses writes until one side is stopped, "
            f"because {conflict}"
        )
    finding = Finding(
        severity="critical" if conflict or len(leaders) > 1 else "warning",
        text=f"{found}. The sides are ({sides.own}) and ({sides.other}).",
        remedy="Run `registry snapshot save -stale` on both sides, and choose one. "
        f"{how_to_keep(sides.own, sides.other)} {how_to_keep(sides.other, sides.own)}",
        is_public=True,
    )
    return [finding]


async def answers_of_two_sides(server: Server) -> Mapping[str, PeersAnswer]:
    """Ask all servers for their cluster. Returns the answers by address, or none if they agree."""
    driver = server.driver
    ids = {each.id for each in driver.configuration.servers}
    alive = (it.id for it in server.members.cached_servers() if it.status is MemberStatus.ALIVE)
    ids |= set(islice((each for each in alive if each not in ids), OUTSIDERS_MAX))
    asked = await server.peers.ask_each(
        sorted(ids), PeersCall(confirmed=True), limit_s=SIDE_ANSWER_S, here=server.ask
    )
    answers = dict(server.split_brain.other_side)  # gossip may not list these servers
    answers |= {
        server.peers.address_of(server_id): answer
        for server_id, answer in asked.items()
        if isinstance(answer, PeersAnswer)
    }
    is_split = any(is_of_other_side(each, driver.cluster_id) for each in answers.values())
    return answers if is_split else {}
