"""Faults that leave the servers, or an agent, knowing too little."""

import asyncio
import itertools
import json
from collections.abc import Awaitable, Callable, Coroutine, Sequence

from simulation.cluster.agent import Agent
from simulation.cluster.engine import Mishap
from simulation.discovery.oracle import CHANGE_S, NEWS_S, TROUBLE_S
from simulation.discovery.programs import FAILS_OPEN, SERVICES, Local
from simulation.discovery.site import Site
from simulation.faults.disks import wipe
from simulation.faults.links import CUT
from simulation.world.network import LinkFault

SiteFault = Callable[[Site], Coroutine[None, None, None]]

#: Long enough that a change at the start of a fault must show before its end.
_LONG_S = CHANGE_S + TROUBLE_S + NEWS_S

#: From the start of a machine's network to the start of its agent.
_BOOT_S = 3

_NO_GOSSIP = LinkFault(loss=1, port=8301)


def _between(some: Sequence[Agent], others: Sequence[Agent]) -> list[tuple[Agent, Agent]]:
    return [*itertools.product(some, others), *itertools.product(others, some)]


async def _terminate(site: Site, agent: Agent, *, is_restart: bool = False) -> None:
    """Send SIGUSR2 for a restart, or else SIGTERM to a client agent. Wait for the agent's end."""
    node = agent.node
    process = agent.process

    async def error() -> str:
        return f"{agent.name} does not stop" if process.is_alive else ""

    site.note("terminated", agent.name)
    if is_restart:
        site.announced_s[agent] = site.scheduler.now_s
        process.call_soon(node.stop_for_restart)
    else:
        site.left_s[process] = site.scheduler.now_s
        process.call_soon(lambda: node.stop("terminated", leave=node.config.leave_on_terminate))
    await site.within(90, "shutdown", error)


async def _restart(site: Site, agent: Agent, *, is_announced: bool = True) -> None:
    await asyncio.sleep(site.rng.uniform(0, 3))
    away = asyncio.sleep(site.rng.choice((0, 5, 15, 25)))
    await asyncio.gather(_terminate(site, agent, is_restart=is_announced), away)
    agent.start()
    await asyncio.sleep(2)
    site.announced_s.pop(agent, None)


async def graceful_restarts(site: Site) -> None:
    """Agents announce a restart, and return in time."""
    agents = site.some_clients(1, 2, 5) + site.rng.sample(site.servers, site.rng.randint(0, 1))
    await asyncio.gather(*(_restart(site, each) for each in agents))


async def failed_restart(site: Site) -> None:
    """An agent announces a restart, but never returns."""
    (agent,) = site.some_clients(1)
    site.clients.remove(agent)
    await _terminate(site, agent, is_restart=True)


async def rebooted(site: Site) -> None:
    """Agents get SIGTERM, and return."""
    agents = site.some_clients(1, 2, 5)
    await asyncio.gather(*(_restart(site, each, is_announced=False) for each in agents))


async def scaled_in(site: Site) -> None:
    """Agents get SIGTERM, and their hosts never return."""

    async def remove(agent: Agent) -> None:
        site.clients.remove(agent)
        await _terminate(site, agent)
        agent.has_power = False

    await asyncio.gather(*map(remove, site.some_clients(1, len(site.clients) // 2)))


async def killed_agent(site: Site) -> None:
    """An agent is killed, and returns much later. Its program may have died meanwhile."""
    (agent,) = site.some_clients(1)
    agent.crash(loses_power=False)
    if site.rng.random() < 0.5:
        site.kill_programs_of(agent)
    await asyncio.sleep(site.rng.uniform(0, 30))
    agent.start()


async def half_lost(site: Site) -> None:
    """Half of the hosts are really gone."""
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
    """The servers are emptied while an agent restarts. A follower restarts soon after them."""
    (agent,) = site.some_clients(1)
    await _terminate(site, agent, is_restart=True)
    del site.announced_s[agent]  # the servers forget the announcement
    await _empty_servers(site, asyncio.sleep(0))
    await site.operator.define_all()
    for server in [each for each in site.servers if each is not site.leader()][1:2]:
        server.crash(loses_power=False)
        server.start()
    await site.linger()
    agent.start()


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
        server.has_power = True  # while a machine boots, it refuses connections
        await asyncio.sleep(_BOOT_S)
    server.start()


async def _split(site: Site, clients: Sequence[Agent], seconds: float) -> None:
    others = [each for each in site.agents if each not in clients]
    site.isolated = set(clients)
    with site.network.disturbed(_between(clients, others), CUT):
        await asyncio.sleep(seconds)
    site.isolated = set()
    await asyncio.sleep(TROUBLE_S)  # another fault could keep some of them from returning


async def rack_split(site: Site) -> None:
    """Half of the clients are cut off from all other agents."""
    await _split(site, site.some_clients(len(site.clients) // 2), site.rng.uniform(5, 40))


async def long_split(site: Site) -> None:
    """The servers are cut off from all clients, until gossip has lost many or all of them."""
    await _split(site, site.clients, site.rng.uniform(35, 70))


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
    """All leased programs are really gone."""
    for program in site.leased:
        site.set_killed(program, True)


#: These set the state back, or read the drains. The operator does not work during them.
EXCLUSIVE = emptied_servers, emptied_in_restart, missed_emptying, older_snapshot, redeployed

#: These touch no server and no link, so they lengthen no bound.
ORDINARY = (
    failed_restart,
    rebooted,
    scaled_in,
    killed_agent,
    half_lost,
    deleted_token,
    lost_database,
    lost_holders,
)

#: Each fault with its relative frequency.
DISCOVERY_FAULTS: dict[SiteFault, int] = {
    graceful_restarts: 3,
    failed_restart: 1,
    rebooted: 2,
    scaled_in: 1,
    killed_agent: 1,
    half_lost: 1,
    restart_in_outage: 2,
    emptied_servers: 2,
    emptied_in_restart: 1,
    missed_emptying: 1,
    older_snapshot: 2,
    blocked_gossip: 1,
    lost_witness: 1,
    rack_split: 1,
    long_split: 1,
    lonely_server: 2,
    deleted_token: 4,
    lost_database: 1,
    redeployed: 2,
    blind_prober: 1,
    lost_prober: 1,
    lost_holders: 1,
}
