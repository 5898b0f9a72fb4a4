"""Faults that leave the servers, or an agent, knowing too little."""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import Awaitable, Callable, Coroutine, Sequence

from simulation.cluster.agent import Agent
from simulation.cluster.engine import Mishap
from simulation.discovery.oracle import CHANGE_S
from simulation.discovery.programs import FAILS_OPEN, SERVICES, Local
from simulation.discovery.site import Site
from simulation.faults.disks import wipe
from simulation.faults.links import CUT
from simulation.world.network import LinkFault

SiteFault = Callable[[Site], Coroutine[None, None, None]]

#: The manual's times: the default `restart_grace`, how long the servers doubt themselves, and how
#: long they wait for the agents after a loss.
_GRACE_S, _DOUBT_S, _WARM_UP_S = 30, 20, 15

#: Long enough that a change at the start of a fault must show before its end.
_LONG_S = CHANGE_S + 3

_NO_GOSSIP = LinkFault(loss=1, port=8301)


def _between(some: Sequence[Agent], others: Sequence[Agent]) -> list[tuple[Agent, Agent]]:
    return [*itertools.product(some, others), *itertools.product(others, some)]


def _spare(site: Site, agents: Sequence[Agent], seconds: float) -> None:
    site.spared_until_s |= dict.fromkeys(agents, site.scheduler.now_s + seconds)


async def _terminate(site: Site, agent: Agent, *, is_restart: bool = False) -> None:
    """Send SIGTERM, or SIGUSR2 for a restart, and wait for the end of the agent."""
    node, process = agent.node, agent.process

    async def error() -> str:
        return f"{agent.name} does not stop" if process.is_alive else ""

    site.note("terminated", agent.name)
    if is_restart:
        process.call_soon(node.stop_for_restart)
    else:
        process.call_soon(lambda: node.stop("terminated", leave=node.config.leave_on_terminate))
    await site.within(90, "shutdown", error)


async def _restart(site: Site, agent: Agent) -> None:
    await asyncio.sleep(site.rng.uniform(0, 3))
    _spare(site, [agent], _GRACE_S)
    await asyncio.gather(
        _terminate(site, agent, is_restart=True), asyncio.sleep(site.rng.choice((0, 5, 15, 25)))
    )
    agent.start()
    await asyncio.sleep(2)
    _spare(site, [agent], 0)


async def graceful_restarts(site: Site) -> None:
    agents = site.some_clients(1, 2, 5) + site.rng.sample(site.servers, site.rng.randint(0, 1))
    await asyncio.gather(*(_restart(site, each) for each in agents))


async def scaled_in(site: Site) -> None:
    """An agent gets SIGTERM, and its host never returns."""
    (agent,) = site.some_clients(1)
    site.clients.remove(agent)
    await _terminate(site, agent)
    agent.has_power = False


