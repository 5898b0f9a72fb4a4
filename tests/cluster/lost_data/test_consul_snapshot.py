"""A real server restores a large snapshot of Consul, with memory that does not grow with it."""

import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess
from support.from_consul.consul_archives import Record, key, node, write_records
from support.runs.campaign import size

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
    pytest.mark.fresh_interpreter,
]

KEYS = size(10_000, 1_000_000)
NODES = size(100, 20_000)
SERVICES_PER_NODE = 5

#: The caches and write buffers of the stores. The full snapshot has 400 MB.
GROWTH_BYTES_MAX = 256 << 20


def value(number: int) -> bytes:
    return b"%010d" % number * 25


def records() -> Iterator[Record]:
    for name in map("node-{}".format, range(NODES)):
        yield node(name)
        for service in map("service-{}".format, range(SERVICES_PER_NODE)):
            yield node(name, Service={"ID": service, "Service": service, "Port": 80})
            yield node(name, Check={"CheckID": service, "ServiceID": service, "Status": "passing"})
    for number in range(KEYS):
        yield key(f"all/{number:07}", value(number))


def peak_bytes(agent: AgentProcess) -> int:
    assert agent.process is not None
    status = Path(f"/proc/{agent.process.pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) << 10


def test_a_large_snapshot_is_restored_in_bounded_memory(tmp_path: Path) -> None:
    path = write_records(tmp_path / "large.snap", records())
    with AgentProcess(tmp_path / "agent") as agent, path.open("rb") as file:
        before = peak_bytes(agent)
        began = time.monotonic()
        agent.client.put("/v1/snapshot", body=file, timeout=3000)
        took_s = time.monotonic() - began
        growth = peak_bytes(agent) - before
        print(f"{KEYS} keys, {NODES} nodes: {took_s:.1f} s, {before >> 20} + {growth >> 20} MiB")
        assert growth < GROWTH_BYTES_MAX
        for number in range(KEYS - 1, -1, -KEYS // 100):
            assert agent.client.kv_get(f"all/{number:07}") == value(number)
        assert len(agent.client.get("/v1/kv/all/", {"keys": True}).json()) == KEYS
        healthy = agent.client.get("/v1/health/service/service-0", {"passing": True}).json()
        assert len(healthy) == NODES
