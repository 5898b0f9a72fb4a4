"""A server that is killed during a restore has either the complete old state or the complete new
one.
"""

import asyncio
import random
import threading
import time
from contextlib import suppress
from pathlib import Path

import pytest

from registry.agent.snapshot_file import write_archive
from registry.client import AgentUnreachable
from registry.runtime.background import in_background
from registry.state.backup.dump import StateDump, write_dump
from registry.state.kv import KvSet
from registry.testing.process import AgentProcess
from support.agents.state import Replica
from support.runs.campaign import size
from support.runs.seeds import seed_from

pytestmark = pytest.mark.slow

KILLS = size(4, 50)
KEYS = 20_000


def backup(path: Path, value: bytes) -> Path:
    """Write a snapshot file in which every key has this value."""
    replica = Replica()
    replica.apply_all([KvSet(key=b"all/%05d" % at, value=value) for at in range(KEYS)])
    dump = StateDump(KEYS, 1, write_dump(replica.machine.reader), lambda: None)
    with asyncio.run(in_background(lambda throttle: write_archive(dump, [], throttle))) as file:
        path.write_bytes(file.read())
    return path


def restore(agent: AgentProcess, file: Path) -> None:
    with file.open("rb") as content, suppress(AgentUnreachable):
        agent.client.put("/v1/snapshot", body=content)


def values(agent: AgentProcess) -> list[str]:
    entries = agent.client.kv_list("all/")
    assert len(entries) == KEYS
    return sorted({entry["Value"] for entry in entries})


def test_a_restore_is_atomic_if_the_server_is_killed(tmp_path: Path) -> None:
    seed = seed_from("REGISTRY_RESTORE_SEED")
    print(f"REGISTRY_RESTORE_SEED={seed}")
    rng = random.Random(seed)
    files = [backup(tmp_path / name, name.encode()) for name in ("one", "two")]
    with AgentProcess(tmp_path / "agent") as agent:
        began = time.monotonic()
        restore(agent, files[0])
        takes_s = time.monotonic() - began
        seen = []
        for number in range(1, KILLS + 1):
            restoring = threading.Thread(target=restore, args=(agent, files[number % 2]))
            restoring.start()
            restoring.join(rng.uniform(0, takes_s))
            agent.kill()
            restoring.join()
            agent.start()
            (value,) = values(agent)
            seen.append(value)
            assert agent.client.kv_put("all/00000", b"written") is True
            restore(agent, files[number % 2])
        print(f"restores: {takes_s:.1f} s each, values after the kills: {seen}")
