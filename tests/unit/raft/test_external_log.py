"""The rules of `ExternalLogCore` and `LeaseHolder`. Each test gives the engine's answers itself."""

import random
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from registry.errors import EngineUnavailable
from registry.raft.config import RaftConfig
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.external_log.holder import BATCH_ENTRIES, LeaseHolder
from registry.raft.invariants import InvariantViolated
from registry.raft.membership import (
    ChangePending,
    ChangeRejected,
    Demote,
    Promote,
    Remove,
    Seal,
    voter_ids,
)
from registry.raft.messages import (
    AppendRequest,
    Entry,
    EntryKind,
    HardState,
    HeartbeatReply,
    HeartbeatRequest,
    LogGeneration,
    LogPosition,
    SnapshotMeta,
    TimeoutNow,
)
from registry.raft.ready import RaftRole, ReadState
from registry.raft.shell.reports import EngineHealth
from registry.raft.transfer import TransferInProgress
from support.consensus.memory_log import MemoryLog
from support.consensus.raft_cores import configuration_of, log_of

T = 20
SEAL = 5
LOG_GENERATION = LogGeneration(1, "engine", "log", LogPosition(2, SEAL))
TERM = LOG_GENERATION.first_term + 1


class Bench:
    """One server of the voters a, b, c and the learner d, just after the seal."""

    def __init__(self, name: str = "a", *, quarantined: bool = False) -> None:
        servers = replace(
            configuration_of(*"abc", learners="d", index=SEAL), log_generation=LOG_GENERATION
        )
        self.log = MemoryLog(base=SnapshotMeta("", SEAL, 2, servers))
        config = RaftConfig(id=name, log_generation=LOG_GENERATION)
        state = HardState(LOG_GENERATION.first_term)
        rng = random.Random(1)
        self.core = ExternalLogCore(
            config, self.log, state, servers, SEAL, rng, quarantined=quarantined
        )

    @property
    def holder(self) -> LeaseHolder:
        assert self.core.holder is not None
        return self.core.holder

    def step(self, field: str = "now") -> list[Any]:
        """Write, sync and apply everything. Returns one field of the `Ready`s."""
        core = self.core
        found = []
        while core.has_ready():
            self.log.write(ready := core.ready())
            core.persisted(ready.token)
            if ready.committed:
                core.applied(ready.committed[-1].index)
            found += getattr(ready, field)
        return found

    def commit(self) -> None:
        self.core.extend(self.holder.next_batch())

    def renew(self) -> None:
        self.holder.begin_renewal()
        self.holder.renewed()

    def report(self, peer: str, index: int) -> None:
        self.core.receive(HeartbeatReply(sender=peer, receiver="a", term=TERM, last_index=index))

    def heartbeat(self, index: int) -> None:
        self.core.receive(HeartbeatRequest(sender="b", receiver="a", term=TERM, commit_index=index))


@pytest.fixture
def led() -> Bench:
    bench = Bench()
    bench.core.lead(1)
    bench.renew()
    bench.commit()
    bench.step()
    return bench


@pytest.mark.parametrize(("name", "quarantined"), [("d", False), ("removed", False), ("a", True)])
def test_only_a_voter_outside_quarantine_uses_a_lease(name: str, quarantined: bool) -> None:
    core = Bench(name, quarantined=quarantined).core
    core.lead(1)
    assert core.role is RaftRole.FOLLOWER


@pytest.mark.parametrize(
    ("name", "dead", "quarantined"), [("d", "ab", False), ("d", "abc", True), ("x", "abc", False)]
)
def test_dead_voters_make_no_other_server_eligible(name: str, dead: str, quarantined: bool) -> None:
    core = Bench(name, quarantined=quarantined).core
    core.dead_voters = frozenset(dead)
    core.lead(1)
    assert core.role is RaftRole.FOLLOWER


def test_a_learner_without_living_voters_first_promotes_itself() -> None:
    bench = Bench("d")
    bench.core.dead_voters = frozenset("abc")
    bench.core.lead(1)
    with pytest.raises(ChangePending):
        bench.core.propose_configuration(Remove(id="a", based_on=SEAL))
    bench.commit()
    bench.step()
    assert bench.core.role is RaftRole.LEADER
    assert voter_ids(bench.core.configuration) == tuple("abcd")


def test_a_repeated_epoch_is_not_used(led: Bench) -> None:
    led.core.resign("lease-lost")
    for epoch, role in ((1, RaftRole.FOLLOWER), (2, RaftRole.LEADER)):
        led.core.lead(epoch)
        assert led.core.role is role


def test_an_entry_is_stored_only_after_its_commit_and_only_once(led: Bench) -> None:
    led.core.propose(b"x")
    batch = led.holder.next_batch()
    assert not led.step("entries")
    for expected in (batch, []):
        led.core.extend(batch)
        assert led.step("committed") == expected
    with pytest.raises(InvariantViolated, match="a gap"):
        led.core.extend(log_of(TERM, first=led.core.last_index + 2))


