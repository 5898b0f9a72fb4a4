"""Entries that servers skip or refuse: the operator's file and the log messages."""

import json
import logging
from pathlib import Path

import pytest

from registry.errors import ConfigError
from registry.raft.messages import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
)
from registry.raft.messages import Peer as RaftServer
from registry.raft.shell.disk import DiskLog, ServerIdentity, bootstrap
from registry.server.cluster.recovery import PEERS_FILE, recover_from_file
from registry.server.skipped_entries import INFO_FILE, SKIP_FILE, log_failure, read_skipped
from registry.state.kv import KvGet, KvSet
from registry.state.machine import ApplyFailure, StateMachine, encode_command
from registry.storage.memory import MemoryStore


def test_the_entries_in_the_file_are_read(tmp_path: Path) -> None:
    assert read_skipped(tmp_path / "raft") == frozenset()
    lines = (tmp_path / "raft" / INFO_FILE).read_text().splitlines()
    (example,) = (line for line in lines if line.strip().startswith("["))
    (tmp_path / "raft" / SKIP_FILE).write_text(example)
    assert read_skipped(tmp_path / "raft") == {(4711, 12)}


@pytest.mark.parametrize(
    "content",
    ["", "nonsense", '{"index": 1, "term": 1}', '[{"index": 1}]', '[{"index": 1, "terms": 1}]'],
)
def test_a_wrong_file_is_refused(tmp_path: Path, content: str) -> None:
    (tmp_path / SKIP_FILE).write_text(content)
    with pytest.raises(ConfigError, match="not a list of entries with index and term"):
        read_skipped(tmp_path)


def test_a_failure_is_logged_with_its_index_and_cause(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "registry.server.skipped_entries")
    log_failure(ApplyFailure(17, 3, "kv-set", ValueError("the cause")))
    log_failure(ApplyFailure(18, 3, "kv-set", None))
    failed, skipped = caplog.records
    assert (failed.levelname, skipped.levelname) == ("ERROR", "WARNING")
    assert "index=17 term=3 command=kv-set" in caplog.text
    assert "ValueError: the cause" in caplog.text
    assert "on this server" in failed.message, "it knows nothing about the others"
    assert "`registry operator compare`" in failed.message


def test_a_manual_recovery_skips_bad_entries(tmp_path: Path) -> None:
    """One entry has a command that fails, and one a command that no server knows."""
    store = MemoryStore()
    servers = tuple(RaftServer(name, f"10.0.0.{at}:1") for at, name in enumerate("abc", 1))
    bootstrap(store, Configuration(servers), ServerIdentity("a"))
    good = encode_command(KvSet(key=b"k", value=b"v"))
    bad = b"\x81\xa4type\xa6kv-set"
    unknown = b"\x81\xa4type\xa7kv-sing"
    commands = enumerate((bad, unknown, good), 2)
    entries = [Entry(index, 3, EntryKind.COMMAND, data) for index, data in commands]
    DiskLog(store).save(HardState(3, "a"), entries)
    raft = tmp_path / "raft"
    raft.mkdir()
    (raft / "peers.info").touch()
    (raft / PEERS_FILE).write_text(json.dumps([{"id": "a", "address": "10.0.0.1:1"}]))
    (raft / SKIP_FILE).write_text('[{"index": 3, "term": 3}]')
    machine = StateMachine(store, skipped=read_skipped(raft), report=log_failure)
    assert recover_from_file(raft, store, machine, "a")
    _, entry = KvGet(key=b"k").run(store)
    assert entry is not None
    assert entry.value == b"v"
