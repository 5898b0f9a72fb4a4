"""Discovery and sessions while agents restart, move or are cut off."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from itertools import permutations
from typing import Any

import pytest

from simulation.checks.recovery import Recovery
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.lookups import look_up
from simulation.faults.addresses import change_addresses, other_address
from simulation.world.network import LinkFault
from support.fixtures.simulated import Simulator

pytestmark = pytest.mark.slow

WEB = {"name": "web", "check": {"ttl": "1h", "status": "passing"}}
PASSING = "health/service/web?passing"

Question = Callable[[Agent], Awaitable[object]]


async def read(agent: Agent, path: str) -> Any:
    """Return None if there is no answer."""
    reply = await agent.cluster.http(agent, "GET", f"/v1/{path}")
    return reply.json() if reply.status == 200 else None


async def put(agent: Agent, path: str, body: str | bytes = "") -> Any:
    reply = await agent.cluster.http(agent, "PUT", f"/v1/{path}", body, limit_s=60)
    assert reply.status == 200, reply
    return reply.json() if reply.body else None


def length(found: Sequence[object] | None) -> int | None:
    return None if found is None else len(found)


async def over_http(agent: Agent) -> int | None:
    return length(await read(agent, PASSING))


async def over_dns(agent: Agent) -> int | None:
    return length(await look_up(agent.cluster, "web", "A", agent))


async def from_view(agent: Agent) -> int | None:
    return length(await read(agent, f"{PASSING}&cached"))


async def has_current_view(agent: Agent) -> bool:
    reply = await agent.cluster.http(agent, "GET", f"/v1/{PASSING}&cached")
    return reply.headers[b"x-consul-knownleader"] == b"true"


async def absent(agent: Agent) -> dict[str, str]:
    found = await read(agent, "internal/ui/absent-nodes")
    return {each["Node"]: each["Reason"] for each in found or ()}


async def expect(wanted: object, agents: Sequence[Agent], *questions: Question) -> None:
    """Wait until each agent gives this answer to each question."""

    async def error() -> str:
        found = {(it.name, ask.__name__): await ask(it) for it in agents for ask in questions}
        return "" if all(each == wanted for each in found.values()) else f"{found}, not {wanted}"

    await agents[0].cluster.within(60, "answers", error)


@asynccontextmanager
async def always(count: int, agents: Sequence[Agent], *questions: Question) -> AsyncIterator[None]:
    """Within the block, each answer of each agent has this number of instances."""

    async def repeat(agent: Agent, ask: Question) -> None:
        while True:
            found = await ask(agent) if agent.is_running else None
            assert found in (None, count), f"{agent.name} has {found} {ask.__name__}"
            await asyncio.sleep(0.1)

    await expect(count, agents, *questions)
    tasks = [each.cluster.tester.spawn(repeat(each, ask)) for each in agents for ask in questions]
    yield
    await expect(count, agents, *questions)
    for task in tasks:
        task.cancel()


async def register_everywhere(cluster: Cluster) -> None:
    for agent in cluster.agents:
        await put(agent, "agent/service/register", json.dumps(WEB))
    await expect(len(cluster.agents), cluster.agents, over_http)


async def create_session(agent: Agent) -> str:
    """Return the path that reads the session."""
    return f"session/info/{(await put(agent, 'session/create'))['ID']}"


async def restart_one_by_one(cluster: Cluster) -> None:
    await register_everywhere(cluster)
    (client,) = cluster.clients
    leader = cluster.leader()
    assert leader
    others = [each for each in cluster.servers if each is not leader]
    async with always(4, cluster.agents, over_dns, over_http):
        del client.keys["retry_join"]
        await client.stop_for_restart()
        await leader.stop_for_restart()
        await expect(dict.fromkeys((client.name, leader.name), "restarting"), others[:1], absent)
        client.start()
        leader.start()
        for server in others:
            await Recovery(cluster).verify()
            await server.stop_for_restart()
            server.start()


async def restart_all_at_once(cluster: Cluster) -> None:
    server, client = cluster.agents
    await register_everywhere(cluster)
    session = await create_session(client)
    for agent in (client, server):
        await agent.stop_for_restart()
    server.start()
    await expect({client.name: "unknown"}, [server], absent)
    assert (await read(server, "internal/ui/absent-nodes"))[0]["SecondsLeft"] > 60
    client.start()
    await Recovery(cluster).verify()
    assert await read(server, session)


async def cut_off_clients(cluster: Cluster, *, is_isolated: bool = False) -> None:
    async def has_new_port(agent: Agent) -> bool:
        return any(each["Service"]["Port"] for each in await read(agent, f"{PASSING}&cached"))

    await register_everywhere(cluster)
    (server,) = cluster.servers
    links = [pair for pair in permutations(cluster.agents, 2) if is_isolated or server in pair]
    async with always(4, cluster.clients, from_view):
        await expect(True, cluster.clients, has_current_view)
        # Only an update tells an agent that it was healthy before the partition.
        await put(server, "agent/service/register", json.dumps(WEB | {"port": 1}))
        await expect(True, cluster.clients, has_new_port)
        with cluster.network.disturbed(links, LinkFault(loss=1)):
            await expect(1, [server], over_http)
            await expect(False, cluster.clients, has_current_view)
        await expect(True, cluster.clients, has_current_view)


async def isolate_each_client(cluster: Cluster) -> None:
    await cut_off_clients(cluster, is_isolated=True)


async def restart_servers(cluster: Cluster, *, moves: bool = False) -> None:
    await register_everywhere(cluster)
    running, gone = cluster.clients
    session = await create_session(running)
    for server in cluster.servers:
        await server.stop()
    gone.crash(loses_power=False)
    if moves:
        change_addresses(cluster, cluster.servers, [*map(other_address, cluster.servers)])
    for server in cluster.servers:
        server.start()
    # The running client may tell the servers of the other, which gossip then has to lose.
    await expect(len(cluster.servers) + 1, [server], over_http)
    assert running.name in [each["Node"] for each in await read(server, "catalog/nodes")]
    assert await read(server, session)


async def move_servers(cluster: Cluster) -> None:
    running = cluster.clients[0]
    running.keys["retry_join"] = [each.ip for each in cluster.servers]  # names would follow them
    await running.stop_for_restart()
    running.start()
    await Recovery(cluster).verify()
    await restart_servers(cluster, moves=True)


def keys(**more: object) -> str:
    """Return the agents' settings. With `gossip_lan`, they replace the simulator's slow gossip."""
    usual = {"gossip_lan": {}, "performance": {"raft_multiplier": 1}}
    return json.dumps(usual | more, separators=(",", ":"))  # flags are split at spaces


@pytest.mark.simulated_cluster(engine="raft")
def test_a_rolling_restart_changes_no_answer(simulated_cluster: Simulator) -> None:
    all_records = {"udp_answer_limit": 4}
    simulated_cluster.play(
        restart_one_by_one, keys=keys(restart_grace="10m", dns_config=all_records)
    )


@pytest.mark.simulated_cluster(engine="raft", servers=1)
def test_a_restart_of_all_agents_at_once_loses_no_session(simulated_cluster: Simulator) -> None:
    simulated_cluster.play(restart_all_at_once, keys=keys(restart_grace="10m"))


@pytest.mark.simulated_cluster(engine="raft", servers=1, clients=3)
@pytest.mark.parametrize("script", [cut_off_clients, isolate_each_client])
def test_a_healed_partition_hides_no_instance(simulated_cluster: Simulator, script: Any) -> None:
    fast = {"probe_interval": "200ms", "probe_timeout": "100ms"}
    simulated_cluster.play(script, keys=keys(gossip_lan=fast))


@pytest.mark.simulated_cluster(engine="raft", clients=2)
@pytest.mark.parametrize(
    ("servers", "script"), [(1, restart_servers), (1, move_servers), (3, move_servers)]
)
def test_restarted_servers_keep_the_running_clients_and_drop_the_others(
    simulated_cluster: Simulator, servers: int, script: Any
) -> None:
    simulated_cluster.play(script, servers=servers, keys=keys())
