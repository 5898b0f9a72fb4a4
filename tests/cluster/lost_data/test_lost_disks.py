"""Servers of a running cluster lose their disk or get an older copy of it.

Three servers are under a load of writes and watches. Each round does one of these things to a
server:

    wipe         empty its data directory, or delete only the store, or all except the file node-id
    put-back     replace its data directory by an older copy
    clone        start a copy of its data directory beside it, at another address
    wipe-behind  wipe it while the only other server with the latest writes is down

In some rounds the leader is killed shortly after. Afterwards no acknowledged write may be missing,
all three servers must vote again, and every watch must see a new change.
`REGISTRY_LOST_DISK_SEED` replays the random choices.
"""

import asyncio
import random
import shutil
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from registry.client import AgentUnreachable, ApiError
from registry.testing.agent_cluster import AgentCluster, loopback_address, rpc_address
from registry.testing.process import AgentProcess, wait_until
from support.loads.kv_load import KvLoad, RetryingClient
from support.log_engines.chosen_engine import ClusterOnChosenEngine
from support.runs.campaign import size
from support.runs.seeds import seed_from
from support.timing.waiting import until

ROUNDS = size(1, 50)
SEED = seed_from("REGISTRY_LOST_DISK_SEED")
WRITERS = 8
WATCHES = 6

#: Time limits in seconds. Autopilot promotes a returning server; it runs every two seconds.
WHOLE_WITHIN = 30.0
WOKEN_WITHIN = 10.0

QUICK = {
    "gossip_lan": {
        "gossip_interval": "100ms",
        "probe_interval": "200ms",
        "probe_timeout": "100ms",
        "suspicion_mult": 2,
    },
    "autopilot": {"server_stabilization_time": "100ms"},
}


def fix_one_id(cluster: AgentCluster) -> None:
    """One server keeps its id after a wipe, so the cluster must first remove the old one."""
    cluster.servers[-1].write_config("20-own.json", {"node_id": str(uuid.uuid4())})


pytestmark = [
    pytest.mark.slow,
    pytest.mark.cluster(kind=ClusterOnChosenEngine, config=QUICK, before_start=fix_one_id),
]


class Watch:
    """A client that watches one key, on any server that answers."""

    def __init__(self, number: int, addresses: list[str]) -> None:
        self.key = f"watched/{number}"
        self.seen = b""
        self._client = RetryingClient(addresses, home=number, limit_s=60)

    async def run(self) -> None:
        """Watch until cancelled."""
        index = "0"
        try:
            while True:
                path = f"/v1/kv/{self.key}?raw&wait=30s&index={index}"
                answer = (await self._client.request("GET", path)).response
                self.seen = answer.body if answer.status == 200 else b""
                index = answer.header("X-Consul-Index") or "0"
        finally:
            self._client.close()


class Trouble:
    """The operations on one server's disk, while `load` and the watches continue."""

    def __init__(self, cluster: AgentCluster, load: KvLoad, rng: random.Random) -> None:
        self.cluster = cluster
        self.load = load
        self.rng = rng

    async def wipe(self) -> None:
        victim = await self._kill_one()
        left = self.rng.choice(((), ("node-id",), ("node-id", "raft", "serf")))
        for path in victim.data_dir.iterdir():
            if path.name not in left:
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        await self._restart(victim)

    async def put_back(self) -> None:
        """The copy lacks writes that the server acknowledges after it was made."""
        victim = await self._kill_one()
        copy = victim.root / "copy"
        await asyncio.to_thread(shutil.copytree, victim.data_dir, copy)
        victim.start(wait=False)
        await self._wait_for_writes()
        await asyncio.to_thread(wait_until, victim.is_ready, "it is back")
        await self._wait_for_writes()
        victim.kill()
        shutil.rmtree(victim.data_dir)
        copy.rename(victim.data_dir)
        await self._restart(victim)

    async def clone(self) -> None:
        """The copy must exit, and the original must continue."""
        original = await self._kill_one()
        copy = AgentProcess(
            original.root / "clone",
            name=original.name,
            address=loopback_address(),
            arguments=("-server", "-bootstrap-expect=3"),
        )
        copy.write_config("10-cluster.json", (original.config_dir / "10-cluster.json").read_text())
        await asyncio.to_thread(shutil.copytree, original.data_dir, copy.data_dir)
        original.start(wait=False)
        await asyncio.to_thread(wait_until, original.is_ready, "the original is back")
        copy.start(wait=False)
        try:
            assert copy.process is not None
            status = await asyncio.to_thread(copy.process.wait, 20)
            log = copy.log_tail()
            assert status == 1, log
            assert f"at {rpc_address(original)}" in log.splitlines()[-1], log
        finally:
            copy.kill()
        shutil.rmtree(copy.root)

    async def wipe_behind(self) -> None:
        """The last writes are on a and c.

        If b and a blank c restart first, they must not continue alone.
        """
        a = await asyncio.to_thread(self.cluster.leader)
        b, c = self.rng.sample(self.cluster.followers(), 2)
        b.kill()
        await self._wait_for_writes()
        a.kill()
        c.kill()
        shutil.rmtree(c.data_dir / "store")
        b.start(wait=False)
        c.start(wait=False)
        await asyncio.sleep(self.rng.uniform(0, 4))  # the random delay itself
        a.start(wait=False)

    async def _kill_one(self) -> AgentProcess:
        """Kill a random server at a random moment and return it."""
        await asyncio.sleep(self.rng.uniform(0.1, 0.5))  # the random delay itself
        await asyncio.to_thread(self.cluster.leader)
        victim = self.rng.choice(self.cluster.servers)
        victim.kill()
        await self._wait_for_writes()
        return victim

    async def _restart(self, victim: AgentProcess) -> None:
        """Restart the server. In half of the cases, kill the leader soon after and restart it."""
        victim.start(wait=False)
        if self.rng.random() < 0.5:
            await asyncio.sleep(self.rng.uniform(0.3, 2))  # the random delay itself
            leader = self.cluster.leader_now()
            if leader is not None and leader is not victim:
                leader.kill()
                await asyncio.sleep(self.rng.uniform(0, 2))
                leader.start(wait=False)

    async def _wait_for_writes(self) -> None:
        """Wait until every writer has had a write acknowledged that it began after this call."""
        began = asyncio.get_running_loop().time()
        await until(lambda: None not in self.load.first_after(began), "writes go on")


