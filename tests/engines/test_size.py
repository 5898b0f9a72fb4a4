"""An engine's size stays bounded under 30 minutes of writes: in all, more than etcd's quota.

At the full scale, the engine and the servers have their default settings. A smaller scale shrinks
the time, the data, the quota and the intervals of cleaning alike.
"""

import asyncio
import random
import time
from contextlib import closing
from pathlib import Path

import pytest

from registry.testing.agent_cluster import AgentCluster
from support.loads.kv_load import RetryingClient
from support.log_engines.chosen_engine import skip_without
from support.log_engines.engines import RunningEngine, running_engine
from support.runs.campaign import size

SECONDS = size(30, 1800)
SHARE = min(1.0, SECONDS / 1800)
QUOTA_BYTES = round(SHARE * (2 << 30))

#: 1.25 MiB a second. The servers and the engine share one disk, and write over 20 times as much.
WRITERS, WRITES_PER_S, VALUE_BYTES = 8, 40, 32 << 10
KEYS = round(SHARE * 1000)
SAMPLES = 60

#: A size that grows steadily doubles in the second half.
GROWTH_MAX = 1.5

#: By default, a snapshot is due after 64 MiB of entries.
_ENTRIES = round(SHARE * (64 << 20) / VALUE_BYTES)
SMALLER = {
    "raft_snapshot_threshold": _ENTRIES,
    "raft_trailing_logs": _ENTRIES,
    "raft_snapshot_interval": f"{round(SHARE * 30_000)}ms",
}

pytestmark = [pytest.mark.campaign, pytest.mark.timeout(300 + 4 * SECONDS)]


def size_bytes(engine: RunningEngine) -> int:
    if engine.name == "etcd":
        return int(engine.server.size_bytes())
    return int(engine.server.sql("SELECT pg_database_size(current_database())"))


async def write_and_measure(cluster: AgentCluster, engine: RunningEngine) -> list[int]:
    """Return the size after each part of the writes. A slow machine takes longer for them."""
    addresses = [each.http_address for each in cluster.servers]
    began_s = time.monotonic()
    rng = random.Random(1)
    sizes = []

    async def write(writer: int, numbers: range) -> None:
        with closing(RetryingClient(addresses, home=writer)) as client:
            for number in numbers[writer::WRITERS]:
                await asyncio.sleep(began_s + number / WRITES_PER_S - time.monotonic())
                path = f"/v1/kv/{number % KEYS}"
                value = rng.randbytes(VALUE_BYTES)
                assert (await client.request("PUT", path, value)).response.status == 200

    count = SECONDS * WRITES_PER_S // SAMPLES
    for first in range(0, count * SAMPLES, count):
        await asyncio.gather(*(write(n, range(first, first + count)) for n in range(WRITERS)))
        sizes.append(await asyncio.to_thread(size_bytes, engine))
    return sizes


@pytest.mark.parametrize("name", ["postgres", "etcd"])
async def test_the_size_stays_bounded(name: str, tmp_path: Path) -> None:
    skip_without(name)
    is_smaller = SHARE < 1
    quota = {"arguments": [f"--quota-backend-bytes={QUOTA_BYTES}"]}
    with running_engine(name, **(quota if is_smaller and name == "etcd" else {})) as engine:
        if is_smaller and name == "postgres":
            engine.server.sql(f"ALTER SYSTEM SET autovacuum_naptime = {round(SHARE * 60)}")
            engine.server.sql("SELECT pg_reload_conf()")
        config = SMALLER if is_smaller else {}
        arguments = engine.founding_arguments
        with AgentCluster(tmp_path, config=config, server_arguments=arguments) as cluster:
            began_s = time.monotonic()
            sizes = await write_and_measure(cluster, engine)
    print(
        f"\n{name}: {SECONDS * WRITES_PER_S * VALUE_BYTES >> 20} MiB written in "
        f"{time.monotonic() - began_s:.0f} s; the limit is {QUOTA_BYTES >> 20} MiB; sizes in MiB:",
        *(each >> 20 for each in sizes),
    )
    assert max(sizes) < QUOTA_BYTES
    assert max(sizes) < GROWTH_MAX * max(sizes[: SAMPLES // 2])
