"""Of the earlier 0.x versions only snapshots are read. Their directories and agents are refused.

A log engine's log has a random name that only the store knows, so it is refused with the store.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from damage.files import image_of
from registry.agent.data_directory import prepare_data_directory
from registry.client import Client
from registry.config.data_dir import LAYOUT_FILE
from registry.errors import OlderFormat
from registry.state.level import FEATURE_LEVEL
from registry.storage.rocks import RocksStore
from registry.testing.process import AgentProcess
from registry.values.acl import MANAGEMENT_POLICY_ID, READ_ONLY_POLICY_ID
from support.upgrades.stored import (
    DIRECTORY,
    answers_now,
    level_of_state,
    recorded_in,
    server_in,
)

#: One recording for each level of 0.x. Of their stores, only the format number is kept.
VERSIONS = recorded_in(DIRECTORY / "0.x")
REMEDY = "earlier 0.x version.*snapshot save.*snapshot restore"


def builtin_policies(client: Client) -> list[Any]:
    ids = MANAGEMENT_POLICY_ID, READ_ONLY_POLICY_ID
    policies = (client.get(f"/v1/acl/policy/{each}").json() for each in ids)
    return [(policy["Name"], policy["Rules"]) for policy in policies]


@pytest.mark.parametrize("name", VERSIONS)
@pytest.mark.slow
def test_a_snapshot_is_restored(tmp_path: Path, name: str) -> None:
    stored = VERSIONS[name]
    replicated = {path: old for path, old in stored.answers.items() if "agent/" not in path}
    with server_in(tmp_path) as agent:
        client = agent.client
        builtin = builtin_policies(client)
        client.put("/v1/snapshot", body=stored.archive())
        assert answers_now(client, replicated) == replicated
        assert builtin_policies(client) == builtin
        assert level_of_state(client) == FEATURE_LEVEL
        # This needs the rows that no answer shows: from a node to its sessions, and to their locks.
        client.put("/v1/catalog/deregister", json_body={"Node": "far"})
        assert "Session" not in client.get("/v1/kv/app/lock").json()[0]


@pytest.mark.parametrize("is_server", [True, False])
@pytest.mark.parametrize("name", VERSIONS)
def test_a_data_directory_is_refused_untouched(tmp_path: Path, name: str, is_server: bool) -> None:
    VERSIONS[name].write_directory(tmp_path)
    if not is_server:
        shutil.rmtree(tmp_path / "store")
    before = image_of(tmp_path)
    with pytest.raises(OlderFormat, match=REMEDY):
        prepare_data_directory(tmp_path)
    assert image_of(tmp_path) == before


@pytest.mark.slow
def test_an_agent_prints_the_remedy(tmp_path: Path) -> None:
    agent = AgentProcess(tmp_path)
    VERSIONS["level-7"].write_directory(agent.data_dir)
    before = image_of(agent.data_dir)
    printed = agent.run("agent", "-server", f"-config-dir={agent.config_dir}", status=1)
    assert f"{agent.data_dir}: written by an earlier 0.x version" in printed
    assert "Traceback" not in printed
    assert image_of(agent.data_dir) == before


def test_a_store_alone_is_refused(tmp_path: Path) -> None:
    VERSIONS["level-7"].write_directory(tmp_path)
    with pytest.raises(OlderFormat, match=REMEDY):
        RocksStore.open(tmp_path / "store")


def test_the_directory_of_a_consul_client_is_accepted(tmp_path: Path) -> None:
    (tmp_path / "node-id").write_text("8b6dda82-3103-11e7-93ae-92361f002671")
    (tmp_path / "checks" / "state").mkdir(parents=True)
    (tmp_path / "checks" / "0a").write_text('{"Check":{}}')
    prepare_data_directory(tmp_path)


@pytest.mark.parametrize("name", ["registrations", "node-id.crc", "node-id.guard"])
def test_a_lost_layout_file_is_named(tmp_path: Path, name: str) -> None:
    (tmp_path / name).touch()
    with pytest.raises(OlderFormat, match=f"{LAYOUT_FILE} was lost, create it as an empty file"):
        prepare_data_directory(tmp_path)
    (tmp_path / LAYOUT_FILE).touch()
    prepare_data_directory(tmp_path)
