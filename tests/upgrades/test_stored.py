"""The present agent gives the answers of the version that wrote a data directory or a snapshot."""

from __future__ import annotations

import json
import logging
from contextlib import AbstractContextManager, closing
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from registry.client import ApiError
from registry.state.base import FEATURE_LEVEL
from registry.state.level import has_level
from registry.storage.format import FIRST_FORMAT, FORMAT
from registry.storage.rocks import RocksStore
from registry.testing.agent_thread import AgentThread, agent_thread
from registry.testing.process import AgentProcess
from support.switched_engine import write_plugin
from support.upgrades.stored import DIRECTORY, StoredVersion, answers_now, config_for, snapshot_of

VERSIONS = {
    path.stem: msgspec.json.decode(path.read_bytes(), type=StoredVersion)
    for path in sorted(DIRECTORY.glob("*.json"))
}
NEWEST = max(VERSIONS.values(), key=lambda each: each.level)
RECORD = "commit, then run: PYTHONPATH=tests python -m support.upgrades.stored COMMIT"


def server(
    root: Path, level: int, *flags: str, **config: object
) -> AbstractContextManager[AgentThread]:
    config |= config_for(level, root)
    return agent_thread(
        config=config, arguments=("-server", "-bootstrap", *flags), data_dir=root / "data"
    )


@pytest.mark.parametrize("name", VERSIONS)
def test_a_data_directory(tmp_path: Path, name: str, caplog: pytest.LogCaptureFixture) -> None:
    stored = VERSIONS[name]
    stored.write_directory(tmp_path / "data")
    with server(tmp_path, stored.level) as agent:
        client = agent.client
        assert answers_now(client, stored.answers) == stored.answers
        # This needs the rows that no answer shows: from a node to its sessions, and to their locks.
        client.put("/v1/catalog/deregister", json_body={"Node": "far"})
        assert "Session" not in client.get("/v1/kv/app/lock").json()[0]
        assert client.get("/v1/health/service/db").json() == []
    assert not [each for each in caplog.records if each.levelno >= logging.ERROR]


# A migration cuts the log.
@pytest.mark.parametrize(
    "name", [name for name in VERSIONS if "--migrated" not in VERSIONS[name].command]
)
def test_old_commands_keep_their_meaning(tmp_path: Path, name: str) -> None:
    """Without its state, the server applies the whole log again."""
    stored = VERSIONS[name]
    log = {key: value for key, value in stored.store.items() if not key.startswith("s")}
    replace(stored, store=log).write_directory(tmp_path / "data")
    with server(tmp_path, stored.level) as agent:
        assert answers_now(agent.client, stored.answers) == stored.answers


@pytest.mark.parametrize("name", VERSIONS)
def test_a_snapshot(tmp_path: Path, name: str) -> None:
    stored = VERSIONS[name]
    replicated = {path: old for path, old in stored.answers.items() if "agent/" not in path}
    with server(tmp_path, stored.level) as agent:
        agent.client.put("/v1/snapshot", body=stored.archive())
        assert answers_now(agent.client, replicated) == replicated


def test_each_level_and_format_is_recorded(tmp_path: Path) -> None:
    def format_of(snapshot: dict[str, str]) -> object:
        first_line = snapshot["state.bin"].partition("%0A")[0]
        return set(snapshot), json.loads(snapshot["meta.json"])["Version"], first_line

    recorded = VERSIONS.values()
    assert {each.level for each in recorded} == set(range(1, FEATURE_LEVEL + 1)), RECORD
    assert {each.store_format for each in recorded} == set(range(FIRST_FORMAT, FORMAT + 1)), RECORD
    with server(tmp_path, 1) as agent:
        present = format_of(snapshot_of(agent.client))
    assert present in [format_of(each.snapshot) for each in recorded], RECORD


def test_a_data_directory_of_a_higher_level_is_refused(tmp_path: Path) -> None:
    agent, level = AgentProcess(tmp_path), FEATURE_LEVEL + 1
    row = {"slevel%00%00state": "%00" * 7 + f"%{level:02X}"}
    replace(NEWEST, store=NEWEST.store | row).write_directory(agent.data_dir)
    printed = agent.run("agent", "-server", f"-config-dir={agent.config_dir}", status=1)
    assert f"{agent.data_dir}: the state has feature level {level}" in printed
    assert "Traceback" not in printed


def test_a_snapshot_of_a_higher_level_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with server(tmp_path, 1) as agent:
        monkeypatch.setattr("registry.state.level.FEATURE_LEVEL", NEWEST.level - 1)
        with pytest.raises(ApiError, match=f"the state has feature level {NEWEST.level}"):
            agent.client.put("/v1/snapshot", body=NEWEST.archive())


def test_a_snapshot_is_refused_while_a_server_is_too_old_for_it(tmp_path: Path) -> None:
    with server(tmp_path, 3, feature_level_max=3) as agent:
        agent.client.kv_put("before", b"")
        with pytest.raises(ApiError, match=rf"test-node is too old .* level {NEWEST.level}"):
            agent.client.put("/v1/snapshot", body=NEWEST.archive())
        assert agent.client.kv_get("before") is not None
        fitting = next(each for each in VERSIONS.values() if each.level == 3)
        agent.client.put("/v1/snapshot", body=fitting.archive())
        assert agent.client.kv_get("before") is None


def test_a_server_goes_up_to_the_held_level_and_no_further(tmp_path: Path) -> None:
    with server(tmp_path, 3, f"-plugin-dir={write_plugin(tmp_path)}", feature_level_max=3) as agent:
        agent.client.kv_put("a", b"")
        with pytest.raises(ApiError, match=r"server test-node: .* remove its feature_level_max"):
            agent.client.put("/v1/operator/migrate?to=switched")
    with closing(RocksStore.open(tmp_path / "data/store")) as store:
        assert has_level(store, 3)
        assert not has_level(store, 4)
