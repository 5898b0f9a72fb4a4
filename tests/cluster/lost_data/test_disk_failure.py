"""Disks that fail or hang under a write load, at random moments.

A server whose disk fails ends within five seconds, with the cause in the last lines of its log.
After the disk is repaired, the server starts with all acknowledged writes. If a disk only hangs,
the server gives its leadership away, and still ends at SIGTERM.

`REGISTRY_DISK_SEED` replays the kinds and moments of the failures.
"""

import asyncio
import random
import resource
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

import psutil
import pytest

from registry.client import AgentUnreachable, ApiError
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.loads.kv_load import KvLoad
from support.log_engines.chosen_engine import ClusterOnChosenEngine
from support.runs.campaign import assert_in_time, size
from support.runs.seeds import seed_from

pytestmark = pytest.mark.slow

ROUNDS = size(5, 100)
SEED = seed_from("REGISTRY_DISK_SEED")
WRITERS = 16

#: Time limits in seconds.
ENDED_WITHIN = 5.0
STOPPED_WITHIN = 15.0

#: The default engine on a faulty disk. The file `fault` in the data directory describes the fault:
#: an operation, `fails` or `hangs`, and how many of these operations still succeed.
PLUGIN = """
import time
from pathlib import Path

from registry.errors import StorageError
from registry.hooks import StorageEngine, hookimpl
from registry.storage.rocks import RocksStore


class FaultyStore:
    def __init__(self, directory: Path) -> None:
        self._store = RocksStore.open(directory)
        self._fault = directory.parent / "fault"
        self._done = 0

    def __getattr__(self, name):
        return getattr(self._store, name)

    def get(self, key):
        self._meet("read")
        return self._store.get(key)

    def scan(self, *arguments, **options):
        self._meet("read")
        return self._store.scan(*arguments, **options)

    def write(self, batch):
        self._meet("write")
        self._store.write(batch)

    def sync(self):
        self._meet("sync")
        self._store.sync()

    def _meet(self, operation):
        if not self._fault.exists():
            return
        wanted, what, spared = self._fault.read_text().split()
        if operation != wanted:
            return
        self._done += 1
        if self._done <= int(spared):
            return
        if what == "fails":
            raise StorageError(f"cannot {operation}: Input/output error")
        while self._fault.exists():
            time.sleep(0.01)


@hookimpl
def registry_storage_engines():
    return [StorageEngine(name="faulty", open=FaultyStore)]
"""

Say = Callable[[str], None]


@pytest.fixture
def say(capsys: pytest.CaptureFixture[str]) -> Say:
    """Return a function that prints a line even if the test passes."""

    def say(text: str) -> None:
        with capsys.disabled():
            print(f"\n{text}", flush=True)

    return say


class Servers(NamedTuple):
    """A single server and a cluster of three, all on faulty disks."""

    single: AgentProcess
    cluster: AgentCluster


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    root = tmp_path_factory.mktemp("disks")
    plugins = root / "plugins"
    plugins.mkdir()
    (plugins / "faulty_disk.py").write_text(PLUGIN)
    faulty = ("-storage-engine=faulty", f"-plugin-dir={plugins}")
    single = AgentProcess(root / "single", arguments=("-server", "-bootstrap", *faulty))
    with (
        single,
        ClusterOnChosenEngine(root / "cluster", arguments=faulty) as cluster,
    ):
        yield Servers(single, cluster)


