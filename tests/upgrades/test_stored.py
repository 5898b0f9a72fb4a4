"""The present agent gives the answers of the version that wrote a data directory or a snapshot."""

from __future__ import annotations

import json
import logging
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace
from registry.state.retired.names import retired_tag

from registry.client import ApiError
from registry.raft.shell.disk import DiskLog
from registry.state.level import FEATURE_LEVEL
from registry.storage.format import FORMAT
from registry.storage.rocks import RocksStore
from registry.testing.process import AgentProcess, wait_until
from support.upgrades.stored import (
    DIRECTORY,
    RELEASE,
    RUNNING_ROLLOUT,
    answers_now,
    config_for,
    level_of_state,
    recorded_in,
    retired_tables_in,
    server_in,
    snapshot_of,
)

VERSIONS = recorded_in(DIRECTORY)
NEWEST = max(VERSIONS.values(), key=lambda each: each.level)
WITH_ROLLOUT = [name for name, each in VERSIONS.items() if RUNNING_ROLLOUT in each.kept_answers]
RECORD = "run: PYTHONPATH=tests python -m support.upgrades.stored"
NEXT_LEVEL = FEATURE_LEVEL + 1


@pytest.mark.parametrize("name", VERSIONS)
def test_a_data_directory(tmp_path: Path, name: str, caplog: pytest.LogCaptureFixture) -> None:
    stored = VERSIONS[name]
    stored.write_directory(tmp_path / "data")
    with server_in(tmp_path) as agent:
        client = agent.client
        assert answers_now(client, stored.kept_answers) == stored.kept_answers
        # This needs the rows that no answer shows: from a node to its sessions, and to their locks.
        client.put("/v1/catalog/deregister", json_body={"Node": "far"})
        assert "Session" not in client.get("/v1/kv/app/lock").json()[0]
        assert client.get("/v1/health/service/db").json() == []
    assert not [each for each in caplog.records if each.levelno >= logging.ERROR]


@pytest.mark.parametrize("name", WITH_ROLLOUT)
def test_a_stored_rollout_can_be_promoted(tmp_path: Path, name: str) -> None:
    VERSIONS[name].write_directory(tmp_path / "data")
    with server_in(tmp_path) as agent:
        agent.client.put("/v1/release/promote/3")
        assert agent.client.get("/v1/appconfig/cart").json() == {"pool": 2}


@pytest.mark.parametrize("name", VERSIONS)
def test_old_commands_keep_their_meaning(tmp_path: Path, name: str) -> None:
    """Without its state, the server applies the whole log again, except for retired commands."""
    stored = VERSIONS[name]
    log = {key: value for key, value in stored.store.items() if not key.startswith("s")}
    replace(stored, store=log, store_files={}).write_directory(tmp_path / "data")
    with closing(RocksStore.open(tmp_path / "data/store")) as store:
        disk = DiskLog(store)
        entries = disk.entries(1, disk.last_index() + 1, 1 << 30)
    skipped = [{"index": it.index, "term": it.term} for it in entries if retired_tag(it.data)]
    (tmp_path / "data/raft").mkdir(exist_ok=True)
    (tmp_path / "data/raft/skip.json").write_text(json.dumps(skipped))
    answers = stored.kept_answers
    with server_in(tmp_path) as agent:
        assert answers_now(agent.client, answers) == answers


@pytest.mark.parametrize("source", ["data directory", "snapshot"])
def test_the_releases_of_1_0_are_dropped_and_their_keys_stay(tmp_path: Path, source: str) -> None:
    if source == "data directory":
        VERSIONS["1.0"].write_directory(tmp_path / "data")
    with server_in(tmp_path) as agent:
        if source == "snapshot":
            agent.client.put("/v1/snapshot", body=VERSIONS["1.0"].archive())
        wait_until(lambda: level_of_state(agent.client) == FEATURE_LEVEL, "the present level")
        assert retired_tables_in(agent.client) == []
        assert agent.client.get("/v1/release/list").json() == []
        values = [agent.client.kv_get(f"config/{app}/default/pool") for app in ("shop", "cart")]
        assert values == [b"5", b"1"]


