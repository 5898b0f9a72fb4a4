"""Our servers and Consul's stay out of each other's pool. Members with its tags play Consul."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from registry.agent.gossip.consul_servers import CONSUL_SERVERS
from registry.errors import Unavailable
from registry.membership.addresses import format_address
from registry.membership.agent_tags import AgentTags
from registry.membership.settings import PoolSettings
from registry.membership.shell.live_core import now_ms
from registry.membership.shell.pool import GossipPool
from registry.membership.swim.config import SwimConfig
from registry.membership.swim.wire import Suspect, encode
from registry.testing.ports import free_ports
from registry.values.members import MemberStatus
from support.timing.waiting import until

#: No probe notices a stopped member, so it seems alive for the whole test.
SWIM = SwimConfig(probe_interval_ms=10**9, gossip_interval_ms=5)


class Pools:
    """Starts members. Their names say what they are: "consul-server1", "client2"."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self._group = group
        self.tasks: dict[GossipPool, asyncio.Task[None]] = {}

    async def start(
        self,
        name: str,
        *joined: GossipPool,
        port: int = 0,
        build: str = "1.8.4",
        has_moved: bool = False,
    ) -> GossipPool:
        tags = AgentTags(
            node_id=name,
            datacenter="dc1",
            build=build,
            is_server="server" in name,
            rpc_port=8300,
            feature_level=0 if "consul" in name and not has_moved else 1,
        )
        bind = ("127.0.0.1", port or free_ports(1)[0])
        pool = GossipPool(
            PoolSettings(
                name=name,
                tags=tags.to_tags(),
                bind=bind,
                swim=SWIM,
                foreign_servers=CONSUL_SERVERS,
            )
        )
        await pool.start()
        self.tasks[pool] = self._group.create_task(pool.run())
        for other in joined:
            await join(pool, other)
        return pool

    async def stop(self, pool: GossipPool) -> None:
        task = self.tasks.pop(pool)
        task.cancel()
        await asyncio.wait([task])
        pool.close()


@pytest.fixture
async def pools() -> AsyncIterator[Pools]:
    async with asyncio.TaskGroup() as group:
        pools = Pools(group)
        yield pools
        for pool in list(pools.tasks):
            await pools.stop(pool)


async def join(pool: GossipPool, other: GossipPool) -> None:
    await pool.join([format_address(other.address)])


def suspect(pool: GossipPool, name: str) -> None:
    """As after a failed probe. A joiner does not learn of suspects."""
    core = pool._live.now()
    (node,) = (each for each in core.swim.nodes if each.name == name)
    accusation = encode(Suspect(node.incarnation, name, "another"))
    core.receive_packet(accusation, pool.address, now_ms())


def alive(pool: GossipPool) -> list[str]:
    return [member.name for member in pool.members() if member.status is MemberStatus.ALIVE]


@pytest.mark.parametrize("ours", ["server", "client"])
@pytest.mark.parametrize("theirs", ["server", "client"])
async def test_the_pools_stay_apart_whoever_joins(pools: Pools, ours: str, theirs: str) -> None:
    old = {"server": await pools.start("consul-server")}
    old["client"] = await pools.start("consul-client", old["server"])
    new = {"server": await pools.start("server")}
    new["client"] = await pools.start("client", new["server"])
    for pool, other in (new[ours], old[theirs]), (old[theirs], new[ours]):
        with pytest.raises(Unavailable, match=r"alive in that pool \(consul-server\).*from-consul"):
            await join(pool, other)
    assert alive(old[theirs]) == ["consul-client", "consul-server"]
    assert alive(new[ours]) == ["client", "server"]


async def test_stopped_servers_that_seem_alive_do_not_delay_the_switch(
    pools: Pools, caplog: pytest.LogCaptureFixture
) -> None:
    client = await pools.start("consul-client")
    follower = await pools.start("consul-server1", client)
    leader = await pools.start("consul-server2", client)
    server = await pools.start("server")
    await pools.stop(follower)
    with pytest.raises(Unavailable, match=r"\(consul-server2\)"):
        await join(server, client)
    await pools.stop(leader)
    assert alive(client) == ["consul-client", "consul-server1", "consul-server2"]
    suspect(client, "consul-server1")
    await join(server, client)
    left = [MemberStatus.ALIVE, MemberStatus.LEFT, MemberStatus.LEFT, MemberStatus.ALIVE]
    await until(lambda: [member.status for member in client.members()] == left)
    assert "a Consul server runs in this pool" not in caplog.text


async def test_an_old_server_that_returns_is_reported_and_keeps_no_server_out(
    pools: Pools, caplog: pytest.LogCaptureFixture
) -> None:
    client = await pools.start("consul-client")
    old = await pools.start("consul-server", client)
    member = old.local_member()
    await pools.stop(old)
    await pools.start("server1", client)
    await until(lambda: alive(client) == ["consul-client", "server1"])
    await pools.start("consul-server", port=member.port)
    client.reconnect(member)
    await until(lambda: "run `registry force-leave consul-server`" in caplog.text)
    assert "server1" in alive(await pools.start("server2", client))


async def test_an_old_server_that_returns_while_it_seems_alive_is_reported(
    pools: Pools, caplog: pytest.LogCaptureFixture
) -> None:
    """Consul encodes its tags in a random order, so such a return is an update, not a join."""
    remedy = "run `registry force-leave consul-server`"
    client = await pools.start("consul-client")
    old = await pools.start("consul-server", client)
    member = old.local_member()
    await pools.stop(old)
    await pools.start("server1", client)
    await until(lambda: alive(client) == ["consul-client", "server1"])
    for build in ("1.8.4", "1.8.5"):  # nobody notices the stop between the two
        caplog.clear()
        old = await pools.start("consul-server", port=member.port, build=build)
        client.reconnect(member)
        await until(lambda: caplog.text.count(remedy) == 2)  # by the client and by server1
        await pools.stop(old)


async def test_a_client_that_finds_only_consul_servers_says_so(
    pools: Pools, caplog: pytest.LogCaptureFixture
) -> None:
    server = await pools.start("consul-server")
    caplog.clear()
    await pools.start("client", server)
    await until(lambda: "move the servers first" in caplog.text)


async def test_a_server_that_has_moved_in_place_enters_its_former_pool(pools: Pools) -> None:
    old = await pools.start("consul-server")
    client = await pools.start("consul-client", old)
    port = old.address[1]
    await pools.stop(old)
    new = await pools.start("consul-server", client, port=port, has_moved=True)
    assert sorted(alive(new)) == ["consul-client", "consul-server"]


@pytest.mark.parametrize("successor", ["consul-server2", "consul-server3"])
async def test_a_stopped_server_is_not_reported_when_one_of_ours_has_its_address(
    pools: Pools, caplog: pytest.LogCaptureFixture, successor: str
) -> None:
    """The move in place keeps a server's address, or Docker gives it to another container."""
    client = await pools.start("consul-client")
    old = [await pools.start(f"consul-server{number}", client) for number in (1, 2)]
    ports = [each.address[1] for each in old]
    for each in old:
        await pools.stop(each)
    await pools.start(successor, port=ports[1], has_moved=True)
    caplog.clear()
    server = await pools.start("consul-server1", client, port=ports[0], has_moved=True)
    await until(lambda: "consul-server2" in alive(server))
    running = await pools.start("consul-server4")
    server.reconnect(running.local_member())
    await until(lambda: "force-leave consul-server4" in caplog.text)
    assert "force-leave consul-server2" not in caplog.text