def test_entries_from_a_peer_are_ignored() -> None:
    core = Bench().core
    entries = tuple(log_of(TERM, first=SEAL + 1))
    core.receive(
        AppendRequest(
            sender="b", receiver="a", term=TERM, prev_index=SEAL, prev_term=2, entries=entries
        )
    )
    assert core.last_index == SEAL


@pytest.mark.parametrize("term", [TERM, TERM + 1], ids=["repeated-epoch", "next-epoch"])
def test_a_foreign_entry_ends_the_leadership_before_it_is_applied(led: Bench, term: int) -> None:
    [(_, index)] = led.core.propose(b"own")
    led.core.read(7, consistent=True)
    led.core.extend(log_of(term, first=index))
    ready = led.core.ready()
    assert ready.role_change is not None
    assert (ready.role_change.role, ready.failed_reads) == (RaftRole.FOLLOWER, (7,))


def test_the_read_lease_starts_before_the_renewal_and_ends_before_the_engine_lease() -> None:
    bench = Bench()
    bench.core.lead(1)
    bench.holder.begin_renewal()
    bench.core.tick(T)
    assert bench.core.lease_read_index() is None
    bench.holder.renewed()
    assert bench.core.lease_read_index() == SEAL
    bench.core.tick(bench.core.engine_lease_ticks * 9 // 10 - T)
    assert bench.core.lease_read_index() is None


def test_a_renewal_from_before_a_pause_gives_no_lease(led: Bench) -> None:
    led.holder.begin_renewal()
    led.core.clock_jumped()
    led.holder.renewed()
    assert led.core.lease_read_index() is None
    led.renew()
    assert led.core.lease_read_index() is not None


def test_an_answer_confirms_only_the_reads_from_before_its_call(led: Bench) -> None:
    for context in (1, 2):
        led.core.read(context, consistent=True)
    led.holder.confirm_reads(1)
    assert led.step("reads") == [ReadState(1, SEAL + 1)]


def test_a_proposed_seal_ends_lease_and_proposals(led: Bench) -> None:
    led.core.propose_configuration(Seal(based_on=SEAL))
    led.renew()
    assert led.core.lease_read_index() is None
    with pytest.raises(TransferInProgress):
        led.core.propose(b"x")
    led.commit()
    assert not led.core.takes_entries  # the end of this log confirms no read any more
    led.core.resign("lease-lost")
    led.core.lead(2)
    assert led.core.role is RaftRole.FOLLOWER


def test_a_slow_entry_stops_the_reading_of_followers_only(led: Bench) -> None:
    """A leader that may not read confirms no read, and would resign during a long restore."""
    led.core.propose([b"x"] * 2 * BATCH_ENTRIES)
    led.commit()
    led.commit()
    assert led.core.takes_entries
    led.core.resign("lease-lost")
    assert not led.core.takes_entries


@pytest.mark.parametrize("has_entry", [False, True])
def test_renewals_do_not_keep_a_leader_that_cannot_append(led: Bench, has_entry: bool) -> None:
    led.core.propose([b"x"] * has_entry)
    for _ in range(led.core.patience_ticks + 1):
        led.renew()
        led.core.tick()
    assert (led.core.role is RaftRole.FOLLOWER) == has_entry


@pytest.mark.parametrize(
    "leave",
    [
        pytest.param(lambda core: core.transfer("b"), id="transfer"),
        pytest.param(
            lambda core: core.propose_configuration(Remove(id="a", based_on=SEAL)), id="removal"
        ),
    ],
)
def test_a_leader_leaves_after_its_results(led: Bench, leave: Callable[[Any], object]) -> None:
    led.core.propose(b"x")
    leave(led.core)
    led.commit()
    assert led.core.role is RaftRole.LEADER
    assert TimeoutNow(sender="a", receiver="b", term=TERM) in led.step()
    assert led.core.lease_read_index() is None


def test_one_membership_change_at_a_time(led: Bench) -> None:
    led.core.propose_configuration(Remove(id="b", based_on=SEAL))
    with pytest.raises(ChangePending):
        led.core.propose_configuration(Remove(id="c", based_on=SEAL))


@pytest.mark.parametrize(
    "change", [Remove(id="a", based_on=SEAL), Demote(id="a", based_on=SEAL), Seal(based_on=SEAL)]
)
def test_no_change_leaves_the_cluster_to_silent_voters(led: Bench, change: Any) -> None:
    led.core.tick(T)
    with pytest.raises(ChangeRejected, match="could be reached"):
        led.core.propose_configuration(change)
    led.report("b", SEAL)
    led.core.propose_configuration(change)


def test_a_server_without_the_state_is_not_promoted(led: Bench) -> None:
    with pytest.raises(ChangeRejected, match="has not confirmed"):
        led.core.propose_configuration(Promote(id="d", based_on=SEAL))
    led.report("d", SEAL)
    led.core.propose_configuration(Promote(id="d", based_on=SEAL))


def test_only_a_peer_that_responds_holds_the_log_back(led: Bench) -> None:
    led.report("b", SEAL)
    assert led.holder.slowest_index() == 0
    led.core.tick(T)
    assert led.holder.slowest_index() == SEAL + 1
    led.report("b", SEAL)
    assert led.holder.slowest_index() == SEAL


def test_a_follower_reports_only_durable_entries() -> None:
    bench = Bench()
    bench.core.extend(log_of(TERM, first=SEAL + 1))
    bench.heartbeat(SEAL + 1)
    assert [reply.last_index for reply in bench.step("after")] == [SEAL]


def test_a_heartbeat_is_no_contact_until_its_entries_arrive() -> None:
    bench = Bench()
    for index in (SEAL, SEAL + 1, SEAL + 2):
        bench.heartbeat(index)
        bench.core.tick(3)
    assert (bench.core.last_contact_ticks, bench.core.is_overdue) == (9, True)
    bench.core.extend(log_of(TERM, first=SEAL + 1))
    assert bench.core.last_contact_ticks == 6


def test_calls_that_fail_and_succeed_in_turn_do_not_fill_the_log(caplog: Any) -> None:
    health = EngineHealth()
    caplog.set_level("INFO", "registry.raft")
    for now_s, lines in ((0, 2), (60, 4)):
        with patch("time.monotonic", return_value=now_s):
            for _ in range(9):
                health.failed(EngineUnavailable("engine", "no notifications"))
                health.succeeded()
        assert len(caplog.records) == lines


def test_a_restarted_server_applies_its_log_without_the_engine() -> None:
    """A power failure can keep entries but lose the applied state. They may end with a seal."""
    bench = Bench()
    core = bench.core
    entries = log_of(TERM, TERM, first=SEAL + 1)
    core.extend(entries)
    bench.step()
    bench.core = ExternalLogCore(
        core.config, bench.log, core.hard_state, core.configuration, SEAL, random.Random(1)
    )
    assert bench.step("committed") == list(entries)


def relayed(bench: Bench, *data: bytes) -> list[bytes]:
    """Receive the first entries of the generation from the leader. Returns the applied ones."""
    entries = [Entry(at, TERM, EntryKind.COMMAND, each) for at, each in enumerate(data, SEAL + 1)]
    bench.core.receive(
        AppendRequest(
            sender="b", receiver="a", term=TERM, prev_index=SEAL, prev_term=2, entries=(*entries,)
        )
    )
    return [entry.data for entry in bench.step("committed")]


@pytest.fixture
def without_engine() -> Bench:
    bench = Bench()
    bench.core.wants_relay = True
    bench.heartbeat(SEAL)
    return bench


def test_relayed_entries_of_another_history_are_dropped(without_engine: Bench) -> None:
    assert relayed(without_engine, b"1") == [b"1"]
    assert relayed(without_engine, b"other", b"2") == []
    assert relayed(without_engine, b"1", b"2") == [b"2"]


def test_a_server_with_another_history_asks_for_no_entries(without_engine: Bench) -> None:
    health = EngineHealth()
    health.failed(EngineUnavailable("engine", "down"))
    health.stop_serving("history", "it has diverged")
    health.exchange_with(without_engine.core)
    assert relayed(without_engine, b"1") == []


def test_only_lasting_signs_of_newer_entries_leave_a_server_behind(without_engine: Bench) -> None:
    core = without_engine.core
    without_engine.heartbeat(SEAL + 2)
    core.tick(core.patience_ticks + 1)
    assert not core.is_left_behind  # all servers may have lost the engine
    without_engine.heartbeat(SEAL + 2)
    assert core.is_left_behind
    relayed(without_engine, b"1")
    assert not core.is_left_behind


def test_a_follower_that_wants_compacted_entries_gets_a_snapshot(led: Bench) -> None:
    reply = HeartbeatReply(sender="b", receiver="a", term=TERM, last_index=1, wanted_index=2)
    led.core.receive(reply)
    assert led.step("snapshots_wanted") == ["b"]


@pytest.mark.parametrize(
    ("index", "term", "is_diverged"),
    [(SEAL, 2, True), (SEAL + 1, TERM + 1, True), (SEAL + 1, TERM, False), (99, TERM + 1, False)],
)
def test_a_heartbeat_shows_another_history(
    led: Bench, index: int, term: int, is_diverged: bool
) -> None:
    core = led.core
    core.receive(
        HeartbeatRequest(
            sender="b", receiver="a", term=TERM + 1, commit_index=index, commit_term=term
        )
    )
    core.matches_engine()
    assert (core.is_diverged, core.leader_id) == (is_diverged, None if is_diverged else "b")
    core.tick(core.patience_ticks + 1)
    assert (core.role is RaftRole.FOLLOWER) == is_diverged
    core.matches_engine()
    assert not core.is_diverged


def test_a_leader_resigns_to_another_one_with_its_epoch(led: Bench) -> None:
    led.heartbeat(SEAL + 1)
    assert led.core.leader_id == "b"
