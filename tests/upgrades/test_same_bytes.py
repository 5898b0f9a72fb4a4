"""The real last release and this version reach the same bytes with the same log.

This notices what no shape shows: an `apply` that decides differently, or fills a new field, without
asking for the level of the state.
"""

from __future__ import annotations

import os
import random
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest
from registry.state.retired.reports import FormerReport

from registry.state.acl.rechecked import Rechecked
from registry.state.base import Command
from registry.state.level import RaiseLevel, needed_level
from registry.state.machine import encode_command
from support.agents.state import START_MS
from support.inputs.random_commands import NODES, SERVICE_IDS, SERVICES, RandomCommands
from support.runs.seeds import seed_from
from support.upgrades.versions import RELEASED_LEVEL, Version, present_version, released_version

pytestmark = pytest.mark.slow

SEED = seed_from("REGISTRY_UPGRADE_SEED")
LOGS, ENTRIES = 8, 650

#: Applies the logs on its standard input, and writes the changes of each entry.
APPLY = """
import sys, msgspec
from registry.builtins import register_state
from registry.raft.messages import Entry, EntryKind
from registry.state.backup.dump import STATE, STATE_STOP
from registry.state.machine import StateMachine
from registry.storage.memory import MemoryStore

register_state()
changes = []
for log in msgspec.msgpack.decode(sys.stdin.buffer.read()):
    machine, before = StateMachine(MemoryStore(), report=lambda failure: None), set()
    for index, data in enumerate(log, 1):
        machine.apply([Entry(index, 1, EntryKind.COMMAND, data)])
        after = set(machine.reader.scan(STATE, STATE_STOP))
        changes.append([sorted(before - after), sorted(after - before)])
        before = after
sys.stdout.buffer.write(msgspec.msgpack.encode(changes))
"""


def random_reports(rng: random.Random) -> list[Command]:
    """What only a leader of 1.0 proposes. An instance may report about 16 applications."""
    node, (first, *others) = rng.choice(NODES), rng.sample(SERVICE_IDS, rng.choice([1, 1, 2]))
    report = FormerReport(app="", node=node, service_id=first, others=tuple(others))
    report = msgspec.structs.replace(report, error=rng.choice(["", "no"]), now_ms=rng.randrange(9))
    reports = [msgspec.structs.replace(report, app=str(it)) for it in range(rng.choice([1, 1, 17]))]
    writes = {f"service:{name}" for name in rng.sample(SERVICES, 2)}
    return [rng.choice([each, each, Rechecked.around(each, writes)]) for each in reports]


def random_log(rng: random.Random) -> list[bytes]:
    """Commands that a leader would propose beside a server of the release."""
    source = RandomCommands(rng, START_MS)
    commands = [RaiseLevel(to=rng.choice([1, RELEASED_LEVEL])).stamped(START_MS)]
    while len(commands) < ENTRIES:
        command = source.draw(len(commands) + 1)
        if needed_level(command).level <= RELEASED_LEVEL:
            commands.append(command)
        if rng.random() < 0.1:
            commands += random_reports(rng)
    return list(map(encode_command, commands))


def changes_in(version: Version, logs: list[list[bytes]]) -> list[object]:
    done = subprocess.run(
        [sys.executable, "-c", APPLY],
        input=msgspec.msgpack.encode(logs),
        capture_output=True,
        check=False,
        cwd=version.site,
        env=os.environ | {"PYTHONPATH": str(version.site)},
    )
    assert done.returncode == 0, done.stderr.decode()
    assert f"sources: {(version.site / 'registry').resolve()}\n" in done.stderr.decode()
    return msgspec.msgpack.decode(done.stdout, type=list[object])


def test_each_entry_changes_the_same_rows(tmp_path: Path) -> None:
    rng = random.Random(SEED)
    logs = [random_log(rng) for _ in range(LOGS)]
    old = changes_in(released_version(tmp_path / "old"), logs)
    new = changes_in(present_version(tmp_path / "new"), logs)
    entries = [data for log in logs for data in log]
    for data, theirs, ours in zip(entries, old, new, strict=True):
        assert ours == theirs, f"seed {SEED}: {msgspec.msgpack.decode(data)}"
