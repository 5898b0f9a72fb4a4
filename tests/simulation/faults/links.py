"""The network between the agents. The engines and the tester stay reachable."""

import asyncio
import itertools

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.world.network import LinkFault
from simulation.world.streams import Stream

CUT = LinkFault(loss=1)


def links_of(cluster: Cluster, agent: Agent) -> list[tuple[Agent, Agent]]:
    pairs = itertools.permutations(cluster.agents + cluster.guests, 2)
    return [link for link in pairs if agent in link]


async def partition(cluster: Cluster) -> None:
    agent = cluster.victim()
    other = cluster.any_agent()
    links = links_of(cluster, agent)
    side = (agent, other)
    pairs = itertools.permutations(cluster.agents + cluster.guests, 2)
    shapes = {
        "isolated": links,
        "mute": [link for link in links if link[0] is agent],
        "deaf": [link for link in links if link[1] is agent],
        "bridge": [link for link in links if other not in link],
        "split": [(one, two) for one, two in pairs if (one in side) != (two in side)],
    }
    shape = cluster.rng.choice(list(shapes))
    cluster.note(f"partition {shape}", [f"{one.name}>{two.name}" for one, two in shapes[shape]])
    with cluster.network.disturbed(shapes[shape], CUT):
        await cluster.linger()


async def long_partition(cluster: Cluster) -> None:
    """The leader is alone for longer than the others may go without writes."""
    if leader := cluster.leader():
        cluster.note("leader cut off", leader.name)
        with cluster.network.disturbed(links_of(cluster, leader), CUT):
            await asyncio.sleep(cluster.rng.uniform(15, 35))


async def bad_links(cluster: Cluster) -> None:
    agent = cluster.victim()
    choice = cluster.rng.choice
    fault = LinkFault(choice((0, 0.1, 0.4)), duplication=0.1, delay_s_max=choice((0.02, 0.3, 2)))
    cluster.note("links disturbed", f"{agent.name} {fault}")
    with cluster.network.disturbed(links_of(cluster, agent), fault):
        await cluster.linger()


async def reset_connections(cluster: Cluster) -> None:
    agent = cluster.victim()
    for each in list(agent.process.descriptors):
        if isinstance(each, Stream):
            cluster.note("connection reset", agent.name)
            each.reset()
