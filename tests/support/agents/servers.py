"""A cluster of servers in one process, connected over real loopback sockets.

Each server has a store in memory, a Raft driver with a short election timeout, and its own network.
Killing a server cancels its tasks and closes its sockets, as a crash does. After a restart it
continues with the same store.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

from registry.agent.client_backend import ClientBackend
from registry.hooks import ExternalLog
from registry.raft.messages import Configuration, LogGeneration
from registry.raft.messages import Peer as RaftServer
from registry.raft.shell.disk import ServerIdentity, bootstrap
from registry.raft.shell.settings import RaftSettings
from registry.rpc.pool import Pool
from registry.rpc.stream import Hello
from registry.server.host import RequestLimit
from registry.server.peers.members import ServerMember, lone_server, servers_of
from registry.state.catalog.queries import ListNodes
from registry.storage.memory import MemoryStore
from registry.testing.memory_engine import MemoryEngine
from registry.testing.ports import free_ports
from support.agents.hosts import LOCAL_POOL, server_without_agent, settings_of
from support.log_engines.engines import RunningEngine
from support.timing.waiting import until

DATACENTER = "dc1"

Engines = Mapping[str, MemoryEngine | RunningEngine]


#: A hold time that outlasts an election and a stall of the process.
LONG_HOLD_S = 30.0


def _configured_servers(configuration: Configuration) -> list[ServerMember]:
    members = (
        lone_server(
            name=server.id,
            node_id=server.id,
            address="127.0.0.1",
            port=8301,
            rpc_port=int(server.address.rpartition(":")[2]),
            datacenter=DATACENTER,
        )
        for server in configuration.servers
    )
    return servers_of(members, DATACENTER)


class LocalServer:
    """One server of a `LocalCluster`."""

    def __init__(
        self,
        number: int,
        servers: Sequence[RaftServer],
        hold_timeout_s: float,
        raft: RaftSettings,
        engines: Engines,
        first_engine: str,
        cluster_id: str,
        cluster_name: str,
    ) -> None:
        self.cluster_name = cluster_name
        self.engines = engines
        self.number = number
        self.limit: RequestLimit = lambda request, consistency, is_leader: None
        self.store = MemoryStore()
        me = servers[number]
        first = Configuration(tuple(servers), log_generation=LogGeneration(engine=first_engine))
        bootstrap(self.store, first, ServerIdentity(me.id, cluster_id))
        self._hold_timeout_s = hold_timeout_s
        self._raft = raft
        #: Creation time of its data directory, if it had one.
        self.born_at = 1
        self.task: asyncio.Task[None] | None = None
        self.prepare(me)

    def prepare(self, me: RaftServer) -> None:
        """Create all parts of the server on its store, and bind its port."""
        self.id, self.name, self.address = me.id, f"s{self.number + 1}", me.address
        settings = settings_of(
            self.name,
            me.id,
            me.address,
            LOCAL_POOL,
            raft=self._raft,
            born_at=self.born_at,
            cluster_name=self.cluster_name,
            hold_timeout_s=self._hold_timeout_s,
        )
        self.server = server = server_without_agent(
            settings,
            self.store,
            # Named clusters share an engine, where their logs must not draw the same name.
            random.Random(
                f"{self.cluster_name}{self.number}" if self.cluster_name else self.number
            ),
            open_log=self._open_log,
            limit=lambda *request: self.limit(*request),
        )
        self.network = server.network
        self.driver = server.driver
        # There is no gossip, but the server still knows the versions of the others.
        vars(server.members)["servers"] = lambda: _configured_servers(server.driver.configuration)

    async def _open_log(self, engine: str, name: str) -> ExternalLog:
        return self.engines[engine].open(name)

    @property
    def is_alive(self) -> bool:
        return self.task is not None and not self.task.done()


class LocalCluster:
    """Servers s1, s2, … that know each other from the start."""

    def __init__(
        self,
        count: int,
        *,
        hold_timeout_s: float,
        raft: RaftSettings,
        engine: str = "",
        engines: Engines | None = None,
        installation: int = 0,
        name: str = "",
    ) -> None:
        """Clusters that share an engine need different numbers as `installation`, for their ids."""
        self.engines = engines or {"one": MemoryEngine(), "two": MemoryEngine()}
        self._servers = servers = tuple(
            RaftServer(
                f"{installation:07}{number}-1111-2222-3333-444444444444", f"127.0.0.1:{port}"
            )
            for number, port in enumerate(free_ports(count), 1)
        )
        cluster_id = f"cluster-{installation}" if installation else ""
        self.members = [
            LocalServer(
                number, servers, hold_timeout_s, raft, self.engines, engine, cluster_id, name
            )
            for number in range(count)
        ]
        self.tasks: asyncio.TaskGroup | None = None
        self._is_settled = False

    @property
    def alive(self) -> list[LocalServer]:
        return [member for member in self.members if member.is_alive]

    @property
    def addresses(self) -> list[str]:
        return [member.address for member in self.members]

    async def leader(self) -> LocalServer:
        """Wait until all running servers agree on a leader, and return it.

        The first call also waits for the first leader's own writes, the last of which registers it.
        """
        if not self._is_settled:
            await until(self._has_a_node, "the first writes of the leader")
            self._is_settled = True
        await until(lambda: self._agreed() is not None, "a leader that all agree on")
        found = self._agreed()
        assert found is not None
        return found

    async def follower(self) -> LocalServer:
        leader = await self.leader()
        return next(member for member in self.alive if member is not leader)

    async def contact(self, follower: LocalServer) -> None:
        """Return when the follower has heard from the leader after this call began."""
        driver = (await self.leader()).driver
        await driver.barrier()
        index = driver.applied_index
        await until(lambda: follower.driver.applied_index >= index)

    def _has_a_node(self) -> bool:
        return any(ListNodes().run(each.server.machine.reader)[1] for each in self.alive)

    def _agreed(self) -> LocalServer | None:
        leaders = [member for member in self.alive if member.driver.is_leader]
        known = {member.driver.leader_id for member in self.alive}
        return leaders[0] if len(leaders) == 1 and known == {leaders[0].id} else None

    async def kill(self, member: LocalServer) -> None:
        """Cancel everything that a server runs."""
        assert member.task is not None
        member.task.cancel()
        await asyncio.wait([member.task])

    def start(self, member: LocalServer) -> None:
        assert self.tasks is not None
        member.task = self.tasks.create_task(member.server.run(), name=member.name)

    def restart(self, member: LocalServer) -> None:
        """Restart a killed server on its existing store."""
        member.prepare(self._servers[member.number])
        self.start(member)


@asynccontextmanager
async def cluster_of(
    count: int,
    *,
    hold_timeout_s: float = 7.0,
    raft: RaftSettings | None = None,
    engine: str = "",
    engines: Engines | None = None,
    installation: int = 0,
    name: str = "",
) -> AsyncIterator[LocalCluster]:
    """Run a cluster until the block ends."""
    raft = raft or RaftSettings(election_timeout_ms=300)
    cluster = LocalCluster(
        count,
        hold_timeout_s=hold_timeout_s,
        raft=raft,
        engine=engine,
        engines=engines,
        installation=installation,
        name=name,
    )
    async with asyncio.TaskGroup() as group:
        cluster.tasks = group
        for member in cluster.members:
            cluster.start(member)
        try:
            yield cluster
        finally:
            for member in cluster.alive:
                assert member.task is not None
                member.task.cancel()


@asynccontextmanager
async def steady_cluster_of(count: int) -> AsyncIterator[LocalCluster]:
    """Like `cluster_of`, but s1 stays the leader even if the process stalls again and again."""
    raft = RaftSettings(election_timeout_ms=60_000, stickiness_ms_max=300)
    async with cluster_of(count, raft=raft, hold_timeout_s=LONG_HOLD_S) as cluster:
        driver = cluster.members[0].driver
        await asyncio.sleep(0)  # let it start
        async with asyncio.timeout(30):
            while not driver.is_leader:  # requests for votes are lost until it has connected
                driver.campaign()
                with suppress(AssertionError):
                    await until(lambda: driver.is_leader, seconds=0.1)
        yield cluster


@asynccontextmanager
async def client_of(addresses: list[str], **options: Any) -> AsyncIterator[ClientBackend]:
    """Run the backend of a client agent that knows the servers at these addresses."""
    pool = Pool(Hello(DATACENTER, "client"), LOCAL_POOL)
    options.setdefault("hold_timeout_s", LONG_HOLD_S)
    options.setdefault("count", lambda name: None)
    backend = ClientBackend(pool, rng=random.Random(options.pop("seed", 1)), **options)
    backend.set_servers(addresses)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(backend.run())
        await asyncio.sleep(0)  # let it start
        try:
            yield backend
        finally:
            running.cancel()
