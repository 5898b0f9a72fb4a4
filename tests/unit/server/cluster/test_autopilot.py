"""Autopilot: health, promotion and removal of servers. Source: consensus.md, section 12."""

import asyncio
import re
from collections.abc import Callable
from dataclasses import dataclass, field

import msgspec
import pytest

from registry.calls.cluster import ReplicationSample
from registry.errors import NotLeader, Unavailable
from registry.raft.membership import ConfigChange, Promote, Remove, next_configuration
from registry.raft.messages import Configuration, Peer, VotingRole
from registry.raft.shell.reports import EngineHealth, FollowerView
from registry.server.cluster import autopilot
from registry.server.cluster.autopilot import (
    DEFAULT_SETTINGS,
    Autopilot,
    AutopilotInput,
    failure_tolerance,
    health_error,
    min_quorum,
    next_removal,
)
from registry.server.peers.members import servers_of
from registry.state.operator import NO_MIN_QUORUM, AutopilotSettings
from registry.values.members import Member, MemberStatus
from support.gossip.pool import FakePool, server_id, server_member
from support.timing.waiting import until

ALIVE = MemberStatus.ALIVE
LEFT = MemberStatus.LEFT
FAILED = MemberStatus.FAILED
WELL = FollowerView(match=1000, match_term=4, silence_ms=0, is_voter=True, has_replied=True)
SECOND_NS = 1_000_000_000


def settings(**changes: object) -> AutopilotSettings:
    return msgspec.structs.replace(DEFAULT_SETTINGS, **changes)


@dataclass
class Cluster:
    """A leader "a" at entry 1000 of term 4, with followers that a test can make unhealthy.

    A server that is not alive in gossip does not answer the leader either, unless it is in
    `slandered`.
    """

    roles: dict[str, VotingRole]
    pool: FakePool
    followers_seen: dict[str, FollowerView]
    settings: AutopilotSettings = DEFAULT_SETTINGS
    slandered: str = ""
    configuration: Configuration = field(init=False)
    changes: list[ConfigChange] = field(default_factory=list)
    error: Exception | None = None
    now_s: float = 1000.0
    server_id: str = server_id("a")
    last_index: int = 1000
    commit_index: int = 1000
    last_term: int = 4
    engine_health: EngineHealth = field(default_factory=EngineHealth)

    def __post_init__(self) -> None:
        servers = tuple(
            Peer(server_id(name), f"{name}:8300", role) for name, role in self.roles.items()
        )
        self.configuration = Configuration(servers, 5)
        self.can_detect_failures = asyncio.Event()
        self.can_detect_failures.set()
        self.name_of = str
        self.autopilot = Autopilot(
            "dc1",
            self,
            self.pool,
            lambda: self.settings,
            self.may_vote,
            monotonic=lambda: self.now_s,
            wall_ms=lambda: int(self.now_s * 1000) + 1_600_000_000_000,
        )

    async def may_vote(self, server_id: str) -> bool:
        return True

    def followers(self) -> dict[str, FollowerView]:
        return {
            server_id(name): view if self._answers(name) else seen(silence_ms=10_000)
            for name, view in self.followers_seen.items()
        }

    def _answers(self, name: str) -> bool:
        return name in self.slandered or any(
            member.status is ALIVE and member.tags["id"] == server_id(name)
            for member in self.pool.members()
        )

    async def change_configuration(self, change: ConfigChange) -> None:
        if self.error is not None:
            raise self.error
        following = next_configuration(self.configuration, change)
        self.configuration = Configuration(following.servers, self.configuration.index + 1)
        self.changes.append(change)

    def member(self, name: str, status: MemberStatus, **tags: str) -> None:
        self.pool.put(server_member(name, status, tags=tags))

    async def spend(self, seconds: float, *, step_s: float = 2.0) -> None:
        """Advance the clock, with a health check every two seconds."""
        for _ in range(round(seconds / step_s)):
            self.now_s += step_s
            self.autopilot.report()


def fake_cluster(voters: str, learners: str = "") -> Cluster:
    roles = dict.fromkeys(voters, VotingRole.VOTER) | dict.fromkeys(learners, VotingRole.LEARNER)
    return Cluster(
        roles,
        FakePool(*(server_member(name) for name in voters + learners)),
        {name: WELL for name in voters + learners if name != "a"},
    )


def seen(**changes: int) -> FollowerView:
    return msgspec.structs.replace(WELL, **changes)


