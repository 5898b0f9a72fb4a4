"""The present agent gives the answers of the version that wrote a data directory or a snapshot."""

import logging
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from registry.client import ApiError
from registry.features.appconfig.store.branch_heads import RecordCommit
from registry.features.appconfig.tables.commits import Commit
from registry.raft.shell.disk import DiskLog
from registry.state.backup.dump import STATE_STOP
from registry.state.indexes import APPLIED
from registry.state.level import FEATURE_LEVEL, WRITING_LEVEL, RaiseLevel
from registry.storage.keys import STATE, decode_u64
from registry.storage.rocks import RocksStore
from registry.testing.process import AgentProcess, wait_until
from support.agents.state import Replica
from support.invariants import assert_state
from support.upgrades.stored import (
    DIRECTORY,
    RUNNING_ROLLOUT,
    answers_now,
    config_for,
    level_of_state,
    recorded_in,
    server_in,
)

VERSIONS = recorded_in(DIRECTORY)
NEWEST = max(VERSIONS.values(), key=lambda each: each.level)
NEXT_LEVEL = FEATURE_LEVEL + 1


@pytest.mark.parametrize("name", VERSIONS)
def test_a_data_directory(tmp_path: Path, name: str, caplog: pytest.LogCaptureFixture) -> None:
    stored = VERSIONS[name]
    stored.write_directory(tmp_path / "data")
    with server_in(tmp_path) as agent:
        client = agent.client
        client.kv_put("new", b"1")
        assert level_of_state(client) == max(stored.level, WRITING_LEVEL)
        assert answers_now(client, stored.answers) == stored.answers
        client.put("/v1/operator/finish-upgrade?force")  # this rewrites no record
        assert answers_now(client, stored.answers) == stored.answers
        # This needs the rows that no answer shows: from a node to its sessions, and to their locks.
        client.put("/v1/catalog/deregister", json_body={"Node": "far"})
        assert "Session" not in client.get("/v1/kv/app/lock").json()[0]
        assert client.get("/v1/health/service/db").json() == []
    assert not [each for each in caplog.records if each.levelno >= logging.ERROR]


@pytest.mark.parametrize("name", VERSIONS)
def test_a_stored_rollout_can_be_promoted(tmp_path: Path, name: str) -> None:
    VERSIONS[name].write_directory(tmp_path / "data")
    with server_in(tmp_path) as agent:
        agent.client.put("/v1/operator/finish-upgrade?force")
        agent.client.put("/v1/release/promote/cart")
        assert agent.client.get("/v1/appconfig/cart").json() == {"pool": 2}


@pytest.mark.parametrize("name", VERSIONS)
def test_old_commands_keep_their_meaning(tmp_path: Path, name: str) -> None:
    """The recorded log gives the recorded rows. A new behaviour without a level fails here."""
    VERSIONS[name].write_directory(tmp_path / "data")
    replica = Replica()
    with closing(RocksStore.open(tmp_path / "data/store")) as store:
        applied = decode_u64(store.get(APPLIED) or b"")
        replica.machine.apply(DiskLog(store).entries(1, applied + 1, 1 << 30))
        recorded = dict(store.scan(STATE, STATE_STOP))
    assert dict(replica.machine.reader.scan(STATE, STATE_STOP)) == recorded
    assert_state(replica.machine.reader)


def test_a_first_release_that_meets_no_level_is_stored_as_by_0_12(tmp_path: Path) -> None:
    """It was proposed during a restore of Consul's data, and precedes the leader's `RaiseLevel`."""
    VERSIONS["0.12.0"].write_directory(tmp_path / "data")
    with closing(RocksStore.open(tmp_path / "data/store")) as store:
        log = DiskLog(store)
        entries = log.entries(1, log.last_index() + 1, 1 << 30)
    release = next(each for each in entries if b"config-release" in each.data)
    machine = Replica().machine
    machine.apply([replace(release, index=1)])
    rows = machine.reader.scan(STATE, STATE_STOP)
    tables = [key.partition(b"\0")[0] for key, raw in rows if b"no earlier release" in raw]
    assert tables == [b"sconfig-rollouts", b"stimeline"]


@pytest.mark.parametrize("level", [1, WRITING_LEVEL])
def test_a_commit_that_meets_no_level_notes_no_hidden_value_as_in_0_12(level: int) -> None:
    replica = Replica()
    commit = Commit(repository="shop", id="1")
    replica.apply_all([RaiseLevel(to=level), RecordCommit(commit=commit, hidden_values=("pool",))])
    rows = replica.machine.reader.scan(STATE, STATE_STOP)
    assert any(b"overridden" in raw for _, raw in rows) == (level > 1)


@pytest.mark.parametrize("name", VERSIONS)
def test_a_snapshot(tmp_path: Path, name: str) -> None:
    stored = VERSIONS[name]
    replicated = {path: old for path, old in stored.answers.items() if "agent/" not in path}
    with server_in(tmp_path) as agent:
        agent.client.put("/v1/snapshot", body=stored.archive())
        del replicated[RUNNING_ROLLOUT]
        path = f"/v1/{RUNNING_ROLLOUT}"
        wait_until(lambda: agent.client.get(path).json()["State"] == "aborted", "the abort")
        assert answers_now(agent.client, replicated) == replicated


@pytest.mark.slow
def test_a_data_directory_of_a_higher_level_is_refused(tmp_path: Path) -> None:
    agent = AgentProcess(tmp_path)
    level = NEXT_LEVEL
    row = {"sfeature-level%00%00state": "%00" * 7 + f"%{level:02X}"}
    replace(NEWEST, store=NEWEST.store | row, store_files={}).write_directory(agent.data_dir)
    # The recorded agent had access control, and its data directory remembers that.
    agent.write_config("20-acl.json", config_for(tmp_path))
    printed = agent.run("agent", "-server", f"-config-dir={agent.config_dir}", status=1)
    assert f"{agent.data_dir}: the state has feature level {level}" in printed
    assert "Traceback" not in printed


@pytest.fixture
def next_snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> bytes:
    """A snapshot of a version with the next level. This process pretends to be that version."""
    monkeypatch.setattr("registry.state.level.FEATURE_LEVEL", NEXT_LEVEL)
    (root := tmp_path / "next").mkdir()
    with server_in(root) as agent:
        wait_until(lambda: level_of_state(agent.client) == NEXT_LEVEL, "the next level")
        return agent.client.get("/v1/snapshot").body


def test_a_snapshot_of_a_higher_level_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, next_snapshot: bytes
) -> None:
    monkeypatch.undo()
    message = f"the state has feature level {NEXT_LEVEL}"
    with server_in(tmp_path) as agent, pytest.raises(ApiError, match=message):
        agent.client.put("/v1/snapshot", body=next_snapshot)
