"""The keyring and snapshot files."""

import json
import logging
import stat
from base64 import b64encode
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from registry.errors import ConfigError, Corrupt
from registry.membership.serf.snapshot import SnapshotWrite
from registry.membership.settings import PoolSettings
from registry.membership.shell.files import (
    PoolFiles,
    load_keyring,
    load_snapshot,
    open_keyring,
    write_keyring,
    write_snapshot,
)

A = b"a" * 16
B = b"b" * 32


def opened_keys(path: Path, *configured: bytes) -> tuple[bytes, ...] | None:
    settings = PoolSettings(
        name="n1",
        tags={},
        bind=("127.0.0.1", 0),
        keys=configured,
        keyring_file=path,
    )
    ring = open_keyring(settings, logging.getLogger("test"))
    return None if ring is None else ring.keys


def test_a_keyring_is_saved_and_only_its_owner_can_read_it(tmp_path: Path) -> None:
    path = tmp_path / "serf" / "local.keyring"
    assert load_keyring(path) == ()
    write_keyring(path, [A])
    write_keyring(path, [B, A])
    assert load_keyring(path) == (B, A)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert json.loads(path.read_text())[0] == b64encode(B).decode()
    assert {entry.name for entry in path.parent.iterdir()} == {path.name, "local.keyring.crc"}


def test_a_keyring_that_others_can_read_is_protected_at_startup(tmp_path: Path) -> None:
    """A copy of the data directory may have lost the permissions of its files."""
    path = tmp_path / "serf" / "local.keyring"
    write_keyring(path, [A])
    path.chmod(0o644)
    path.parent.chmod(0o755)
    assert opened_keys(path) == (A,)
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700


def test_a_deleted_keyring_does_not_turn_encryption_off(tmp_path: Path) -> None:
    write_keyring(path := tmp_path / "local.keyring", [A])
    path.unlink()
    with pytest.raises(Corrupt, match=r"local\.keyring is missing.* set `encrypt`"):
        opened_keys(path)
    assert opened_keys(path, B) == opened_keys(path) == (B,)


def test_only_an_untried_copy_of_the_configured_key_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "local.keyring"
    assert opened_keys(path, A) == opened_keys(path, A) == opened_keys(path) == (A,)
    assert opened_keys(path, B) == (B,)
    write_keyring(path, [A])  # a rotation
    assert opened_keys(path, B) == (A,)


def test_an_interrupted_write_does_not_block_the_next(tmp_path: Path) -> None:
    (tmp_path / "ring.tmp").write_text("half")
    (tmp_path / "ring.tmp").chmod(0o644)
    write_keyring(tmp_path / "ring", [A])
    assert stat.S_IMODE((tmp_path / "ring").stat().st_mode) == 0o600


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        pytest.param("{", "not valid JSON", id="no JSON"),
        pytest.param("{}", "must be a list", id="no list"),
        pytest.param("[]", "must be a list", id="empty"),
        pytest.param("[1]", "must be a list", id="no text"),
        pytest.param('["?"]', "must be base64", id="no base64"),
        pytest.param('["YWJj"]', "16, 24 or 32 bytes", id="wrong size"),
    ],
)
def test_a_damaged_keyring_names_its_file(tmp_path: Path, text: str, reason: str) -> None:
    path = tmp_path / "ring"
    path.write_text(text)
    with pytest.raises(ConfigError, match=reason) as raised:
        load_keyring(path)
    assert str(path) in str(raised.value)


def test_a_keyring_that_is_a_directory(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot be read"):
        load_keyring(tmp_path)


def test_a_snapshot_is_appended_and_replaced(tmp_path: Path) -> None:
    path = tmp_path / "serf" / "local.snapshot"
    write_snapshot(path, SnapshotWrite("clock: 1\n"))
    write_snapshot(path, SnapshotWrite("alive: b 10.0.0.1:1\nfoo\n", sync=True))
    state, size_bytes, strange = load_snapshot(path, rejoin_after_leave=False)
    assert (state.clocks["clock"], state.alive, strange) == (1, {"b": "10.0.0.1:1"}, ["foo"])
    assert size_bytes == path.stat().st_size
    write_snapshot(path, SnapshotWrite("clock: 9\n", replace=True, sync=True))
    assert path.read_text() == "clock: 9\n"
    assert [entry.name for entry in path.parent.iterdir()] == ["local.snapshot"]


@pytest.mark.parametrize("torn", ["ali", "alive: c 10.0.0.2:83"])
async def test_a_torn_line_does_not_spoil_the_next_one(tmp_path: Path, torn: str) -> None:
    path = tmp_path / "local.snapshot"
    path.write_text(f"alive: b 10.0.0.1:8301\n{torn}")
    live = Mock(settings=Mock(snapshot_file=path, keyring_file=None, keys=()))
    with closing(PoolFiles(live)) as files:
        await files.read()
        write_snapshot(path, SnapshotWrite("alive: d 10.0.0.3:8301\n"))
        _, snapshot = await files.read()
    assert snapshot is not None
    assert snapshot.state.alive == {"b": "10.0.0.1:8301", "d": "10.0.0.3:8301"}
    live.log.warning.assert_called_once()


def test_a_missing_snapshot_is_empty(tmp_path: Path) -> None:
    state, size_bytes, _ = load_snapshot(tmp_path / "none", rejoin_after_leave=False)
    assert (state.alive, size_bytes) == ({}, 0)
    with pytest.raises(ConfigError, match="cannot be read"):
        load_snapshot(tmp_path, rejoin_after_leave=False)