class TestHealth:
    @pytest.mark.parametrize(
        ("follower", "member", "expected"),
        [
            pytest.param(WELL, server_member("b"), True, id="well"),
            pytest.param(WELL, server_member("b", FAILED), False, id="failed"),
            pytest.param(WELL, server_member("b", LEFT), False, id="left"),
            pytest.param(WELL, server_member("x"), False, id="not-in-gossip"),
            pytest.param(None, server_member("b"), False, id="not-followed"),
            pytest.param(
                seen(match=0, match_term=0), server_member("b"), False, id="nothing-known"
            ),
            pytest.param(seen(silence_ms=200), server_member("b"), True, id="just-in-time"),
            pytest.param(seen(silence_ms=201), server_member("b"), False, id="silent"),
            pytest.param(seen(match=750), server_member("b"), True, id="trailing-just-so"),
            pytest.param(seen(match=749), server_member("b"), False, id="trailing"),
            pytest.param(seen(match_term=3), server_member("b"), False, id="older-term"),
        ],
    )
    def test_a_follower(
        self, follower: FollowerView | None, member: Member, expected: bool
    ) -> None:
        inputs = AutopilotInput(
            settings=DEFAULT_SETTINGS,
            leader_id=server_id("a"),
            last_index=1000,
            last_term=4,
            configuration=fake_cluster("ab").configuration,
            followers={} if follower is None else {server_id("b"): follower},
            members=servers_of([member], "dc1"),
        )
        assert (health_error(inputs, server_id("b")) is None) is expected

    def test_the_leader_is_healthy_while_gossip_shows_it_alive(self) -> None:
        three = fake_cluster("abc")
        assert three.autopilot.report().servers[0].healthy
        three.member("a", FAILED)
        assert not three.autopilot.report().servers[0].healthy

    @pytest.mark.parametrize(
        ("voters", "ill", "expected"),
        [
            pytest.param("a", "", 0, id="one"),
            pytest.param("ab", "", 0, id="two"),
            pytest.param("abc", "", 1, id="three"),
            pytest.param("abc", "b", 0, id="three-one-ill"),
            pytest.param("abcde", "", 2, id="five"),
            pytest.param("abcde", "b", 1, id="five-one-ill"),
            pytest.param("abcde", "bcde", 0, id="never-below-none"),
        ],
    )
    def test_failure_tolerance(self, voters: str, ill: str, expected: int) -> None:
        some = fake_cluster(voters, "xy")
        for name in ill:
            some.member(name, FAILED)
        report = some.autopilot.report()
        assert report.failure_tolerance == expected
        assert report.healthy is not bool(ill)

    @pytest.mark.parametrize(("ill", "expected"), [("", 2), ("b", 1), ("bc", 0)])
    def test_one_voter_is_enough_on_an_engine(self, ill: str, expected: int) -> None:
        some = fake_cluster("abc", "xy")
        for name in ill:
            some.member(name, FAILED)
        assert failure_tolerance(some.autopilot.report().servers, "etcd") == expected

    async def test_the_report(self) -> None:
        some = fake_cluster("ab", "c")
        some.followers_seen["b"] = seen(match=990, silence_ms=50)
        some.autopilot.report()
        await some.spend(6)
        some.member("c", FAILED)
        a, b, c = some.autopilot.report().servers
        assert (a.name, a.leader, a.voter, a.last_contact_ms) == ("a", True, True, 0)
        assert (a.last_term, a.last_index) == (4, 1000)
        assert (b.address, b.version, b.serf_status) == ("b:8300", "1.8.4", "alive")
        assert (b.leader, b.last_contact_ms, b.last_term, b.last_index) == (False, 50, 4, 990)
        assert (c.serf_status, c.healthy, c.voter) == ("failed", False, False)
        # A change of health restarts the time.
        assert c.stable_since_ms - b.stable_since_ms == 6000

    async def test_a_delay_is_brief_until_it_has_lasted(self) -> None:
        some = fake_cluster("abc")
        for name, silence_ms in (("b", 300), ("c", 5000)):
            some.followers_seen[name] = seen(silence_ms=silence_ms)
        found = [(each.healthy, each.is_briefly_late) for each in some.autopilot.report().servers]
        assert found == [(True, False), (False, True), (False, False)]
        await some.spend(4)
        assert not any(each.is_briefly_late for each in some.autopilot.report().servers)

    @pytest.mark.parametrize(("has_replied", "contact_ms"), [(True, 7000), (False, -1)])
    def test_the_last_contact_outlasts_the_connection(self, has_replied, contact_ms) -> None:
        some = fake_cluster("ab")
        some.followers_seen["b"] = seen(match=0, silence_ms=7000, has_replied=has_replied)
        assert some.autopilot.report().servers[1].last_contact_ms == contact_ms

    def test_the_report_of_a_server_without_contact(self) -> None:
        some = fake_cluster("ab")
        some.followers_seen.clear()
        del some.pool.by_name["b"]
        b = some.autopilot.report().servers[1]
        assert (b.name, b.version, b.serf_status) == ("", "", "none")
        assert (b.last_contact_ms, b.last_index, b.healthy) == (-1, 0, False)