async def half_lost(site: Site) -> None:
    """Half of the hosts are really gone. No guard may hide that for long."""
    for agent in site.some_clients(len(site.clients) // 2):
        site.clients.remove(agent)
        agent.crash(loses_power=True)


async def restart_in_outage(site: Site) -> None:
    """Agents stop or crash, and start again, while all servers are down."""
    loses_power = site.rng.random() < 0.5
    for server in site.servers:
        server.crash(loses_power=loses_power)
    await site.linger()
    crashed, *stopped = site.some_clients(2, 3)
    crashed.crash(loses_power=False)
    crashed.start()
    await asyncio.gather(*(_restart(site, each) for each in stopped))
    first, *others = site.rng.sample(site.servers, len(site.servers))
    first.start()
    await asyncio.sleep(site.rng.uniform(3, 10))
    for server in others:
        server.start()


async def _empty_servers(site: Site, downtime: Awaitable[None]) -> None:
    for server in site.servers:
        server.crash(loses_power=False)
        wipe(server)
    await downtime
    site.operator.lose_all()
    await asyncio.sleep(1)  # the oracle looks once in this time
    site.emptied_at_s = site.scheduler.now_s
    for server in site.servers:
        server.start()


async def emptied_servers(site: Site) -> None:
    """All servers return with empty disks. On Raft, they know nothing then."""
    await _empty_servers(site, site.linger())
    await site.operator.define_all()


async def emptied_in_restart(site: Site) -> None:
    """The emptied servers must wait for an agent that restarts. A follower restarts meanwhile."""

    async def restart_follower() -> None:
        await site.operator.define_all()
        for server in [each for each in site.servers if each is not site.leader()][1:2]:
            server.crash(loses_power=False)
            server.start()

    (agent,) = site.some_clients(1)
    _spare(site, [agent], _GRACE_S)
    await _terminate(site, agent)
    await _empty_servers(site, asyncio.sleep(0))
    site.tester.call_later(_WARM_UP_S - 3, agent.start)
    await asyncio.gather(restart_follower(), asyncio.sleep(_WARM_UP_S))
    _spare(site, [agent], 0)


async def missed_emptying(site: Site) -> None:
    """An agent returns long after the servers were emptied. Its watches have the former indexes."""
    (agent,) = site.some_clients(1)
    agent.crash(loses_power=False)
    await emptied_servers(site)
    for _ in range(4):
        site.change_a_program()
    await asyncio.sleep(85)
    agent.start()


async def older_snapshot(site: Site) -> None:
    """A restore brings back a dead instance, and lacks a new one."""
    archive = await site.read("/v1/snapshot")
    await site.deploy()
    site.change_a_program()
    await asyncio.sleep(_LONG_S)
    site.state_lost_at_s = float("inf")
    await site.put("/v1/snapshot", archive.body)
    site.state_lost_at_s = site.scheduler.now_s


async def blocked_gossip(site: Site) -> None:
    """A firewall drops the gossip of a few clients, or all between clients and servers."""
    few = _between(site.some_clients(1, 3), site.agents)
    links = site.rng.choice((few, _between(site.servers, site.clients)))
    with site.network.disturbed(links, _NO_GOSSIP):
        await asyncio.sleep(site.rng.uniform(35, 50))


async def lost_witness(site: Site) -> None:
    """Only their connections show that some clients live, and then a server loses its power."""
    server = site.rng.choice(site.servers)
    with site.network.disturbed(_between(site.some_clients(3), site.agents), _NO_GOSSIP):
        await asyncio.sleep(site.rng.uniform(15, 35))
        server.crash(loses_power=True)
        await asyncio.sleep(_LONG_S)
    server.start()


async def short_split(site: Site) -> None:
    """Half of the clients are cut off, but no longer than the servers doubt themselves."""
    rack = site.some_clients(len(site.clients) // 2)
    others = [each for each in site.agents if each not in rack]
    _spare(site, rack, seconds := site.rng.uniform(0.6, 0.8) * _DOUBT_S)
    with site.network.disturbed(_between(rack, others), CUT):
        await asyncio.sleep(seconds - 0.01)


async def long_split(site: Site) -> None:
    """The servers are cut off from all clients, until gossip has given up on the other side."""
    _spare(site, site.clients, seconds := site.rng.uniform(35, 70))
    with site.network.disturbed(_between(site.servers, site.clients), CUT):
        await asyncio.sleep(seconds - 0.01)


async def lonely_server(site: Site) -> None:
    """A server keeps its clients, but loses the other servers."""
    server = site.rng.choice(site.servers)
    others = [each for each in site.servers if each is not server]
    with (
        site.network.disturbed(_between([server], others), CUT),
        site.engines.disturbed([server], Mishap.REFUSED),
    ):
        for _ in range(3):
            site.change_a_program()
        await asyncio.sleep(_LONG_S + 10 * server.driver.is_leader)


async def deleted_token(site: Site) -> None:
    """A program dies after the token of its registration was deleted."""
    body = json.dumps({"ServiceIdentities": [{"ServiceName": each} for each in SERVICES]})
    reply = await site.http(site.any_agent(), "PUT", "/v1/acl/token", body)
    if reply.status != 200:
        return
    program = await site.deploy(reply.json()["SecretID"])
    await asyncio.sleep(10)
    await site.http(site.any_agent(), "DELETE", f"/v1/acl/token/{reply.json()['AccessorID']}")
    site.note("token deleted")
    await site.linger()
    site.set_killed(program, True)


async def lost_database(site: Site) -> None:
    """All instances of two services fail their checks. Only one of the services fails open."""
    programs = [each for each in site.programs if each.service in (FAILS_OPEN, SERVICES[0])]
    for program in programs:
        program.lacks_database = True
    await asyncio.sleep(_LONG_S)
    for program in programs:
        program.lacks_database = False


async def redeployed(site: Site) -> None:
    """The programs with a drain deregister and register again, perhaps in an outage."""
    away = site.rng.choice(([], site.servers))
    for server in away:
        server.crash(loses_power=False)
    await site.linger()
    for program in site.operator.drained:
        if isinstance(program, Local):
            await site.http(program.agent, "PUT", f"/v1/agent/service/deregister/{program.id}")
            await asyncio.sleep(1)
            body = json.dumps(program.definition())
            await site.http(program.agent, "PUT", "/v1/agent/service/register", body)
    await site.linger()
    for server in away:
        server.start()


async def blind_prober(site: Site) -> None:
    """A prober reaches the servers, but not the external program."""
    if all(each.is_serving for each in site.probers):
        link = site.rng.choice(site.probers), site.tester.host
        with site.network.disturbed([link], LinkFault(loss=1, port=site.external[0].port)):
            await asyncio.sleep(_LONG_S)


async def lost_prober(site: Site) -> None:
    """The external program dies together with a prober."""
    if (agent := site.rng.choice(site.probers)).is_running:
        site.clients.remove(agent)
        agent.crash(loses_power=True)
    site.set_killed(site.external[0], True)


async def lost_holders(site: Site) -> None:
    """All leased programs are really gone. The servers doubt that for two minutes."""
    for program in site.leased:
        site.set_killed(program, True)


#: These set the state back, or read the drains. The operator does not work during them.
EXCLUSIVE = emptied_servers, emptied_in_restart, missed_emptying, older_snapshot, redeployed

#: Each fault with its relative frequency. One with 0 must be named in `--faults`.
DISCOVERY_FAULTS: dict[SiteFault, int] = {
    graceful_restarts: 3,
    scaled_in: 1,
    half_lost: 1,
    restart_in_outage: 2,
    emptied_servers: 2,
    emptied_in_restart: 1,
    missed_emptying: 1,
    older_snapshot: 2,
    blocked_gossip: 1,
    lost_witness: 1,
    short_split: 1,
    long_split: 1,
    lonely_server: 2,
    deleted_token: 4,
    lost_database: 1,
    redeployed: 2,
    blind_prober: 1,
    lost_prober: 1,
    lost_holders: 0,
}