TROUBLES: dict[str, Callable[[Trouble], Awaitable[None]]] = {
    "wipe": Trouble.wipe,
    "put-back": Trouble.put_back,
    "clone": Trouble.clone,
    "wipe-behind": Trouble.wipe_behind,
}


@pytest.mark.timeout(60 + 60 * ROUNDS)
@pytest.mark.parametrize("trouble", TROUBLES)
async def test_no_acknowledged_write_is_lost(
    cluster: AgentCluster, trouble: str, capsys: pytest.CaptureFixture[str]
) -> None:
    rng = random.Random(f"{SEED} {trouble}")
    addresses = [server.http_address for server in cluster.servers]
    load = KvLoad(addresses, writers=WRITERS, prefix=f"{trouble}/", limit_s=60)
    watches = [Watch(number, addresses) for number in range(WATCHES)]
    writer = RetryingClient(addresses)
    took = []
    async with load.running(), _running(watches):
        for number in range(ROUNDS):
            began = time.monotonic()
            await TROUBLES[trouble](Trouble(cluster, load, rng))
            await asyncio.to_thread(
                wait_until,
                lambda: _voters(cluster) == {server.name for server in cluster.servers},
                lambda: f"three voters, not {_voters(cluster)}, seed {SEED}:\n{_logs(cluster)}",
                seconds=WHOLE_WITHIN,
            )
            took.append(time.monotonic() - began)
            await _all_woken(watches, writer, f"{trouble} {number}".encode())
            load.spread()
    writer.close()
    lost = await load.lost()
    with capsys.disabled():
        print(
            f"\n{trouble}: {ROUNDS} rounds, {load.total} writes acknowledged, {len(lost)} keys "
            f"lost; three voters again after {max(took):.1f} s at most; seed {SEED}",
            flush=True,
        )
    assert not lost, f"acknowledged and lost: {lost}, seed {SEED}"


@asynccontextmanager
async def _running(watches: list[Watch]) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(watch.run()) for watch in watches]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()


async def _all_woken(watches: list[Watch], writer: RetryingClient, value: bytes) -> None:
    for watch in watches:
        await writer.request("PUT", f"/v1/kv/{watch.key}", value)
    await until(
        lambda: all(watch.seen == value for watch in watches),
        f"all watches see {value!r}",
        seconds=WOKEN_WITHIN,
    )


def _voters(cluster: AgentCluster) -> set[str]:
    """Return the names of the voters, if all running servers agree on them; otherwise empty."""
    shown = set()
    for server in cluster.servers:
        try:
            answer = server.client.get("/v1/operator/raft/configuration", timeout=5).json()
        except AgentUnreachable, ApiError:
            return set()
        shown.add(frozenset(each["Node"] for each in answer["Servers"] if each["Voter"]))
        if len(answer["Servers"]) != len(cluster.servers):
            return set()
    return set(shown.pop()) if len(shown) == 1 else set()


def _logs(cluster: AgentCluster) -> str:
    return "\n".join(f"--- {server.name}\n{server.log_tail(2500)}" for server in cluster.servers)