class TestPromotion:
    async def test_a_learner_becomes_a_voter_when_it_was_healthy_long_enough(self) -> None:
        some = fake_cluster("a", "b")
        some.autopilot.report()
        await some.spend(8)
        await some.autopilot.act()
        assert some.changes == []
        await some.spend(2)
        await some.autopilot.act()
        assert some.changes == [Promote(id=server_id("b"), based_on=5)]

    async def test_an_unhealthy_moment_restarts_the_waiting_time(
        self, caplog: pytest.LogCaptureFixture
    ) -> None:
        caplog.set_level("INFO", "registry")
        some = fake_cluster("a", "b")
        some.autopilot.report()
        await some.spend(8)
        some.followers_seen["b"] = seen(silence_ms=900)
        await some.spend(2)
        some.followers_seen["b"] = WELL
        await some.spend(10)
        await some.autopilot.act()
        assert some.changes == []
        await some.spend(2)
        await some.autopilot.act()
        assert len(some.changes) == 1
        assert re.findall(r"server is ([\w ]+)[,:]", caplog.text) == ["unhealthy", "healthy again"]

    async def test_one_learner_is_promoted_at_a_time(self) -> None:
        some = fake_cluster("a", "bc")
        some.autopilot.report()
        await some.spend(20)
        await some.autopilot.act()
        assert [change.id for change in some.changes] == [server_id("b")]
        await some.autopilot.act()
        assert [change.id for change in some.changes] == [server_id("b"), server_id("c")]

    async def test_a_permanent_non_voter_is_not_promoted(self) -> None:
        some = fake_cluster("a", "b")
        some.member("b", ALIVE, nonvoter="1")
        some.autopilot.report()
        await some.spend(60)
        await some.autopilot.act()
        assert some.changes == []

    async def test_a_new_leadership_restarts_the_waiting_time(self) -> None:
        some = fake_cluster("a", "b")
        some.autopilot.report()
        await some.spend(20)
        some.autopilot.begin()
        some.autopilot.report()
        await some.autopilot.act()
        assert some.changes == []


