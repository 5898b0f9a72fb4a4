"""Known bugs of Raft implementations as scripts, numbered as in `consensus.md`, section 16.

Scenarios that need a disk, a driver or random runs are in `test_disk`, `test_driver` and the
simulation. A test of a safety rule also runs without the rule, and must then show the damage.
Otherwise it would prove nothing.
"""

import itertools
import random
from collections.abc import Iterator
from typing import Any
from weakref import WeakKeyDictionary

import pytest

from registry.errors import NotLeader, Unavailable
from registry.raft.core import RaftConfig, RaftCore
from registry.raft.invariants import InvariantViolated
from registry.raft.membership import (
    AddLearner,
    ChangeRejected,
    ConfigChange,
    Demote,
    Promote,
    Remove,
)
from registry.raft.messages import (
    ABSTAINS,
    AppendReply,
    AppendRequest,
    Entry,
    EntryKind,
    HardState,
    HeartbeatReply,
    HeartbeatRequest,
    LogPosition,
    SnapshotMeta,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from registry.raft.progress import ProgressState
from registry.raft.ready import RaftRole, Ready
from support.consensus.memory_log import MemoryLog
from support.consensus.raft_cores import Cores, configuration_of, log_of
from support.runs.safety_rules import without

LEADER = RaftRole.LEADER
FOLLOWER = RaftRole.FOLLOWER
T = 20

#: The log that `flush` writes to, for cores that read entries back.
DISKS: WeakKeyDictionary[RaftCore, MemoryLog] = WeakKeyDictionary()


@pytest.fixture
def in_force(request: pytest.FixtureRequest) -> Iterator[bool]:
    """Whether the rule that `with_and_without` names is in effect during this test."""
    with without(*request.param):
        yield not request.param


def with_and_without(rule: str) -> pytest.MarkDecorator:
    """Run the test twice, the second time without the safety rule."""
    return pytest.mark.parametrize(
        "in_force", [(), (rule,)], ids=["with", "without"], indirect=True
    )


def follower(*terms: int, term: int | None = None) -> RaftCore:
    """Server "f" of {f, l, x} with a durable log of these terms, and nothing committed."""
    voters = configuration_of("f", "l", "x")
    state = HardState(max(terms, default=0) if term is None else term)
    log = MemoryLog(log_of(*terms))
    core = RaftCore(RaftConfig(id="f"), log, state, voters, 0, random.Random(1))
    DISKS[core] = log
    return core


def flush(core: RaftCore) -> list[Ready]:
    """Complete all writes of a core, and return its `Ready`s."""
    taken = []
    while core.has_ready():
        ready = core.ready()
        taken.append(ready)
        if core in DISKS:
            DISKS[core].write(ready)
        core.persisted(ready.token)
    return taken


def append(
    prev: tuple[int, int], *terms: int, term: int, commit: int = 0, round_: int = 0
) -> AppendRequest:
    return AppendRequest(
        sender="l",
        receiver="f",
        term=term,
        prev_index=prev[0],
        prev_term=prev[1],
        entries=tuple(log_of(*terms, first=prev[0] + 1)),
        commit_index=commit,
        round=round_,
    )


def answer_of(core: RaftCore) -> AppendReply:
    """The only append reply that the core sends now."""
    replies = [m for r in flush(core) for m in (*r.now, *r.after) if isinstance(m, AppendReply)]
    assert len(replies) == 1
    return replies[0]


# -- 1: two quorums that do not overlap -----------------------------------------------------------


def change_named(kind: str, core: RaftCore) -> ConfigChange:
    based_on = core.configuration.index
    if kind == "remove":
        return Remove(id="s4", based_on=based_on)
    return Promote(id="s5" if kind == "add-5" else "s6", based_on=based_on)


@pytest.mark.parametrize(
    ("first", "second"),
    [("remove", "add-5"), ("add-5", "add-6"), ("add-5", "remove")],
    ids=["remove/add", "add/add", "add/remove"],
)
def test_01_no_membership_change_before_a_commit_in_the_leaders_term(
    first: str, second: str
) -> None:
    """R-41: the second leader must not start its change before its no-op is committed. The first
    leader's change, which the second one never saw, may still take effect."""
    voters = ("s1", "s2", "s3", "s4")
    cores = Cores(*voters, learners=("s5", "s6"), max_trailing_for_promotion=10)
    one = cores.elect("s1")
    cores.run(2)
    cores.isolate("s1")
    one.propose_configuration(change_named(first, one))
    cores.handle()
    cores.drop()
    # The second leader wins, but its no-op is not committed yet.
    two = cores["s2"]
    cores.forget_leader("s2", "s3", "s4", "s5", "s6")
    while two.role is not LEADER:
        two.campaign()
        cores.handle()
        for _ in range(5):
            cores.deliver(lambda m: isinstance(m, VoteRequest | VoteReply))
            cores.handle()
    assert two.commit_index < two.last_index
    with pytest.raises(Unavailable, match="not committed anything yet"):
        two.propose_configuration(change_named(second, two))
    # Once the no-op is committed, no server of that majority votes for the first leader again.
    cores.settle()
    two.propose_configuration(change_named(second, two))
    cores.settle()
    cores.heal()
    cores.run(5 * T)
    assert "s1" not in cores.leaders
    assert cores["s1"].configuration == two.configuration


@without("R-41", "R-43")
def test_01_without_the_rule_two_quorums_commit_different_entries() -> None:
    """The trace of R-41, step by step. R-43 is off too, because it needs a reply from s5."""
    cores = Cores("s1", "s2", "s3", "s4", learners=["s5"])
    one = cores.elect("s1")
    cores.run(2)
    cores.isolate("s1")
    one.propose_configuration(Remove(id="s4", based_on=1))  # on its own disk only
    cores.handle()
    cores.drop()
    cores.forget_leader("s2", "s3", "s4", "s5")
    two = cores["s2"]
    two.campaign()
    for _ in range(6):
        cores.handle()
        cores.deliver(lambda m: isinstance(m, VoteRequest | VoteReply))
    assert two.role is LEADER
    two.propose_configuration(Promote(id="s5", based_on=1))
    cores.cut("s2", "s3")
    cores.settle()
    assert two.commit_index == two.last_index  # on 2, 4, 5
    cores.isolate("s2")
    cores.heal()
    cores.isolate("s2", "s4", "s5")
    cores.forget_leader("s1", "s3")
    one = cores.elect("s1")
    cores.settle()
    index = two.configuration.index
    assert one.commit_index >= index
    assert cores.servers["s1"].written.term(index) != cores.servers["s2"].written.term(index)


# -- 2: figure 8 ----------------------------------------------------------------------------------


def figure_8() -> Cores:
    """Figure 3.7 of the thesis at (c): s1 leads again. Three of five servers have its entry of term
    2, and only s1 has its no-op of term 4."""
    logs = {"s1": log_of(2, first=2), "s2": log_of(2, first=2), "s5": log_of(3, first=2)}
    terms = {"s1": 3, "s2": 3, "s3": 3, "s4": 3, "s5": 3}
    cores = Cores("s1", "s2", "s3", "s4", "s5", logs=logs, terms=terms)
    cores.isolate("s5")
    cores["s1"].campaign()
    for _ in range(6):
        cores.handle()
        cores.deliver(lambda m: isinstance(m, VoteRequest | VoteReply))
    assert cores["s1"].role is LEADER
    # All servers receive the old entry, and none the no-op.
    for _ in range(8):
        cores.handle()
        for message in cores.drop():
            if isinstance(message, AppendRequest):
                old = tuple(e for e in message.entries if e.term < 4)
                message = AppendRequest(
                    **{f: getattr(message, f) for f in message.__struct_fields__ if f != "entries"},
                    entries=old,
                )
            cores.hand_over(message)
    return cores


def test_02_old_entries_are_not_committed_by_counting_copies() -> None:
    cores = figure_8()
    assert cores["s1"].commit_index == 0
    assert [cores.terms(s) for s in ("s2", "s3", "s4")] == [[1, 2]] * 3
    cores.crash("s1")
    cores.heal()
    cores.forget_leader()
    cores.elect("s5")
    cores.run(3)
    assert cores.terms("s3")[:2] == [1, 3]  # legal: nothing was committed
    assert cores["s5"].commit_index == cores["s5"].last_index


@without("R-31")
def test_02_without_the_rule_a_committed_entry_is_overwritten() -> None:
    cores = figure_8()
    assert cores["s1"].commit_index == 2
    cores.crash("s1")
    cores.heal()
    cores.forget_leader()
    with pytest.raises(InvariantViolated, match="differs from what is committed"):
        cores.elect("s5")


# -- 3, 4, 15, 40: votes and terms ----------------------------------------------------------------


@pytest.mark.parametrize("loses_write", [True, False], ids=["unsynced", "synced"])
def test_03_a_vote_leaves_only_once_it_is_durable(loses_write: bool) -> None:
    cores = Cores("a", "b", "c", pre_vote=False)
    if loses_write:
        cores.hold_disk("c")
    cores.cut("a", "b")
    cores["a"].campaign()
    cores.handle()
    cores.deliver()
    cores.handle()
    sent = cores.drop(lambda m: isinstance(m, VoteReply))
    assert bool(sent) is not loses_write
    cores.crash("c")
    cores.restart("c")
    cores.release_disk("c")
    cores.tick("c", n=T)
    cores.cut("b", "a")
    cores["b"].campaign()  # the same term
    cores.settle()
    assert cores["b"].term == cores["a"].term
    assert (cores["b"].role is LEADER) is loses_write


@without("S-3", "R-37")
def test_03_without_the_rule_two_leaders_win_one_term() -> None:
    cores = Cores("a", "b", "c", pre_vote=False)
    cores.check_durability = False
    cores.hold_disk("c")
    cores.cut("a", "b")
    cores.cut("b", "a")
    cores["a"].campaign()
    cores.settle()
    cores.crash("c")
    cores.restart("c")
    cores.release_disk("c")
    cores["b"].campaign()
    cores.settle()
    assert cores["a"].term == cores["b"].term
    assert cores.leaders == ["a", "b"]


@with_and_without("S-2")
def test_04_a_vote_is_kept_on_becoming_follower_in_the_same_term(in_force: bool) -> None:
    core = follower(term=1)
    core.tick(2 * T)
    core.receive(VoteReply(sender="x", receiver="f", term=2, granted=True, pre=True))
    flush(core)
    assert (core.role, core.term, core.hard_state.voted_for) == (RaftRole.CANDIDATE, 2, "f")
    core.receive(append((0, 0), term=2))
    assert core.role is FOLLOWER
    assert core.hard_state.voted_for == ("f" if in_force else "")
    flush(core)
    core.tick(T)  # now only the earlier vote can prevent another one
    core.receive(VoteRequest(sender="x", receiver="f", term=2, last_index=9, last_term=9))
    replies = [m for r in flush(core) for m in (*r.now, *r.after) if isinstance(m, VoteReply)]
    assert [reply.granted for reply in replies if not reply.pre] == [not in_force]


def test_15_a_restarted_server_waits_before_it_votes() -> None:
    """It may have heard from a leader just before, and that leader's lease relies on it (R-37)."""
    cores = Cores("a", "b", "c", pre_vote=False)
    leader = cores.elect("a")
    cores.run(2)
    assert leader.lease_read_index() is not None
    cores.isolate("a")
    for server in "bc":
        cores.crash(server)
        cores.restart(server)
    cores["b"].campaign()
    cores.settle()
    assert cores.leaders == ["a"]
    # After the wait the lease has ended too, and it votes.
    cores.tick("a", "c", n=T)
    assert leader.lease_read_index() is None
    cores.tick("b", n=2 * T)
    cores.settle()
    assert cores["b"].role is LEADER


@without("R-37")
def test_15_without_the_rule_a_lease_is_broken() -> None:
    cores = Cores("a", "b", "c", pre_vote=False)
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("a")
    for server in "bc":
        cores.crash(server)
        cores.restart(server)
    cores["b"].campaign()
    cores.settle()
    assert cores["b"].role is LEADER
    assert leader.lease_read_index() is not None  # two leaders would answer


def test_40_an_answer_with_a_raised_term_waits_for_the_term() -> None:
    core = follower(1, 1)
    core.receive(append((2, 1), 3, term=7))
    ready = core.ready()
    assert ready.hard_state == HardState(7)
    assert ready.now == ()
    assert [m.term for m in ready.after] == [7]


# -- 5, 6, 7: appends -----------------------------------------------------------------------------


@with_and_without("R-25")
def test_05_commit_ends_at_the_last_verified_entry(in_force: bool) -> None:
    core = follower(1, 1, 2, 2, 2)
    core.receive(append((1, 1), 1, term=3, commit=5))
    assert core.commit_index == (2 if in_force else 5)


@with_and_without("R-23")
def test_06_a_late_append_does_not_shorten_the_log(in_force: bool) -> None:
    core = follower(1, 1, 1, 1)
    core.receive(append((4, 1), 2, 2, 2, term=2))
    assert answer_of(core).match_index == 7
    core.receive(append((4, 1), 2, term=2))
    assert core.last_index == (7 if in_force else 5)
    assert answer_of(core).match_index == 5


def test_07_an_answer_names_the_last_entry_of_its_message() -> None:
    core = follower(1, 1, 2, 2, 2)
    core.receive(append((1, 1), 1, term=3))
    reply = answer_of(core)
    assert (reply.match_index, reply.last_index) == (2, 5)


def test_07_late_and_repeated_answers_lower_nothing() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    leader.propose([b"x", b"y"])
    cores.settle()
    before = leader.progress["b"]
    for match in (1, 2, before.match):
        leader.receive(
            AppendReply(sender="b", receiver="a", term=2, success=True, match_index=match)
        )
    for prev in (0, 1, before.match):
        leader.receive(
            AppendReply(sender="b", receiver="a", term=2, success=False, rejected_prev=prev)
        )
    after = leader.progress["b"]
    assert (after.state, after.match, after.next) == (before.state, before.match, before.next)


@without("R-24")
def test_07_without_the_rule_a_leader_counts_what_was_never_verified() -> None:
    core = follower(1, 1, 2, 2, 2)
    core.receive(append((1, 1), 1, term=3))
    assert answer_of(core).match_index == 5


# -- 8, 9: the configuration in effect -------------------------------------------------------------


def test_08_a_truncated_configuration_is_undone() -> None:
    cores = Cores("a", "b", "c", learners=["d"])
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("a")
    leader.propose_configuration(Promote(id="d", based_on=1))
    leader.propose(b"x")
    cores.settle()
    assert leader.configuration.index == 3
    cores.run(3 * T)
    cores.heal()
    cores.run(3)
    assert cores["a"].role is FOLLOWER
    assert cores["a"].configuration == configuration_of("a", "b", "c", learners="d", index=1)


def test_08_the_previous_configuration_may_be_far_back_or_in_a_snapshot() -> None:
    for count, is_compacted in ((1, False), (600, False), (600, True)):
        cores = Cores("a", "b", "c", learners=["d"])
        cores.elect("a").propose([b"x"] * count)
        cores.run(3)
        if is_compacted:
            cores.compact("a", count)
        cores.isolate("a")
        cores["a"].propose_configuration(Promote(id="d", based_on=1))
        cores.handle()
        assert cores["a"].committed_configuration_index == 1
        # After a restart, the latest configuration in the log is not known to be committed.
        cores.crash("a")
        cores.restart("a")
        assert cores["a"].configuration.index == count + 3
        cores.run(3 * T)
        cores.heal()
        cores.run(3)
        assert cores["a"].configuration.index == 1
        assert cores["a"].committed_configuration_index == 1


@without("R-40")
def test_08_without_the_rule_a_truncated_configuration_stays() -> None:
    cores = Cores("a", "b", "c", learners=["d"])
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("a")
    leader.propose_configuration(Promote(id="d", based_on=1))
    cores.run(3 * T)
    cores.heal()
    cores.run(3)
    assert cores["a"].configuration.index == 3
    assert cores.servers["a"].written.configuration.index == 1


def test_09_a_configuration_counts_from_the_moment_it_is_appended() -> None:
    """It counts on the leader and on the followers. Four voters need three copies; with the old
    list of three, two would be enough."""
    cores = Cores("a", "b", "c", learners=["d"])
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("c")
    leader.propose_configuration(Promote(id="d", based_on=1))
    cores.cut("a", "d")
    cores.settle()
    assert cores["b"].configuration.index == leader.configuration.index == 3
    assert leader.commit_index == 2  # on a and b: two of four
    cores.heal()
    cores.isolate("c")
    cores.run(2)
    assert leader.commit_index == 3  # on a, b and d


# -- 10: one voter --------------------------------------------------------------------------------


@with_and_without("R-3")
def test_10_a_single_server_acknowledges_after_its_own_sync(in_force: bool) -> None:
    cores = Cores("a")
    leader = cores.elect("a")
    cores.hold_disk("a")
    leader.propose(b"x")
    cores.handle()
    assert leader.commit_index == (2 if in_force else 3)
    assert (3 in [e.index for e in cores.servers["a"].committed]) is not in_force
    cores.release_disk("a")
    cores.handle()
    assert leader.applied_index == 3


# -- 12, 13, 14, 16: reads ------------------------------------------------------------------------


@pytest.mark.parametrize("consistent", [True, False])
def test_12_a_new_leader_does_not_answer_before_an_entry_of_its_term(consistent: bool) -> None:
    cores = Cores("a", "b", "c")
    cores.elect("a").propose(b"x")
    cores.settle()
    assert cores["b"].commit_index < cores["a"].commit_index  # b has not learned of the commit yet
    cores.tick("c", n=T)
    cores.crash("a")
    new = cores["b"]
    new.campaign()
    while new.role is not LEADER:
        cores.handle()
        cores.deliver(lambda m: isinstance(m, VoteRequest | VoteReply))
    new.read(7, consistent=consistent)
    assert new.lease_read_index() is None
    new.tick(2)
    cores.handle()
    cores.deliver(lambda m: isinstance(m, HeartbeatRequest | HeartbeatReply))
    cores.handle()
    cores.deliver(lambda m: isinstance(m, HeartbeatRequest | HeartbeatReply))
    cores.handle()
    assert cores.servers["b"].reads == []
    cores.settle()
    cores.run(2)
    assert [r.context for r in cores.servers["b"].reads] == [7]
    assert cores.servers["b"].reads[0].index >= 4  # the no-op, which follows the acknowledged write


@without("R-34")
def test_12_without_the_rule_the_answer_is_stale() -> None:
    cores = Cores("a", "b", "c")
    cores.elect("a").propose(b"x")
    cores.settle()
    cores.tick("c", n=T)
    cores.crash("a")
    new = cores["b"]
    new.campaign()
    while new.role is not LEADER:
        cores.handle()
        cores.deliver(lambda m: isinstance(m, VoteRequest | VoteReply))
    new.read(7, consistent=True)
    new.tick(2)
    cores.handle()
    cores.deliver(lambda m: isinstance(m, HeartbeatRequest))
    cores.handle()
    cores.deliver(lambda m: isinstance(m, HeartbeatReply))
    cores.handle()
    assert [r.index for r in cores.servers["b"].reads] == [new.commit_index]
    assert new.commit_index < 3  # "x" was acknowledged at 3


def test_13_the_lease_counts_from_the_sending_of_the_round() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(1)
    cores.tick("a")  # sends the next round
    cores.handle()
    cores.isolate("b", "c")
    cores.tick("a", n=10)
    cores.handle()
    cores.heal()
    sent = cores.drop(lambda m: isinstance(m, HeartbeatRequest) and m.round == 2)
    for message in sent:
        cores.hand_over(message)
    cores.drop()
    cores.handle()
    cores.deliver()  # replies to a round from ten ticks ago
    assert leader.lease_read_index() is not None
    cores.tick("a", n=6)
    assert leader.lease_read_index() is not None
    cores.tick("a")  # 17 ticks after it was sent: T less the margin
    assert leader.lease_read_index() is None


def test_13_a_pause_voids_the_lease() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    leader.clock_jumped()
    assert leader.lease_read_index() is None
    cores["b"].clock_jumped()  # no effect on a follower
    leader.read(7, consistent=False)  # falls back to a round
    cores.isolate("a")
    cores.settle()
    assert cores.servers["a"].reads == []
    cores.heal()
    cores.run(4)
    assert leader.lease_read_index() is not None


@pytest.mark.parametrize("rule", ["R-36", "R-37"])
def test_13_without_the_rule_a_paused_leader_trusts_its_old_lease(rule: str) -> None:
    with without(rule):
        cores = Cores("a", "b", "c")
        leader = cores.elect("a")
        cores.run(2)
        if rule == "R-37":
            leader.clock_jumped()
        else:
            cores.isolate("b", "c")
            cores.tick("a", n=18)
    assert leader.lease_read_index() is not None


@with_and_without("R-48")
def test_14_the_lease_ends_with_a_transfer(in_force: bool) -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    leader.transfer("b")
    assert (leader.lease_read_index() is None) is in_force
    late = []
    for _ in range(T + 5):
        cores.tick()
        cores.handle()
        late += cores.drop(lambda m: isinstance(m, TimeoutNow))
        cores.settle()
    assert {m.receiver for m in late} == {"b"}
    # The transfer was given up, but a timeout-now is still in flight: no more leases in this term.
    assert leader.role is LEADER
    leader.propose(b"x")
    assert (leader.lease_read_index() is None) is in_force
    leader.read(7, consistent=False)
    cores.settle()
    assert [r.context for r in cores.servers["a"].reads] == [7]
    cores.hand_over(late[0])
    cores.settle()
    assert cores["b"].role is LEADER


def test_14_the_lease_returns_if_no_timeout_now_was_sent() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("b")
    leader.propose(b"x")
    leader.transfer("b")
    cores.run(2)
    assert leader.lease_read_index() is None
    cores.run(T)
    assert leader.lease_read_index() is not None


def test_14_a_second_failed_transfer_does_not_bring_the_lease_back() -> None:
    """The timeout-now of the first transfer may still arrive, seconds late."""
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("b")
    leader.transfer("b")
    cores.run(T + 2)
    leader.propose(b"x")
    leader.transfer("b")
    cores.run(T + 2)
    assert cores.leaders == ["a"]
    assert leader.lease_read_index() is None


def test_15_a_removed_leader_has_no_lease() -> None:
    """The only voter that is left leads at once if it restarts."""
    cores = Cores("a", "b")
    leader = cores.elect("a")
    cores.run(2)
    _, index = leader.propose_configuration(Remove(id="a", based_on=leader.configuration.index))
    for _ in ("append", "reply"):
        cores.handle()
        cores.deliver()
    assert (cores.leaders, leader.commit_index) == (["a"], index)
    assert leader.lease_read_index() is None


def test_16_answers_to_earlier_heartbeats_confirm_nothing() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(1)
    cores.tick("a")
    cores.handle()
    cores.deliver()
    cores.handle()  # the replies are in flight
    leader.read(7, consistent=True)
    cores.isolate("a")
    late = cores.drop(lambda m: isinstance(m, HeartbeatReply))
    cores.heal()
    assert late
    for message in late:
        cores.hand_over(message)
    cores.handle()
    assert cores.servers["a"].reads == []
    cores.settle()
    assert [r.context for r in cores.servers["a"].reads] == [7]


def test_16_answers_of_an_earlier_leadership_confirm_nothing() -> None:
    cores = Cores("a", "b", "c")
    cores.elect("a")
    cores.run(5)
    cores.tick("a", n=2)
    cores.handle()
    cores.deliver()
    cores.handle()
    late = cores.drop(lambda m: isinstance(m, HeartbeatReply))
    assert late[0].round > 1
    cores["a"].transfer("b")
    cores.settle()
    cores["b"].transfer("a")
    cores.settle()
    leader = cores["a"]
    leader.read(7, consistent=True)
    for message in late:
        cores.hand_over(message)
    cores.handle()
    assert cores.servers["a"].reads == []


@without("R-35")
def test_16_without_the_rule_a_deposed_leader_answers() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("a")
    cores.run(2 * T + 5, "b", "c")
    assert set(cores.leaders) > {"a"}
    leader.read(7, consistent=True)
    cores.handle()
    assert [r.context for r in cores.servers["a"].reads] == [7]


# -- 17, 18, 19, 20, 21: disruptive servers -------------------------------------------------------


@with_and_without("R-18")
def test_17_a_server_whose_term_ran_ahead_is_not_locked_out(in_force: bool) -> None:
    cores = Cores("a", "b", "c", pre_vote=False)
    cores.elect("a")
    cores.run(2)
    cores.isolate("c")
    cores.run(10 * T)
    ahead = cores["c"].term
    cores.crash("c")
    cores.restart("c", pre_vote=True)
    assert ahead > cores["a"].term + 3
    cores.heal()
    cores.run(10 * T)
    (leader,) = cores.leaders
    cores[leader].propose(b"x")
    cores.run(2)
    caught_up = cores["c"].commit_index == cores[leader].commit_index
    assert caught_up is in_force


def test_18_a_partial_partition_does_not_cause_endless_elections() -> None:
    """c cannot reach the leader a, but reaches b. It must not depose a again and again."""
    cores = Cores("a", "b", "c")
    cores.elect("a")
    cores.run(2)
    cores.cut("a", "c")
    cores.cut("c", "a")
    term = cores["a"].term
    for _ in range(100):
        cores.run(T)
        (leader,) = cores.leaders
        cores[leader].propose(b"x")
    assert max(cores[s].term for s in "abc") <= term + 1
    assert cores[leader].commit_index >= 100


def test_19_a_leader_without_replies_steps_down() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    cores.cut("b", "a")
    cores.cut("c", "a")
    cores.run(T)
    assert leader.role is FOLLOWER
    cores.run(3 * T)
    (new,) = cores.leaders
    assert new in "bc"


@pytest.mark.parametrize(("missing", "check_quorum"), [(["R-17"], True), ([], False)])
def test_19_without_the_rule_it_stays_leader(missing: list[str], check_quorum: bool) -> None:
    with without(*missing):
        cores = Cores("a", "b", "c", check_quorum=check_quorum)
        leader = cores.elect("a")
        cores.run(2)
        cores.cut("b", "a")
        cores.cut("c", "a")
        cores.run(10 * T)
    assert leader.role is LEADER


def test_20_a_leader_with_a_stuck_disk_steps_down_and_hands_over() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    cores.hold_disk("a")
    leader.propose(b"x")
    cores.run(T)
    assert leader.role is LEADER
    cores.run(2)
    assert leader.role is FOLLOWER
    (new,) = cores.leaders
    cores[new].propose(b"y")
    cores.run(10 * T)
    assert cores.leaders == [new]  # a does not campaign while its disk hangs
    assert cores[new].commit_index == cores[new].last_index
    cores.release_disk("a")
    cores.run(3)
    assert cores["a"].commit_index == cores[new].commit_index


def test_20_a_follower_with_a_stuck_disk_takes_no_entries_and_does_not_campaign() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    cores.hold_disk("c")
    for _ in range(3 * T):
        leader.propose(b"x")
        cores.run(1)
    assert leader.commit_index >= 3 * T - 1  # b is enough
    assert cores["c"].last_index < 2 * T
    cores.isolate("c")
    cores.run(5 * T)
    assert cores["c"].role is FOLLOWER
    assert cores["c"].leader_id is None
    cores.heal()
    cores.release_disk("c")
    cores.run(5)
    assert cores["c"].last_index == leader.last_index


@without("R-29")
def test_20_without_the_rule_it_stays_leader() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.hold_disk("a")
    leader.propose(b"x")
    cores.run(10 * T)
    assert leader.role is LEADER


@pytest.mark.parametrize("pre_vote", [True, False])
def test_21_a_removed_server_that_missed_its_removal_is_harmless(pre_vote: bool) -> None:
    cores = Cores("a", "b", "c", "d", pre_vote=pre_vote)
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("d")
    leader.propose_configuration(Remove(id="d", based_on=1))
    cores.run(5 * T)
    assert "d" not in leader.progress
    cores.heal()
    cores.run(20 * T)
    assert cores.leaders == ["a"]
    assert leader.term == 2


# -- 22, 23: membership ---------------------------------------------------------------------------


def test_22_a_removed_leader_does_not_count_itself_and_leaves_after_the_commit() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("c")
    leader.propose_configuration(Remove(id="a", based_on=1))
    cores.run(2)
    # Its own copy and b's would be a majority of the three old voters, but only b's counts among
    # the two new ones.
    assert leader.commit_index == 2
    assert leader.role is LEADER
    leader.propose(b"x")
    cores.heal()
    cores.run(3)
    assert leader.role is FOLLOWER
    (new,) = cores.leaders
    assert new in "bc"
    assert min(cores[s].commit_index for s in "bc") >= 4
    assert cores["a"].commit_index >= 3  # a learns of the commit too
    cores.run(5 * T)
    assert cores["a"].role is FOLLOWER


def test_22_a_removed_leader_refuses_proposals() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    leader.propose_configuration(Remove(id="a", based_on=1))
    cores.handle()
    cores.deliver()
    cores.handle()
    cores.deliver()
    assert leader.commit_index == 3
    with pytest.raises(Unavailable, match="transferred to another server"):
        leader.propose(b"x")


def test_22_a_leader_that_crashes_right_after_its_removal_leaves_a_working_cluster() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    leader.propose_configuration(Remove(id="a", based_on=1))
    cores.handle()
    cores.deliver()
    cores.crash("a")
    cores.run(5 * T)
    (new,) = cores.leaders
    assert cores[new].configuration.servers == configuration_of("b", "c").servers
    assert cores[new].commit_index == cores[new].last_index


@without("R-44")
def test_22_without_the_rule_it_leaves_before_the_commit() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    leader.propose_configuration(Remove(id="a", based_on=1))
    assert leader.role is FOLLOWER
    assert leader.commit_index == 2


@pytest.mark.parametrize("kind", [Remove, Demote])
def test_22_a_server_that_an_uncommitted_change_removes_can_lead(
    kind: type[Remove] | type[Demote],
) -> None:
    """Only a has the entry that changes {a, b} to {b}, so b cannot win against a's longer log."""
    cores = Cores("a", "b")
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("a")
    leader.propose_configuration(kind(id="a", based_on=1))
    cores.run(2 * T)
    assert cores.leaders == []
    cores.heal()
    cores.run(10 * T)
    assert cores.leaders == ["b"]
    assert cores["b"].configuration.index == 3
    assert cores["a"].role is FOLLOWER
    # Once that is committed, it never campaigns again.
    cores.isolate("a")
    cores.run(5 * T)
    assert cores["a"].role is FOLLOWER


@with_and_without("R-45")
def test_23_a_learner_counts_in_no_quorum(in_force: bool) -> None:
    cores = Cores("a", "b", learners=["c"])
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("b")
    leader.propose(b"x")
    cores.settle()
    assert (leader.commit_index < leader.last_index) is in_force
    leader.read(7, consistent=True)
    cores.run(2)
    assert (cores.servers["a"].reads == []) is in_force
    cores.run(T)
    assert (leader.role is FOLLOWER) is in_force


@with_and_without("R-43")
def test_23_an_empty_learner_is_not_promoted(in_force: bool) -> None:
    cores = Cores("a", outsiders="b", max_trailing_for_promotion=5)
    leader = cores.elect("a")
    leader.propose([b"x"] * 20)
    cores.handle()
    leader.propose_configuration(AddLearner(id="b", based_on=1, address="b:8300"))
    cores.cut("a", "b")
    cores.handle()
    promotion = Promote(id="b", based_on=leader.configuration.index, force=True)
    if in_force:
        with pytest.raises(ChangeRejected, match="23 entries behind"):
            leader.propose_configuration(promotion)
    else:
        leader.propose_configuration(promotion)
        cores.settle()
        assert leader.commit_index < leader.last_index  # a leader that can no longer commit
        return
    cores.heal()
    cores.run(3)
    leader.propose_configuration(promotion)
    cores.settle()
    assert leader.commit_index == leader.last_index


# -- 24: snapshots --------------------------------------------------------------------------------


def snapshot(index: int, term: int) -> SnapshotMeta:
    return SnapshotMeta(f"{term}-{index}", index, term, configuration_of("f", "l", "x", index=1))


@with_and_without("R-52")
def test_24_an_old_snapshot_changes_nothing(in_force: bool) -> None:
    core = follower(1, 1, 1, 1, 1)
    core.receive(append((5, 1), term=1, commit=4))
    flush(core)
    core.snapshot_received(snapshot(3, 1), "l")
    (ready,) = flush(core)
    assert (ready.snapshot is None) is in_force
    assert core.commit_index == (4 if in_force else 3)
    assert core.last_index == (5 if in_force else 3)
    if in_force:
        (reply,) = ready.now
        assert isinstance(reply, AppendReply)
        assert reply.match_index == 4


def test_24_a_snapshot_of_entries_in_the_log_only_raises_the_commit_index() -> None:
    core = follower(1, 1, 1, 1, 1)
    core.snapshot_received(snapshot(3, 1), "l")
    ready, *_ = flush(core)
    assert ready.snapshot is None
    assert (core.commit_index, core.last_index) == (3, 5)
    (reply,) = ready.now
    assert isinstance(reply, AppendReply)
    assert reply.match_index == 3


def test_24_a_newer_snapshot_replaces_log_and_configuration() -> None:
    core = follower(1, 1, 1, 2, 2)
    core.receive(append((1, 1), 1, 3, term=3))
    newer = SnapshotMeta("3-9", 9, 3, configuration_of("f", "l", index=8))
    core.snapshot_received(newer, "l")
    ready = core.ready()
    assert (ready.snapshot, ready.entries) == (newer, ())
    assert [m.match_index for m in ready.after if isinstance(m, AppendReply)] == [3, 9]
    assert core.configuration == newer.configuration
    assert (core.commit_index, core.last_index, core.applied_index) == (9, 9, 0)
    core.persisted(ready.token)
    assert (core.durable_index, core.applied_index) == (9, 9)


def test_24_a_leader_installs_nothing() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    leader.snapshot_received(snapshot(9, 1), "b")
    assert leader.last_index == 2


# -- 30: disks that were wiped or restored --------------------------------------------------------


def lagging(**settings: Any) -> tuple[Cores, int]:
    """Voters a, b and c, with an entry committed on a and c only, and its index."""
    cores = Cores("a", "b", "c", **settings)
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("b")
    ((_, index),) = leader.propose(b"x")
    cores.run(2)
    assert leader.commit_index == index
    return cores, index


@pytest.mark.parametrize("last_index", [0, 1, 2], ids=["wiped", "put back", "put back later"])
def test_30_a_server_with_a_lost_disk_elects_no_leader_without_its_entries(
    last_index: int,
) -> None:
    cores, index = lagging()
    cores.crash("a")
    cores.lose_disk("c", last_index=last_index, quarantined=True)
    cores.heal()
    cores.run(5 * T, "b", "c")
    assert cores.leaders == []
    assert cores["c"].term == (1 if last_index == 1 else cores.servers["c"].synced_hard_state.term)
    cores.restart("a")
    cores.run(5 * T)
    (leader,) = cores.leaders
    assert cores.servers[leader].committed[index - 1].data == b"x"


def test_30_without_silence_the_entry_is_lost() -> None:
    cores, index = lagging()
    cores.crash("a")
    cores.lose_disk("c", quarantined=False)
    cores.heal()
    cores.run(5 * T, "b", "c")
    assert cores.leaders == ["b"]
    assert cores["b"].commit_index >= index
    assert all(entry.data != b"x" for entry in cores.servers["b"].committed)


def test_30_it_votes_for_candidates_that_have_all_its_entries() -> None:
    """It has asked the other servers for their positions, so it takes part although a is down."""
    cores, index = lagging()
    position = LogPosition(cores["a"].term, index)
    term = cores["a"].term
    cores.crash("a")
    cores.lose_disk("c", last_index=1, quarantined=True)
    cores["c"].resume(term, position)
    assert cores["c"].hard_state == HardState(term, ABSTAINS)
    cores.heal()
    cores.run(6 * T, "b", "c")
    assert cores.leaders == []
    cores.restart("a")
    cores.isolate("b")
    cores.run(6 * T)
    assert cores.leaders == ["a"]
    assert cores.servers["c"].committed[index - 1].data == b"x"


def test_30_it_does_not_vote_while_an_election_with_its_lost_vote_may_run() -> None:
    cores = Cores("a", "b", "c", pre_vote=False, check_quorum=False)
    cores.lose_disk("c", last_index=1, quarantined=True)
    cores["c"].resume(1, LogPosition(1, 1))
    cores["c"].campaign()
    assert cores["c"].role is FOLLOWER
    cores.isolate("a")
    cores["b"].campaign()
    cores.settle()
    assert cores.leaders == []
    cores.tick("c", n=2 * T)
    cores["b"].campaign()
    cores.settle()
    assert cores.leaders == ["b"]


def test_30_a_shortened_log_counts_only_after_it_is_filled_again() -> None:
    """c acknowledges x, which a has not synced. Then c's disk returns to an earlier state."""
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    cores.isolate("b")
    cores.hold_disk("a")
    ((_, index),) = leader.propose(b"x")
    cores.settle()
    assert leader.progress["c"].match == index
    cores.lose_disk("c", last_index=1, quarantined=False)
    cores.cut("a", "c")
    cores.release_disk("a")
    cores.settle()
    assert leader.commit_index < index
    cores.heal()
    cores.isolate("b")
    cores.run(3)
    assert leader.commit_index == index
    assert cores.terms("c") == cores.terms("a")


def test_30_an_unsent_heartbeat_does_not_reach_the_next_process() -> None:
    """A step counts its ticks before it learns of the lost connection."""
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    cores.run(2)
    leader.tick(leader.config.heartbeat_ticks)
    leader.unreachable("b")
    heartbeats = [m for m in leader.ready().now if isinstance(m, HeartbeatRequest)]
    assert {m.commit_index for m in heartbeats if m.receiver == "b"} == {0}


def test_30_a_late_first_answer_of_an_earlier_process_does_not_count() -> None:
    cores = Cores("a", "b", "c")
    leader = cores.elect("a")
    leader.unreachable("b")
    cores.handle()
    cores.deliver()
    cores.handle()
    (late,) = cores.drop(lambda m: isinstance(m, AppendReply) and m.sender == "b")
    leader.unreachable("b")
    cores.hand_over(late)
    assert leader.progress["b"].match == 0


def test_30_a_learner_is_promoted_only_after_it_has_the_entry_that_adds_it() -> None:
    cores = Cores("a", outsiders=["b"])
    leader = cores.elect("a")
    cores.cut("a", "b")
    leader.propose_configuration(AddLearner(id="b", address="b:1", based_on=1))
    cores.run(2)
    based_on = leader.configuration.index
    with pytest.raises(ChangeRejected, match="has not confirmed yet that it is a member"):
        leader.propose_configuration(Promote(id="b", based_on=based_on))
    cores.heal()
    cores.run(3)
    leader.propose_configuration(Promote(id="b", based_on=based_on))


# -- 33, 34: windows and backtracking -------------------------------------------------------------


def test_33_a_lost_window_does_not_stall() -> None:
    cores = Cores("a", "b", "c", max_entries_per_append=1, max_inflight_messages=8)
    leader = cores.elect("a")
    cores.run(1)
    leader.propose([b"x"] * 8)
    cores.handle()
    cores.drop()
    assert leader.progress["b"].inflight == 8
    cores.run(10)
    assert cores["b"].last_index == leader.last_index == leader.commit_index


@without("R-27")
def test_33_without_the_rule_it_stalls() -> None:
    cores = Cores("a", "b", "c", max_entries_per_append=1, max_inflight_messages=8)
    leader = cores.elect("a")
    cores.run(1)
    leader.propose([b"x"] * 8)
    cores.handle()
    cores.drop()
    cores.run(10 * T)
    assert leader.commit_index < leader.last_index


def test_33_a_heartbeat_reply_causes_one_empty_append_and_delays_no_entry() -> None:
    cores = Cores("a", "b")
    leader = cores.elect("a")
    cores.run(1)
    leader.propose([b"unanswered"])
    cores.handle()
    cores.drop()
    leader.receive(HeartbeatReply(sender="b", receiver="a", term=leader.term))
    leader.propose([b"in the same step"])
    cores.handle()
    assert [len(m.entries) for m in cores.network if isinstance(m, AppendRequest)] == [0, 1]


def test_33_reordered_appends_cost_one_probe() -> None:
    cores = Cores("a", "b", max_entries_per_append=1)
    leader = cores.elect("a")
    cores.run(1)
    leader.propose([b"x"] * 200)
    cores.handle()
    appends = cores.drop(lambda m: isinstance(m, AppendRequest))
    assert len(appends) == 200
    for message in reversed(appends):
        cores.hand_over(message)
    cores.handle()
    refusals = [m for m in cores.network if isinstance(m, AppendReply) and not m.success]
    assert len(refusals) == 199
    for message in cores.drop():
        cores.hand_over(message)
    cores.handle()
    resent = [m for m in cores.network if isinstance(m, AppendRequest)]
    assert len([m for m in resent if not m.entries]) == 0
    cores.settle()
    assert leader.progress["b"].state is ProgressState.REPLICATE
    assert leader.commit_index == leader.last_index == 202


class LongLog(MemoryLog):
    """A log that is defined by (term, number of entries) pairs and stores no entries."""

    def __init__(self, *shape: tuple[int, int]) -> None:
        super().__init__()
        self._shape = shape
        self._last = sum(count for _, count in shape)

    def last_index(self) -> int:
        return self._last

    def term(self, index: int) -> int | None:
        if not 0 < index <= self._last:
            return 0 if index == 0 else None
        for term, count in self._shape:
            if index <= count:
                return term
            index -= count
        return None

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        return [
            Entry(i, self.term(i) or 0, EntryKind.COMMAND) for i in range(low, min(high, low + 9))
        ]


def probes(mine: LongLog, theirs: LongLog) -> int:
    """Number of appends that the leader of `mine` sends until a follower with `theirs` accepts."""
    voters = configuration_of("f", "l")
    term = max(mine.term(mine.last_index()) or 0, theirs.term(theirs.last_index()) or 0)
    leader, other = (
        RaftCore(RaftConfig(id=i), log, HardState(term), voters, 0, random.Random(1))
        for i, log in (("l", mine), ("f", theirs))
    )
    leader.campaign()
    for round_ in itertools.count():
        for sender, receiver in ((leader, other), (other, leader)):
            for message in [m for r in flush(sender) for m in (*r.now, *r.after)]:
                if isinstance(message, AppendReply) and message.success:
                    return round_
                receiver.receive(message)
        if leader.role is not LEADER:
            round_ = 0
        assert round_ < 50
    raise AssertionError


@pytest.mark.parametrize(
    ("mine", "theirs"),
    [
        pytest.param([(1, 10), (5, 1_000_000)], [(1, 10), (2, 300_000), (3, 300_000), (4, 400_000)],
                     id="a million entries over three terms"),
        pytest.param([(1, 10), (3, 400_000), (5, 600_000)], [(1, 10), (2, 500_000), (4, 500_000)],
                     id="terms in turn"),
        pytest.param([(1, 1_000_000)], [(1, 10)], id="far behind"),
        pytest.param([(1, 10), (9, 1)], [(1, 1_000_000)], id="far ahead"),
    ],
)  # fmt: skip
def test_34_backtracking_costs_a_round_per_term(
    mine: list[tuple[int, int]], theirs: list[tuple[int, int]]
) -> None:
    # Two rounds of pre-votes and votes come first.
    assert probes(LongLog(*mine), LongLog(*theirs)) <= 2 + 5


@without("R-26")
def test_34_without_the_rule_it_costs_a_round_per_entry() -> None:
    shapes = [(1, 10), (5, 30)], [(1, 10), (2, 30)]
    assert probes(*(LongLog(*s) for s in shapes)) > 30


# -- 35, 39 ---------------------------------------------------------------------------------------


def test_35_term_and_index_show_the_outcome_of_a_proposal() -> None:
    """A proposal is refused before the append, or appended at (term, index). The entry that is
    later committed at this index shows whether it took effect, whichever server leads then
    (R-66)."""
    cores = Cores("a", "b", "c")
    with pytest.raises(NotLeader):
        cores["b"].propose(b"nothing was done")
    leader = cores.elect("a")
    cores.run(2)
    ((kept_term, kept_index),) = leader.propose(b"kept")
    cores.handle()
    cores.deliver(lambda m: m.receiver == "b")
    cores.handle()  # b has it durably; its reply is lost with the leader
    cores.crash("a")
    cores.drop()
    cores.run(5 * T)
    (new,) = cores.leaders
    assert new == "b"
    committed = {e.index: e for e in cores.servers["b"].committed}
    assert (committed[kept_index].term, committed[kept_index].data) == (kept_term, b"kept")
    # This proposal reaches no other server, so another entry is committed at its index.
    cores.isolate("b")
    ((lost_term, lost_index),) = cores["b"].propose(b"lost")
    cores.settle()
    cores.restart("a")
    cores.run(5 * T)
    cores.heal()
    cores.run(5)
    committed = {e.index: e for e in cores.servers["b"].committed}
    assert committed[lost_index].term != lost_term


def test_39_equal_clocks_do_not_split_votes_without_end() -> None:
    cores = Cores("a", "b", "c", "d", "e")
    for _ in range(10 * T):
        cores.tick()
        cores.handle()
        cores.deliver()
        if cores.leaders:
            return
    raise AssertionError("no leader within 10 T")


@without("R-13")
def test_39_without_the_rule_they_do() -> None:
    cores = Cores("a", "b")
    for _ in range(20 * T):
        cores.tick()
        for _ in range(4):
            cores.handle()
            cores.deliver()
    assert cores.leaders == []


def test_a_follower_that_hears_its_leader_grants_no_pre_vote() -> None:
    cores = Cores("a", "b", "c")
    term = cores.elect("a").term
    cores.run(2)
    follower = cores["b"]
    follower.receive(
        VoteRequest(sender="c", receiver="b", term=term + 1, last_index=9, last_term=term, pre=True)
    )
    assert not follower.has_ready() or "granted=True" not in repr(follower.ready())
