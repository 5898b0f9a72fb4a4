"""A server that waits for the founder's state never makes a blank state the truth."""

import random
from pathlib import Path

import pytest

from registry.errors import ConfigError
from registry.raft.config import RaftConfig
from registry.raft.core import RaftCore
from registry.raft.messages import Peer
from registry.raft.ready import RaftRole
from registry.raft.shell.disk import DiskLog, ServerIdentity
from registry.server.cluster.recovery import recover_from_file
from registry.server.cluster.seed import seed_follower
from registry.server.skipped_entries import log_failure
from registry.state.machine import StateMachine
from registry.storage.memory import MemoryStore


@pytest.fixture
def store() -> MemoryStore:
    store = MemoryStore()
    seed_follower(store, ServerIdentity("a", "seeded-1"), tuple(Peer(n, f"{n}:1") for n in "abc"))
    return store


def test_it_does_not_campaign(store: MemoryStore) -> None:
    log = DiskLog(store)
    config = RaftConfig(id="a", cluster_id="seeded-1")
    rng = random.Random(0)
    floor = log.origin.vote_floor
    core = RaftCore(config, log, log.hard_state, log.configuration, 0, rng, vote_floor=floor)
    core.campaign()
    assert core.role is RaftRole.FOLLOWER


def test_it_cannot_be_recovered_by_hand(store: MemoryStore, tmp_path: Path) -> None:
    (tmp_path / "peers.info").touch()
    (tmp_path / "peers.json").write_text('["a:1"]')
    with pytest.raises(ConfigError, match="no data to recover"):
        recover_from_file(tmp_path, store, StateMachine(store, report=log_failure), "a")