class TestPruning:
    @pytest.mark.parametrize(
        ("voters", "failed", "unknown", "changes", "expected"),
        [
            pytest.param("abc", "", "", {}, None, id="nobody-dead"),
            pytest.param("abc", "b", "", {}, None, id="one-of-three"),
            pytest.param("abc", "b", "", {"min_quorum": NO_MIN_QUORUM}, "b", id="no-minimum"),
            pytest.param("abc", "b", "", {"min_quorum": 2}, "b", id="lower-minimum"),
            pytest.param("abcdef", "be", "", {"min_quorum": 5}, "b", id="one-of-two-replaced"),
            pytest.param("abcdef", "b", "e", {"min_quorum": 5}, "e", id="the-failed-goes-last"),
            pytest.param("abc", "bc", "", {}, None, id="two-of-three"),
            pytest.param("ab", "b", "", {}, None, id="one-of-two"),
            pytest.param("abcde", "de", "", {}, "d", id="two-of-five"),
            # Scenario 38: a leader that is cut off from most servers must not remove them.
            pytest.param("abcde", "cde", "", {}, None, id="three-of-five"),
            pytest.param("abcde", "e", "d", {}, "d", id="failed-and-unknown"),
            pytest.param("abcde", "ce", "d", {}, None, id="failed-and-unknown-too-many"),
            pytest.param("abcd", "", "c", {}, "c", id="not-in-gossip"),
            pytest.param("abc", "b", "", {"min_quorum": 3}, None, id="below-the-minimum"),
            pytest.param("abcd", "b", "", {"min_quorum": 3}, "b", id="not-below-the-minimum"),
            pytest.param("abc", "b", "", {"cleanup_dead_servers": False}, None, id="switched-off"),
            pytest.param("abc", "", "a", {}, None, id="never-the-leader"),
        ],
    )
    def test_which_server_is_removed_next(
        self,
        voters: str,
        failed: str,
        unknown: str,
        changes: dict[str, object],
        expected: str | None,
    ) -> None:
        some = fake_cluster(voters)
        some.settings = settings(**changes)
        for name in failed:
            some.member(name, FAILED)
        for name in unknown:
            del some.pool.by_name[name]
        found = next_removal(some.autopilot.inputs())
        assert (found and found.server.id) == (expected and server_id(expected))

    @pytest.mark.parametrize("status", [FAILED, LEFT])
    @pytest.mark.parametrize("role", [VotingRole.VOTER, VotingRole.LEARNER])
    def test_a_server_that_answers_is_not_removed(
        self, status: MemberStatus, role: VotingRole
    ) -> None:
        some = fake_cluster("abcd", "e")
        name = "b" if role is VotingRole.VOTER else "e"
        some.slandered = name
        some.member(name, status)
        assert next_removal(some.autopilot.inputs()) is None

    async def test_a_leader_that_is_cut_off_removes_none(self) -> None:
        some = fake_cluster("abcde")
        some.member("e", FAILED)
        some.can_detect_failures.clear()
        await some.autopilot.act()
        assert some.pool.forced == []
        some.can_detect_failures.set()
        await some.autopilot.act()
        assert some.pool.forced == ["e"]

    async def test_a_partition_of_five_servers_removes_none(self) -> None:
        """Scenario 38, over several steps."""
        some = fake_cluster("abcde")
        for name in "cde":
            some.member(name, FAILED)
        for _ in range(20):
            await some.spend(10)
            await some.autopilot.act()
        assert some.changes == []
        assert some.pool.forced == []

    async def test_a_failed_server_is_removed_through_gossip(self) -> None:
        some = fake_cluster("abcd")
        some.member("b", FAILED)
        await some.autopilot.act()
        assert some.pool.forced == ["b"]
        assert some.changes == []

    async def test_a_server_unknown_to_gossip_is_removed_from_raft(self) -> None:
        some = fake_cluster("abcd")
        del some.pool.by_name["c"]
        await some.autopilot.act()
        assert some.pool.forced == []
        assert some.changes == [Remove(id=server_id("c"), based_on=5)]

    async def test_a_server_with_a_new_id_replaces_its_old_entry_even_without_cleanup(self) -> None:
        """It came back at its address with a new id, so the old id can never return."""
        some = fake_cluster("abcd")
        some.settings = settings(cleanup_dead_servers=False)
        del some.pool.by_name["b"]
        await some.autopilot.act()
        assert some.changes == []
        address = some.configuration.servers[2].address
        some.pool.put(server_member("c", id=server_id("new"), address=address.split(":")[0]))
        await some.autopilot.act()
        assert some.changes == []  # two of four are dead
        some.member("b", ALIVE)
        await some.autopilot.act()
        assert some.changes == [Remove(id=server_id("c"), based_on=5)]

    async def test_a_server_may_start_a_minute_later_than_its_cluster(self) -> None:
        """After a stop of all servers the member list starts empty. One server may start late."""
        some = fake_cluster("abcd")
        del some.pool.by_name["c"]
        some.autopilot.report()  # the first check by the leader
        await some.spend(autopilot.UNSEEN_MAX_S - 2)
        await some.autopilot.act()
        assert some.changes == []
        await some.spend(2)
        await some.autopilot.act()
        assert some.changes == [Remove(id=server_id("c"), based_on=5)]

    async def test_without_a_minimum_a_lost_disk_is_removed_at_once(self) -> None:
        some = fake_cluster("abc", "x")
        some.settings = settings(min_quorum=NO_MIN_QUORUM)
        del some.pool.by_name["c"]
        some.pool.put(server_member("x", address="c"))  # at c's address
        some.autopilot.report()
        await some.autopilot.act()
        assert some.changes == [Remove(id=server_id("c"), based_on=5)]

    async def test_a_lost_disk_is_removed_after_the_promotion(self) -> None:
        some = fake_cluster("abc", "x")
        del some.pool.by_name["c"]
        some.pool.put(server_member("x", address="c"))
        await some.spend(12)
        await some.autopilot.act()
        assert [type(each) for each in some.changes] == [Promote, Remove]

    async def test_a_peer_that_left_gossip_is_removed(self) -> None:
        some = fake_cluster("abcd")
        some.member("c", LEFT)
        await some.autopilot.act()
        assert some.changes == [Remove(id=server_id("c"), based_on=5)]

    async def test_a_failed_learner_is_removed_without_regard_to_the_quorum(self) -> None:
        some = fake_cluster("abc", "x")
        for name in "bcx":
            some.member(name, FAILED)
        await some.autopilot.act()
        assert some.pool.forced == ["x"]

    @pytest.mark.parametrize("voters", ["a", "ab", "abc"])
    @pytest.mark.parametrize(("cleanup", "removed"), [(True, "xy"), (False, "")])
    async def test_learners_that_gossip_does_not_list_are_removed_after_a_minute(
        self, voters: str, cleanup: bool, removed: str
    ) -> None:
        some = fake_cluster(voters, "xy")
        some.settings = settings(cleanup_dead_servers=cleanup)
        del some.pool.by_name["x"], some.pool.by_name["y"]
        await some.spend(autopilot.UNSEEN_MAX_S - 2)
        await some.autopilot.act()
        assert some.changes == []
        for _ in range(2):
            await some.spend(10)
            await some.autopilot.act()
        assert [each.id for each in some.changes] == [server_id(name) for name in removed]

    @pytest.mark.parametrize("cleanup", [True, False])
    async def test_a_dead_learner_does_not_delay_the_removal_of_a_lost_disk(
        self, cleanup: bool
    ) -> None:
        some = fake_cluster("abc", "xy")
        some.settings = settings(cleanup_dead_servers=cleanup)
        some.member("x", FAILED)
        del some.pool.by_name["c"]
        some.pool.put(server_member("y", address="c"))
        await some.spend(12)
        await some.autopilot.act()
        assert some.changes == [
            Promote(id=server_id("y"), based_on=5),
            Remove(id=server_id("c"), based_on=6),
        ]

    def test_a_server_that_came_back_with_another_name_is_kept(self) -> None:
        some = fake_cluster("abcd")
        some.member("b", FAILED)
        some.pool.put(server_member("b2", id=server_id("b")))
        assert next_removal(some.autopilot.inputs()) is None