class Faults:
    """Causes and repairs faults on one agent's disk."""

    def __init__(self, agent: AgentProcess) -> None:
        self._agent = agent
        self._path = agent.data_dir / "fault"

    def begin(self, operation: str, what: str, *, spared: int = 0) -> None:
        draft = self._path.with_name("fault.new")
        draft.write_text(f"{operation} {what} {spared}")
        draft.rename(self._path)

    def fill(self) -> None:
        """Limit the size of files to slightly more than that of the agent's log.

        Large values make the store reach this limit immediately.
        """
        process = self._agent.process
        assert process is not None
        limit = self._agent.log_path.stat().st_size + (64 << 10)
        psutil.Process(process.pid).rlimit(psutil.RLIMIT_FSIZE, (limit, resource.RLIM_INFINITY))
        with suppress(AgentUnreachable, ApiError):
            for _ in range(limit // len(LARGE) + 1):
                self._agent.client.put("/v1/kv/large", body=LARGE, timeout=1)

    def end(self) -> None:
        self._path.unlink(missing_ok=True)


FAILURES = ("write", "sync", "read", "full")

LARGE = bytes(400_000)


def fail(agent: AgentProcess, kind: str, rng: random.Random) -> str:
    """Break the disk, and return the text expected in the last lines of the log."""
    if kind == "full":
        Faults(agent).fill()
        return "File too large"
    Faults(agent).begin(kind, "fails", spared=rng.choice((0, 0, 1, 7)))
    return f"cannot {kind}: Input/output error"


def ended(agent: AgentProcess, cause: str) -> float:
    """Wait until the agent has exited with this cause in its log, and return how long it took."""
    assert agent.process is not None
    began = time.monotonic()
    wait_until(
        lambda: not agent.is_running,
        lambda: f"the end of a server whose disk fails ({cause}):\n{agent.log_tail()}",
    )
    took = time.monotonic() - began
    assert_in_time(took, ENDED_WITHIN, "the end of the server")
    last_lines = agent.log_tail().splitlines()[-3:]
    assert agent.process.returncode == 1, agent.log_tail()
    assert any(cause in line for line in last_lines), "\n".join(last_lines)
    return took


@pytest.mark.timeout(90 + 10 * ROUNDS)
async def test_a_server_with_a_failed_disk_exits_and_recovers(servers: Servers, say: Say) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(_fail_the_only_server(servers.single, (ROUNDS + 1) // 2, say))
        group.create_task(_fail_one_of_three(servers.cluster, ROUNDS // 2, say))


async def _fail_the_only_server(single: AgentProcess, rounds: int, say: Say) -> None:
    rng = random.Random(SEED)
    # A write may have to wait for several starts, if each fails right after the election.
    load = KvLoad([single.http_address], writers=WRITERS, prefix="disk/", limit_s=120)
    lived: list[float] = []
    async with load.running():
        for number in range(rounds):
            # Half of the failures occur right after the election, while the new leader is still
            # starting.
            await asyncio.sleep(rng.choice((0, rng.uniform(0.1, 0.8))))  # the random delay itself
            kind = FAILURES[number % len(FAILURES)]
            cause = await asyncio.to_thread(fail, single, kind, rng)
            lived.append(await asyncio.to_thread(ended, single, cause))
            Faults(single).end()
            await asyncio.to_thread(single.start)
        await asyncio.to_thread(wait_until, load_goes_on(load), "writes go on")
    await _tell("the only server", lived, load, say)


async def _fail_one_of_three(cluster: AgentCluster, rounds: int, say: Say) -> None:
    """The other two servers continue."""
    rng = random.Random(SEED + 1)
    load = KvLoad([each.http_address for each in cluster.servers], writers=WRITERS, prefix="disk/")
    lived: list[float] = []
    async with load.running():
        for number in range(rounds):
            await asyncio.sleep(rng.uniform(0.1, 0.8))  # the random delay itself
            server = await asyncio.to_thread(cluster.leader)
            if number % 3 == 1:
                # Break the disk of the next leader, shortly after its election.
                await asyncio.to_thread(server.stop)
                await asyncio.to_thread(server.start, wait=False)
                server = await asyncio.to_thread(cluster.leader)
            elif number % 3 == 2:
                server = rng.choice(await asyncio.to_thread(cluster.followers))
            kind = FAILURES[(number + 1) % len(FAILURES)]
            cause = await asyncio.to_thread(fail, server, kind, rng)
            lived.append(await asyncio.to_thread(ended, server, cause))
            await asyncio.to_thread(wait_until, load_goes_on(load), "the others go on")
            Faults(server).end()
            await asyncio.to_thread(cluster.start)
            load.spread()
    await _tell("one of three", lived, load, say)


async def _tell(whose: str, lived: list[float], load: KvLoad, say: Say) -> None:
    lost = await load.lost()
    say(
        f"disk failure, {whose}: {len(lived)} failures, ended after {max(lived):.2f} s at most, "
        f"{load.total} writes acknowledged, {len(lost)} lost; seed {SEED}"
    )
    assert not lost, f"acknowledged and lost: {lost}, seed {SEED}"


async def test_a_server_with_a_hanging_disk_can_be_stopped(servers: Servers, say: Say) -> None:
    """The servers do not exit by themselves, because the disk may recover. A leader steps down."""
    single, cluster = servers
    load = KvLoad([each.http_address for each in cluster.servers], writers=WRITERS, prefix="hang/")
    async with load.running():
        leader = await asyncio.to_thread(cluster.leader)
        Faults(leader).begin("sync", "hangs")
        # Writes to the store run on the event loop, so a hanging write blocks everything else.
        Faults(single).begin("write", "hangs")
        await asyncio.to_thread(
            wait_until, lambda: cluster.leader_now() not in (None, leader), "another leader"
        )
        await asyncio.to_thread(wait_until, load_goes_on(load), "writes go on")
        await asyncio.to_thread(wait_until, lambda: not writes(single), "a loop that hangs")
        assert leader.is_running
        assert single.is_running
        took = await asyncio.gather(
            asyncio.to_thread(stopped, leader), asyncio.to_thread(stopped, single)
        )
    say(
        f"hanging disk: a server ended {took[0]:.2f} s after SIGTERM, one whose event loop "
        f"hangs as well {took[1]:.2f} s after it"
    )
    assert not await load.lost()


def writes(agent: AgentProcess) -> bool:
    """Return whether the agent accepts a write."""
    with suppress(Exception):
        agent.client.request("PUT", "/v1/kv/probe", body=b"", timeout=0.5)
        return True
    return False


def stopped(agent: AgentProcess) -> float:
    """Stop the agent with SIGTERM and return how long it took."""
    assert agent.process is not None
    began = time.monotonic()
    agent.process.send_signal(signal.SIGTERM)
    agent.process.wait(STOPPED_WITHIN)
    assert "is stuck, perhaps" in agent.log_tail().splitlines()[-1]
    return time.monotonic() - began


def load_goes_on(load: KvLoad) -> Callable[[], bool]:
    """Return a function that tests whether every writer has had a newer write acknowledged."""
    moment = time.monotonic()
    return lambda: None not in load.first_after(moment)
