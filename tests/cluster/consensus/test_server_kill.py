"""Kill leaders under write load: acknowledged writes are kept, and clients continue.

The servers have only consensus, state and RPC on RocksDB, and get requests as from client agents.
`REGISTRY_KILL_SEED` replays the delays.
"""

import asyncio
import random
import signal
import statistics
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

import support
from registry.agent.client_backend import ClientBackend
from registry.agent.telemetry.metrics import Metrics
from registry.calls.cluster import FactsCall
from registry.errors import NoLeader, OutcomeUnknown, RegistryError
from registry.rpc.pool import Pool
from registry.rpc.stream import Hello
from registry.state.base import ReadOptions
from registry.state.key_listings import KvList
from registry.state.kv import KvGet, KvSet
from registry.storage.rocks import RocksStore
from registry.testing.ports import free_ports
from support.invariants import assert_state
from support.runs.campaign import assert_in_time, size
from support.runs.seeds import seed_from
from support.timing.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.essential]

ROUNDS = size(2, 20)
SEED = seed_from("REGISTRY_KILL_SEED")
WRITERS = 32


class ServerProcess:
    def __init__(self, root: Path, server_id: str, peers: dict[str, str]) -> None:
        self.id = server_id
        self.address = peers[server_id]
        self._root = root / server_id
        self._peers = [f"--peer={each}={address}" for each, address in peers.items()]
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        self._root.mkdir(exist_ok=True)
        with (self._root / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [
                    sys.executable,
                    "-m",
                    "support.agents.server_process",
                    f"--id={self.id}",
                    f"--data={self._root}",
                    *self._peers,
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd=support.DIRECTORY,
            )

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def freeze(self) -> None:
        """Pause the process with SIGSTOP, like a machine that swaps or is suspended."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        self._process.send_signal(number)

    def open_store(self) -> RocksStore:
        return RocksStore.open(self._root / "store")

    def log(self) -> str:
        return (self._root / "log").read_text(errors="replace")[-3000:]


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[list[ServerProcess]]:
    peers = {
        f"{number}0000000-1111-2222-3333-444444444444": f"127.0.0.1:{port}"
        for number, port in enumerate(free_ports(3), 1)
    }
    servers = [ServerProcess(tmp_path, each, peers) for each in peers]
    for server in servers:
        server.start()
    yield servers
    for server in servers:
        server.kill()


class Writer:
    """Writes increasing numbers to its key.

    A read must never return less than the acknowledged one.
    """

    def __init__(self, client: ClientBackend, number: int) -> None:
        self.key = b"w/%d" % number
        self.acknowledged = -1
        self.times: list[float] = []
        self._client = client

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        number = 0
        while True:
            number += 1
            with suppress(OutcomeUnknown, NoLeader):
                await self._client.write(KvSet(key=self.key, value=b"%d" % number))
                self.acknowledged = number
                self.times.append(loop.time())
            if number % 5 == 0:
                with suppress(NoLeader):
                    result = await self._client.read(KvGet(key=self.key), ReadOptions())
                    assert int(result.value.value) >= self.acknowledged, "a stale default read"


async def leader_of(client: ClientBackend, servers: list[ServerProcess]) -> ServerProcess:
    async with asyncio.timeout(30):
        while True:
            with suppress(RegistryError):
                address = (await client.ask(FactsCall())).leader_address
                found = [server for server in servers if server.address == address]
                if found:
                    return found[0]
            await asyncio.sleep(0.02)


@pytest.mark.timeout(60 + 15 * ROUNDS)
async def test_acknowledged_writes_survive_killed_leaders(
    servers: list[ServerProcess], capsys: pytest.CaptureFixture[str]
) -> None:
    rng = random.Random(SEED)
    client = ClientBackend(Pool(Hello("dc1", "test")), count=Metrics().count)
    client.set_servers([server.address for server in servers])
    writers = [Writer(client, number) for number in range(WRITERS)]
    loop = asyncio.get_running_loop()
    gaps: list[float] = []
    async with asyncio.TaskGroup() as group:
        running = group.create_task(client.run())
        await asyncio.sleep(0)
        await leader_of(client, servers)
        writing = [group.create_task(writer.run()) for writer in writers]
        for _ in range(ROUNDS):
            await asyncio.sleep(rng.uniform(0.3, 1.0))  # the random delay itself
            leader = await leader_of(client, servers)
            leader.kill()
            killed_at = loop.time()
            async with asyncio.timeout(20):
                while not (times := _after(writers, killed_at + 0.1)):  # noqa: ASYNC110 - no event
                    await asyncio.sleep(0.01)
            gaps.append(min(times) - killed_at)
            leader.start()
            await _rejoined(client, leader)
        for task in writing:
            task.cancel()
        await asyncio.wait(writing)
        found = {
            key: int(entry.value)
            for key, entry in (await client.read(KvList(prefix=b"w/"), ReadOptions())).value
        }
        running.cancel()
    lost = [each.key for each in writers if found.get(each.key, -1) < each.acknowledged]
    total = sum(len(writer.times) for writer in writers)
    with capsys.disabled():
        print(
            f"\nserver kill: {ROUNDS} kills, {total} writes acknowledged, next write after "
            f"{statistics.median(gaps):.2f} s (median), {max(gaps):.2f} s (most), seed {SEED}"
        )
    assert not lost, f"acknowledged and lost: {lost}, seed {SEED}"
    assert total > ROUNDS * WRITERS
    for server in servers:
        server.kill()
        with closing(server.open_store()) as store:
            assert_state(store)
    # With an election timeout of 1 s, a follower starts its campaign after up to 2 s. Clients must
    # not wait much longer than that.
    assert_in_time(max(gaps), 5, "the next write")


async def test_a_paused_leader_is_replaced_and_returns_no_stale_reads(
    servers: list[ServerProcess],
) -> None:
    """The leader answers no requests but keeps its connections.

    After it resumes, it still believes that it is the leader for a moment.
    """
    client = ClientBackend(Pool(Hello("dc1", "test")), count=Metrics().count)
    client.set_servers([server.address for server in servers])
    writers = [Writer(client, number) for number in range(8)]
    loop = asyncio.get_running_loop()
    async with asyncio.TaskGroup() as group:
        running = group.create_task(client.run())
        await asyncio.sleep(0)
        await leader_of(client, servers)
        writing = [group.create_task(writer.run()) for writer in writers]
        await until(lambda: all(writer.acknowledged > 0 for writer in writers))
        leader = await leader_of(client, servers)
        old = ClientBackend(Pool(Hello("dc1", "old")), count=Metrics().count)
        old.set_servers([leader.address])
        running_old = group.create_task(old.run())
        await asyncio.sleep(0)
        assert (await old.ask(FactsCall())).leader_address == leader.address
        leader.freeze()
        frozen_at = loop.time()
        await until(
            lambda: all(each.times[-1] > frozen_at + 0.5 for each in writers),
            "every writer continues with the other servers",
        )
        assert_in_time(loop.time() - frozen_at, 12, "the next writes")
        acknowledged = {writer.key: writer.acknowledged for writer in writers}
        # Requests sent while it is paused are the first thing that it handles afterwards.
        asking = [group.create_task(_read(old, writer.key)) for writer in writers for _ in range(3)]
        await asyncio.sleep(0.05)
        leader.thaw()
        for answer in asking:
            key, value = await answer
            assert value is None or value >= acknowledged[key], "a stale default read"
        for task in [*writing, running, running_old]:
            task.cancel()


async def _read(client: ClientBackend, key: bytes) -> tuple[bytes, int | None]:
    """Return the value from a default read, or None if the server did not answer."""
    try:
        result = await client.read(KvGet(key=key), ReadOptions())
    except NoLeader:
        return key, None
    return key, int(result.value.value)


def _after(writers: list[Writer], moment: float) -> list[float]:
    return [writer.times[-1] for writer in writers if writer.times and writer.times[-1] > moment]


async def _rejoined(client: ClientBackend, server: ServerProcess) -> None:
    """Wait until the restarted server works again, so that the next kill leaves a quorum."""
    other = ClientBackend(Pool(Hello("dc1", "probe")), count=Metrics().count, hold_timeout_s=20)
    other.set_servers([server.address])
    async with asyncio.TaskGroup() as group:
        running = group.create_task(other.run())
        await asyncio.sleep(0)
        async with asyncio.timeout(30):
            while True:
                with suppress(RegistryError):
                    answer = await other.read(KvGet(key=b"w/0"), ReadOptions(mode="stale"))
                    if answer.known_leader and answer.mode == "stale":
                        break
                await asyncio.sleep(0.05)
        running.cancel()