class TestExpectedServers:
    @pytest.mark.parametrize(
        ("voters", "expect", "expected"),
        [
            pytest.param("a", 0, 0, id="one"),
            pytest.param("abc", 3, 3, id="three"),
            pytest.param("abcd", 4, 4, id="four"),
            pytest.param("abcde", 5, 5, id="five"),
            pytest.param("abcde", 3, 3, id="grown"),
            pytest.param("abc", 0, 3, id="grown-from-one"),
            pytest.param("ab", 3, 3, id="one-has-left"),
            pytest.param("abc", 5, 3, id="shrunk"),
            pytest.param("abcd", 5, 3, id="shrunk-with-a-replacement"),
        ],
    )
    def test_the_default_of_min_quorum(self, voters: str, expect: int, expected: int) -> None:
        some = fake_cluster(voters)
        some.member(voters[-1], ALIVE, expect=str(expect))  # the leader has come without the flag
        some.member("stranger", ALIVE, expect="9")
        assert min_quorum(0, some.configuration, some.autopilot.inputs().members) == expected

    @pytest.mark.parametrize("voters", ["abc", "abcde"])
    async def test_an_absent_server_keeps_its_vote_and_is_reported(self, voters: str) -> None:
        some = fake_cluster(voters)
        some.member("b", FAILED, expect=str(len(voters)))
        await some.spend(300)
        await some.autopilot.act()
        assert (some.changes, some.pool.forced) == ([], [])
        assert not some.autopilot.report().healthy

    @pytest.mark.parametrize(
        ("voters", "expect", "chosen", "healthy"),
        [
            pytest.param("ab", 3, 0, False, id="one-of-three-has-left"),
            pytest.param("abcd", 5, 0, False, id="one-of-five-has-left"),
            pytest.param("abc", 5, 0, True, id="shrunk-to-three"),
            pytest.param("ab", 3, 2, True, id="shrunk-to-two"),
            pytest.param("ab", 2, 0, True, id="always-two"),
        ],
    )
    async def test_a_missing_voter_is_unhealthy_and_replaced_without_a_wait(
        self, voters: str, expect: int, chosen: int, healthy: bool
    ) -> None:
        some = fake_cluster(voters, "x")
        some.settings = settings(min_quorum=chosen)
        some.member("a", ALIVE, expect=str(expect))
        assert some.autopilot.report().healthy is healthy
        await some.autopilot.act()
        assert some.changes == ([] if healthy else [Promote(id=server_id("x"), based_on=5)])
        assert some.autopilot.report().healthy

    async def test_a_server_has_just_returned_for_the_stabilization_time(self) -> None:
        some = fake_cluster("abc")
        some.member("b", FAILED)
        await some.spend(2)
        some.member("b", ALIVE)
        await some.spend(8)
        assert some.autopilot.has_just_returned(server_id("b"))
        assert not some.autopilot.has_just_returned(server_id("c"))
        await some.spend(2)
        assert not some.autopilot.has_just_returned(server_id("b"))


