"""The checks of Raft's invariants reject wrong histories. `test_agents.py` tests `Leases`."""

from typing import Any
from unittest.mock import MagicMock

import pytest

from registry.raft.messages import AppendReply, Entry, EntryKind, LogGeneration, VoteReply
from registry.raft.ready import RaftRole, RoleChange
from registry.raft.shell.disk import DiskLog
from simulation.checks.entries import Entries
from simulation.checks.leaders import Leaders
from simulation.checks.quorums import Quorums
from simulation.cluster.consensus import CoreState
from simulation.cluster.store import StoreDisk
from support.consensus.raft_cores import configuration_of, log_of

OLD, PENDING, NEW = (configuration_of(*"abc", learners="l", index=index) for index in (1, 7, 8))
LEADER = CoreState(2, True, 9, 3, 2, 3, OLD, None)


@pytest.fixture
def server() -> Any:
    """The server "a" on Raft, which has synced five entries."""
    server = MagicMock(disk=StoreDisk())
    server.driver.server_id, server.driver._state.core.config.log_generation = "a", LogGeneration()
    DiskLog(server.disk.durable).save(None, log_of(1, 1, 2, 2, 2))
    return server


def broken_rule(server: Any) -> str:
    return ", ".join(call.args[0] for call in server.cluster.fail.call_args_list)


@pytest.mark.parametrize(
    ("before", "after", "peers", "rule"),
    [
        ({}, {"term": 1}, "", "going back"),
        ({}, {"commit_index": 2}, "", "going back"),
        ({}, {"applied_index": 2}, "", "going back"),
        ({}, {"last_index": 8}, "", "going back"),
        ({}, {"last_index": 8, "is_leader": False}, "", ""),
        ({}, {"stored_configuration": NEW}, "", "latest configuration"),
        ({"is_leader": False}, {}, "b", ""),
        ({"is_leader": False}, {}, "l", "election"),
        ({}, {"commit_index": 5}, "b", ""),
        ({}, {"commit_index": 5}, "l", "durable commit"),
        ({}, {"commit_index": 6}, "b", "durable commit"),
        ({}, {"commit_index": 6}, "bc", ""),
        ({}, {"commit_index": 7}, "bc", "durable commit"),
        ({}, {"commit_index": 5, "commit_term": 1}, "b", "own term"),
        ({}, {"configuration": NEW}, "", ""),
        ({}, {"configuration": NEW, "commit_term": 1}, "", "one change"),
        ({"configuration": PENDING}, {"configuration": NEW}, "", "one change"),
    ],
    ids=lambda value: "+".join(value) if isinstance(value, dict) else None,
)
def test_a_step(server: Any, before: Any, after: Any, peers: str, rule: str) -> None:
    """The `peers` have voted for the server, and have acknowledged six entries."""
    for check in (Entries(server.cluster), Quorums(server.cluster)):
        for peer in peers:
            envelope: Any = {"sender": peer, "receiver": "a", "term": 2}
            check.sent(server, VoteReply(**envelope, granted=True))
            check.sent(server, AppendReply(**envelope, success=True, match_index=6))
        check.stepped(server, LEADER._replace(**before), LEADER._replace(**after))
    assert broken_rule(server) == rule


@pytest.mark.parametrize(
    ("data", "previous_term", "rule"),
    [(b"x", 1, ""), (b"y", 1, "log matching"), (b"x", 2, "log matching")],
)
def test_a_second_copy_of_an_entry(server: Any, data: bytes, previous_term: int, rule: str) -> None:
    check = Entries(server.cluster)
    check.appended(server, [Entry(5, 2, EntryKind.COMMAND, b"x")], 1)
    check.appended(server, [Entry(5, 2, EntryKind.COMMAND, data)], previous_term)
    assert broken_rule(server) == rule


@pytest.mark.parametrize(("committed_in", "rule"), [(2, "leader completeness"), (4, "")])
def test_a_late_vote_elects_a_leader_without_an_entry(
    server: Any, committed_in: int, rule: str
) -> None:
    check = Leaders(server.cluster)
    server.driver.term = committed_in
    server.driver.last_index = 4
    check.applied(server, log_of(2, first=5))
    check.role_changed(server, RoleChange(RaftRole.LEADER, 3, "a", ""))
    assert broken_rule(server) == rule