@pytest.mark.slow
def test_a_restore_says_what_it_skips(tmp_path: Path) -> None:
    text = "what the config server of 1.0 has stored (releases, canaries), but no key"
    with AgentProcess(tmp_path, config=config_for(tmp_path)) as agent:
        for stored in (NEWEST, VERSIONS["1.0"]):
            (file := tmp_path / "backup.snap").write_bytes(stored.archive())
            printed = [agent.run("snapshot", verb, str(file)) for verb in ("inspect", "restore")]
            said = {text in each for each in (*printed, agent.log_path.read_text())}
            assert said == {stored is not NEWEST}


def test_a_canary_of_1_0_is_not_restored_beside_servers_of_1_0(tmp_path: Path) -> None:
    refusal = pytest.raises(ApiError, match="too old for a snapshot with a running canary")
    with server_in(tmp_path, feature_level_max=3) as agent, refusal:
        agent.client.put("/v1/snapshot", body=VERSIONS["1.0"].archive())


@pytest.mark.parametrize("name", VERSIONS)
def test_a_snapshot(tmp_path: Path, name: str) -> None:
    stored = VERSIONS[name]
    replicated = {path: old for path, old in stored.kept_answers.items() if "agent/" not in path}
    with server_in(tmp_path) as agent:
        agent.client.put("/v1/snapshot", body=stored.archive())
        if replicated.pop(RUNNING_ROLLOUT, None):
            path = f"/v1/{RUNNING_ROLLOUT}"
            wait_until(lambda: agent.client.get(path).json()["State"] == "aborted", "the abort")
        assert answers_now(agent.client, replicated) == replicated


def test_each_level_and_format_is_recorded(tmp_path: Path) -> None:
    def format_of(snapshot: dict[str, str]) -> object:
        first_line = snapshot["state.bin"].partition("%0A")[0]
        return set(snapshot), json.loads(snapshot["meta.json"])["Version"], first_line

    recorded = VERSIONS.values()
    assert {each.level for each in recorded} == set(range(1, FEATURE_LEVEL + 1)), RECORD
    assert FORMAT in {each.store_format for each in recorded}, RECORD
    assert RELEASE in VERSIONS, f"{RECORD} --release"
    with server_in(tmp_path) as agent:
        present = format_of(snapshot_of(agent.client))
    assert present in [format_of(each.snapshot) for each in recorded], RECORD


@pytest.mark.slow
def test_a_data_directory_of_a_higher_level_is_refused(tmp_path: Path) -> None:
    agent, level = AgentProcess(tmp_path), NEXT_LEVEL
    row = {"sfeature-level%00%00state": "%00" * 7 + f"%{level:02X}"}
    replace(NEWEST, store=NEWEST.store | row, store_files={}).write_directory(agent.data_dir)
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


def test_a_snapshot_is_refused_while_a_server_is_too_old_for_it(
    tmp_path: Path, next_snapshot: bytes
) -> None:
    with server_in(tmp_path, feature_level_max=FEATURE_LEVEL) as agent:
        agent.client.kv_put("before", b"")
        with pytest.raises(ApiError, match=rf"test-node is too old .* level {NEXT_LEVEL}"):
            agent.client.put("/v1/snapshot", body=next_snapshot)
        assert agent.client.kv_get("before") is not None
        agent.client.put("/v1/snapshot", body=NEWEST.archive())
        assert agent.client.kv_get("before") is None


def test_a_server_goes_up_to_the_held_level_and_no_further(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.state.level.FEATURE_LEVEL", NEXT_LEVEL + 1)
    with server_in(tmp_path, feature_level_max=NEXT_LEVEL) as agent:
        wait_until(lambda: level_of_state(agent.client) > FEATURE_LEVEL, "a higher level")
        agent.client.kv_put("a", b"")
        assert level_of_state(agent.client) == NEXT_LEVEL
