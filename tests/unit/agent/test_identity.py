"""The id of a node: a client agent stores it in a file, a server in its store."""

from pathlib import Path

import pytest

from registry.agent.identity import node_id, server_id
from registry.errors import ConfigError

ONE = "11111111-2222-3333-4444-555555555555"
OTHER = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee"


def test_a_client_agent_stores_its_id_in_the_file(tmp_path: Path) -> None:
    made = node_id(tmp_path)
    assert node_id(tmp_path) == made == (tmp_path / "node-id").read_text()
    assert node_id(tmp_path, ONE) == ONE
    assert node_id(tmp_path) == ONE


def test_a_server_uses_the_id_of_its_store_and_updates_the_file(tmp_path: Path) -> None:
    (tmp_path / "node-id").write_text(OTHER)
    assert server_id(ONE, tmp_path) == ONE
    assert (tmp_path / "node-id").read_text() == ONE
    assert server_id(ONE, tmp_path, ONE.upper()) == ONE


def test_an_empty_store_never_uses_the_id_in_the_file(tmp_path: Path) -> None:
    """The file may have the id of a voter, whose promises were lost with the store (R-10)."""
    (tmp_path / "node-id").write_text(ONE)
    made = server_id("", tmp_path)
    assert made not in ("", ONE)
    assert (tmp_path / "node-id").read_text() == made
    assert server_id("", tmp_path, OTHER) == OTHER
    assert server_id("", None) != server_id("", None)


def test_a_configured_id_must_match_the_store(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=f"belongs to server {ONE}, not to {OTHER}; remove"):
        server_id(ONE, tmp_path, OTHER)
