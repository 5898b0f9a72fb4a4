"""For drills: the cluster does not mark agents as dead that run and reach each other."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from registry.raft.membership import decode_configuration, voter_ids
from registry.raft.messages import Entry, EntryKind
from registry.state.catalog.records import get_check
from registry.values.catalog import PASSING, SERF_CHECK_ID
from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster

#: After servers have moved, gossip must declare each old address dead before it takes a new one.
_SETTLE_S = 300


class _Verdicts(Check):
    def __init__(self, cluster: Cluster, agents: Sequence[Agent], index: int) -> None:
        super().__init__(cluster)
        self._agents = agents
        self._index = index

    def applied(self, server: Agent, entries: Sequence[Entry]) -> None:
        if entries[0].index <= self._index:
            return
        self.cluster.scheduler.counts["verdicts checked"] += 1
        if names := [each.name for each in self._agents if not _is_passing(server, each)]:
            self.cluster.fail("marked dead", f"{server.name} applies the death of {names}")
        ids = {each.driver.server_id for each in self._agents if each in self.cluster.servers}
        for entry in entries:
            is_list = entry.kind is EntryKind.CONFIGURATION
            if is_list and (removed := ids - set(voter_ids(decode_configuration(entry)))):
                self.cluster.fail("marked dead", f"{server.name} removes {sorted(removed)}")


def _is_passing(server: Agent, agent: Agent) -> bool:
    check = get_check(server.server.machine.reader, agent.keys["node_name"], SERF_CHECK_ID)
    return check is not None and check.status == PASSING


async def settle(cluster: Cluster) -> None:
    """Wait until gossip and catalog have had all agents as alive for longer than a rumour lasts."""
    wanted = {(each.keys["node_name"], each.ip) for each in cluster.agents}

    async def doubt() -> str:
        for agent in cluster.agents:
            reply = await cluster.http(agent, "GET", "/v1/agent/members")
            members = reply.json() if reply.status == 200 else []
            if not wanted <= {(one["Name"], one["Addr"]) for one in members if one["Status"] == 1}:
                return f"{agent.name} has the members {members}"
            if not all(_is_passing(server, agent) for server in cluster.servers):
                return f"{agent.name} is not alive in the catalog"
        return ""

    async def error() -> str:
        if text := await doubt():
            return text
        await asyncio.sleep(5)
        return await doubt()

    await cluster.within(_SETTLE_S, "recovery", error)


@asynccontextmanager
async def staying_alive(cluster: Cluster, agents: Sequence[Agent]) -> AsyncIterator[None]:
    """Within the block, these agents keep their passing `serfHealth` and their votes."""
    index = max(each.driver.applied_index for each in cluster.servers)
    cluster.checks.append(check := _Verdicts(cluster, agents, index))
    yield
    cluster.checks.remove(check)