class TestRunning:
    async def run_until(self, some: Cluster, condition: Callable[[], bool]) -> None:
        async with asyncio.TaskGroup() as group:
            running = group.create_task(some.autopilot.run())
            await until(condition)
            running.cancel()

    async def test_it_keeps_the_last_samples_of_its_leadership(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(autopilot, "SAMPLES_MAX", 2)
        some = fake_cluster("ab")
        some.followers_seen["b"] = seen(match=990)
        history = some.autopilot.replication_history
        for _ in range(3):
            await self.run_until(some, lambda: any(each.age_ms == 0 for each in history()))
            some.now_s += 2
            some.commit_index += 5
        assert history() == [
            ReplicationSample(4000, 1005, {server_id("b"): 15}),
            ReplicationSample(2000, 1010, {server_id("b"): 20}),
        ]
        some.autopilot.begin()
        assert history() == []

    async def test_it_acts_when_a_server_has_joined(self) -> None:
        some = fake_cluster("abcd")
        some.member("b", FAILED)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(some.autopilot.run())
            await asyncio.sleep(0)
            assert some.pool.forced == []
            some.autopilot.act_soon()
            await until(lambda: some.pool.forced == ["b"])
            running.cancel()

    async def test_it_acts_at_regular_intervals(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(autopilot, "HEALTH_INTERVAL_S", 0.001)
        some = fake_cluster("abcd")
        del some.pool.by_name["c"]
        async with asyncio.TaskGroup() as group:
            running = group.create_task(some.autopilot.run())
            await asyncio.sleep(0)
            some.now_s += autopilot.UNSEEN_MAX_S
            await until(lambda: len(some.changes) == 1)
            running.cancel()

    async def test_it_promotes_as_soon_as_the_waiting_time_is_over(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(autopilot, "HEALTH_INTERVAL_S", 0.001)
        some = fake_cluster("abc", "x")
        some.settings = msgspec.structs.replace(
            some.settings, server_stabilization_time_ns=1_000_000_000
        )
        async with asyncio.TaskGroup() as group:
            running = group.create_task(some.autopilot.run())
            await asyncio.sleep(0)
            assert some.changes == []
            some.now_s += 1.0  # long before the next regular removal
            await until(lambda: some.changes == [Promote(id=server_id("x"), based_on=5)])
            running.cancel()

    async def test_a_failed_step_is_tried_again_at_the_next_call(
        self, caplog: pytest.LogCaptureFixture
    ) -> None:
        some = fake_cluster("abcd")
        del some.pool.by_name["c"]
        some.error = Unavailable("another membership change is not committed yet; retry")
        await some.autopilot.act()
        assert "autopilot step failed" in caplog.text
        some.error = None
        await some.autopilot.act()
        assert len(some.changes) == 1

    def test_the_log_says_once_why_a_learner_has_no_vote(
        self, caplog: pytest.LogCaptureFixture
    ) -> None:
        some = fake_cluster("abc", "x")
        some.member("x", FAILED)
        for count in (0, 1, 1):
            some.autopilot.report()
            assert caplog.text.count("gets no vote, because gossip does not list it") == count
            some.now_s += autopilot.ACT_INTERVAL_S

    async def test_a_deposed_leader_stops(self) -> None:
        some = fake_cluster("abcd")
        del some.pool.by_name["c"]
        some.error = NotLeader(None)
        with pytest.raises(NotLeader):
            await some.autopilot.act()
