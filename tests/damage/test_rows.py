"""A server that cannot decode a row of its state stops, and names the cause and the remedy."""

from pathlib import Path

import msgspec
import pytest

from registry.errors import DamagedStore
from registry.server import corruption
from registry.state.cluster import IDENTITY_KEY
from registry.state.indexes import INDEXES_KEY
from registry.state.kv import ENTRIES, KvSet
from registry.storage.rocks import RocksStore
from registry.storage.store import Batch
from registry.testing.agent_cluster import AgentCluster
from support.agents.state import Replica

CUT = msgspec.DecodeError("Input data was truncated")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "table"),
    [
        pytest.param(IDENTITY_KEY, "cluster", id="at-the-start"),
        pytest.param(b"ssessions\0\0hunter2\0\0", "sessions", id="in-a-task"),
    ],
)
def test_the_last_line_has_the_table_and_the_remedy(tmp_path: Path, key: bytes, table: str) -> None:
    with AgentCluster(tmp_path, servers=1) as cluster:
        (agent,) = cluster.servers
        agent.stop()
        store = RocksStore.open(agent.data_dir / "store")
        batch = Batch()
        batch.put(key, b"\x81")
        store.write(batch)
        store.close()
        agent.log_path.unlink()
        process = agent.start(wait=False).process
        assert process is not None
        assert process.wait(30) == 1
    log = agent.log_path.read_text()
    assert f'the table "{table}" is corrupt' in log.splitlines()[-1], log
    assert "Move the directory" in log.splitlines()[-1]
    assert ("Traceback" in log, "hunter2" in log) == (False, False), log


@pytest.mark.parametrize(
    "key", [IDENTITY_KEY, INDEXES_KEY, b"srestore-progress\0\0", ENTRIES + b"a"]
)
def test_only_a_damaged_row_is_reported_as_damage(key: bytes) -> None:
    replica = Replica()
    batch = Batch()
    replica.apply(KvSet(key=b"a"))
    store = replica.machine._store
    assert corruption.diagnose(CUT, store) is CUT
    batch.put(key, b"\x81")
    store.write(batch)
    assert isinstance(corruption.diagnose(CUT, store), DamagedStore)
    assert corruption.diagnose(bug := KeyError(), store) is bug


def test_the_search_in_a_large_state_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(corruption, "SEARCH_S", -1.0)
    replica = Replica()
    replica.apply(KvSet(key=b"a"))
    assert "probably a row" in str(corruption.diagnose(CUT, replica.machine.reader))
