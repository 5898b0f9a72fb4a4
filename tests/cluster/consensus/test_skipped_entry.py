"""A log entry that stops its server: following the advice in the log restores the service."""

import json
from pathlib import Path

import pytest

from registry.raft.messages import Entry, EntryKind
from registry.raft.shell.disk import DiskLog
from registry.storage.rocks import RocksStore
from registry.testing.process import AgentProcess, wait_until

pytestmark = pytest.mark.slow

#: A command of an unknown later version.
UNKNOWN = b"\x81\xa4type\xa7kv-sing"


@pytest.mark.essential
def test_an_unknown_entry_is_skipped_as_the_log_advises(tmp_path: Path) -> None:
    agent = AgentProcess(tmp_path)
    with agent:
        agent.client.kv_put("kept", b"here")
    store = RocksStore.open(agent.data_dir / "store")
    log = DiskLog(store)
    index = log.last_index() + 1
    term = log.hard_state.term
    log.save(None, [Entry(index, term, EntryKind.COMMAND, UNKNOWN)])
    store.sync()
    store.close()

    agent.start(wait=False)
    try:
        wait_until(lambda: not agent.is_running, "the end of the server", seconds=20)
        advice = f'[{{"index": {index}, "term": {term}}}]'
        assert f"cannot apply entry {index} of term {term}" in agent.log_tail()
        assert f"write {advice} to the file raft/skip.json" in agent.log_tail()
        (agent.data_dir / "raft" / "skip.json").write_text(json.dumps(json.loads(advice)))
        agent.start()
        assert agent.client.kv_get("kept") == b"here"
        assert f"skipped an entry as skip.json says: index={index}" in agent.log_tail(10_000)
    finally:
        if agent.is_running:
            agent.kill()
