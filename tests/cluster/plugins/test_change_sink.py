"""A change sink receives every change in order, across a change of leader and restarts.

Three servers have a plugin that records its changes in a file. During 10,000 writes a leader is
killed, and afterwards each server is restarted, one after the other.
"""

import asyncio
import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import wait_until
from support.loads.kv_load import RetryingClient
from support.log_engines.chosen_engine import ClusterOnChosenEngine

pytestmark = pytest.mark.slow

WRITES = 10_000
WRITERS = 32

PLUGIN = '''
"""Records every change and its time, one per line."""

import json
import os
import time

from registry.hooks import ChangeSink, hookimpl

PATH = os.environ["RECORDER_PATH"]


async def deliver(context, changes):
    now = time.monotonic()
    with open(f"{PATH}.{os.getpid()}", "a") as file:
        for change in changes:
            value = change.value["Value"].decode() if change.value else None
            note = [now, change.index, change.sequence, change.kind, change.key, value]
            file.write(json.dumps(note) + "\\n")


@hookimpl
def registry_change_sinks():
    kinds = frozenset({"kv"})
    return [ChangeSink(name="recorder", deliver=deliver, kinds=kinds, batch_max=200)]
'''

#: Monotonic time of the delivery, index, sequence, kind, key, value.
Note = tuple[float, int, int, str, str, str | None]


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[AgentCluster]:
    plugins = tmp_path / "plugins"
    plugins.mkdir()
    (plugins / "recorder.py").write_text(PLUGIN)
    monkeypatch.setenv("RECORDER_PATH", str(tmp_path / "notes"))
    arguments = [f"-plugin-dir={plugins}"]
    with ClusterOnChosenEngine(tmp_path / "cluster", arguments=arguments) as cluster:
        yield cluster


def delivered(tmp_path: Path) -> list[Note]:
    """Return all changes that any server delivered, ordered by time."""
    lines = [
        line
        for path in tmp_path.glob("notes.*")
        for line in path.read_text().splitlines(keepends=True)
        if line.endswith("\n")
    ]
    notes: list[Note] = [tuple(json.loads(line)) for line in lines]
    # The changes of one call have the same time, and are already in order.
    return sorted(notes, key=lambda note: note[0])


def processes(tmp_path: Path) -> int:
    """Return how many server processes delivered changes; each restart counts as one."""
    return len(list(tmp_path.glob("notes.*")))


async def write_all(cluster: AgentCluster, half_way: Callable[[], None]) -> None:
    """Write N to every key `sink/N`, and call `half_way` in a thread meanwhile."""
    addresses = [server.http_address for server in cluster.servers]
    numbers = iter(range(WRITES))
    begun = asyncio.Event()

    async def write(home: int) -> None:
        client = RetryingClient(addresses, home=home, limit_s=40)
        for number in numbers:
            await client.request("PUT", f"/v1/kv/sink/{number:05}", b"%d" % number)
            if number >= WRITES // 3:
                begun.set()
        client.close()

    async with asyncio.TaskGroup() as group:
        for home in range(WRITERS):
            group.create_task(write(home))
        await begun.wait()
        await asyncio.to_thread(half_way)


@pytest.mark.essential
@pytest.mark.timeout(200)
async def test_every_change_is_delivered_in_order(
    cluster: AgentCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def change_leader() -> None:
        leader = cluster.leader()
        leader.kill()
        leader.start(wait=False)

    await write_all(cluster, change_leader)
    wait_until(cluster.is_whole, "a whole cluster")
    for server in cluster.servers:
        server.stop()
        server.start()
        wait_until(cluster.is_whole, "a whole cluster after a restart")
    assert cluster.leader().client.kv_put("sink/last", b"last")

    def is_complete() -> bool:
        return any(key == "sink/last" for *_, key, _ in delivered(tmp_path))

    wait_until(is_complete, "the delivery of the last write")
    notes = delivered(tmp_path)
    changes = [note for note in notes if note[3] == "kv"]
    first_deliveries: dict[tuple[int, int], Note] = {}
    for note in changes:
        first_deliveries.setdefault((note[1], note[2]), note)
    places = list(first_deliveries)
    with capsys.disabled():
        print(
            f"\nchange sink: {WRITES} writes, {len(places)} changes delivered, "
            f"{len(changes) - len(places)} of them again, by "
            f"{processes(tmp_path)} processes"
        )
    assert places == sorted(places), "delivered out of order"
    values = {key: value for *_, key, value in first_deliveries.values()}
    missing = [n for n in range(WRITES) if values.get(f"sink/{n:05}") != str(n)]
    assert not missing, f"never delivered: {missing[:10]} and {len(missing) - 10} more"
    # The whole state was sent once at the beginning. Another reset would mean a lost position.
    assert sum(note[3] == "reset" for note in notes) == 1
