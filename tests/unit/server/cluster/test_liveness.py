"""How long the leader spares a node that gossip misses."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import product
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest

from registry.raft.shell.reports import FollowerView
from registry.server.cluster.liveness import Liveness
from registry.values.members import Member, MemberStatus
from support.agents.local_agent import running
from support.gossip.pool import FakePool, client_member, server_member

ALIVE, LEFT = MemberStatus.ALIVE, MemberStatus.LEFT
FAILED, REAPED = MemberStatus.FAILED, MemberStatus.REAPED


class Fleet:
    """Twenty members, and a leader with a manual clock."""

    def __init__(self) -> None:
        self.now = 0
        self.lost_at: int | None = None
        self.answering: set[str] = set()
        self.silent: set[str] = set()  # they have a connection
        self.may_judge = asyncio.Event()
        self.may_judge.set()
        self.pool = FakePool(*map(client_member, "abcdefghijklmnopqrst"))
        self.liveness = Liveness(cast("Any", self), self.pool, self.ping, lambda: self.now)

    def followers(self) -> dict[str, FollowerView]:
        silence_s = 0 if self.lost_at is None else self.now - self.lost_at
        return {"follower": FollowerView(1, 1, silence_s * 1000, True)}

    async def ping(self, members: Sequence[Member]) -> dict[str, bool]:
        connected = (self.answering | self.silent) & {member.name for member in members}
        return {name: name in self.answering for name in connected}

    def report(self, name: str, status: MemberStatus, **tags: str) -> Member:
        member = self.pool.put(client_member(name, status, tags=tags))
        self.liveness.member_changed(member)
        return member

    async def seconds_until(self, member: Member, *verdicts: MemberStatus) -> int | None:
        for seconds in range(300):
            await self.liveness.review(self.now)
            if self.liveness.verdict(member) in verdicts:
                return seconds
            self.now += 1
        return None


@pytest.fixture
def fleet() -> Fleet:
    return Fleet()


@pytest.mark.parametrize(
    ("failed", "suspected", "seconds"),
    [("", "", 0), ("b", "c", 0), ("bcd", "", 20), ("", "bcd", 20)],
)
async def test_only_many_failures_are_doubted(
    fleet: Fleet, failed: str, suspected: str, seconds: int
) -> None:
    fleet.pool.suspected = list(suspected)
    member, *_ = [fleet.report(name, FAILED) for name in f"a{failed}"]
    assert await fleet.seconds_until(member, FAILED) == seconds


@pytest.mark.parametrize(
    ("answering", "is_cut", "seconds"),
    [(19, True, 0), (9, True, 20), (0, False, 20), (0, True, 120)],
)
async def test_the_first_failure_is_judged_by_the_pings_of_the_others(
    fleet: Fleet, answering: int, is_cut: bool, seconds: int
) -> None:
    names = [fleet.report(name, ALIVE, ft_level="1").name for name in fleet.pool.by_name]
    fleet.answering, fleet.silent = set(names[:answering]), set(names if is_cut else ())
    assert await fleet.seconds_until(fleet.report("t", FAILED), FAILED) == seconds


async def test_a_node_without_gossip_shares_the_doubt_of_many(fleet: Fleet) -> None:
    member, fleet.answering = fleet.report("a", FAILED), {"a"}
    assert await fleet.seconds_until(member, FAILED) is None
    fleet.answering = set()
    for name in "bcde":
        fleet.report(name, FAILED)
    assert await fleet.seconds_until(member, FAILED) == 19


async def test_old_failures_and_restarts_cause_no_doubt(fleet: Fleet) -> None:
    for name in "bcde":
        fleet.report(name, FAILED)
    fleet.now += 20
    for name in "fghi":
        fleet.report(name, FAILED, restart="30")
    assert await fleet.seconds_until(fleet.report("a", FAILED), FAILED) == 0


async def test_a_doubt_outlasts_the_return_of_the_others(fleet: Fleet) -> None:
    member, *_ = [fleet.report(name, FAILED) for name in "abcd"]
    await fleet.liveness.review(0)
    for name in "bcd":
        fleet.report(name, ALIVE)
    assert [(each.node, each.reason) for each in fleet.liveness.spared()] == [("a", "doubted")]
    assert await fleet.seconds_until(member, FAILED) == 20


@pytest.mark.parametrize(("lost_at", "seconds"), [(-5, 15), (-60, 0)])
async def test_the_clients_of_a_lost_server_get_time(
    fleet: Fleet, lost_at: int, seconds: int
) -> None:
    fleet.lost_at = lost_at
    assert await fleet.seconds_until(fleet.report("a", FAILED), FAILED) == seconds


@pytest.mark.parametrize(("after_s", "seconds"), [(59, 4), (60, 0)])
async def test_a_member_has_time_to_refute_a_rumour(
    fleet: Fleet, after_s: int, seconds: int
) -> None:
    for status in (FAILED, ALIVE):
        fleet.liveness.member_changed(server_member("z", status))
    fleet.now += after_s
    assert await fleet.seconds_until(fleet.report("a", FAILED), FAILED) == seconds


async def test_an_answer_does_not_shorten_a_grace(fleet: Fleet) -> None:
    fleet.liveness.set_orphans([orphan := client_member("z", REAPED)])
    fleet.answering = {"z"}
    await fleet.liveness.review(0)
    fleet.answering = set()
    assert await fleet.seconds_until(orphan, FAILED, REAPED) == 120


async def test_a_forced_leave_ends_the_grace_of_an_agent_that_answered(fleet: Fleet) -> None:
    fleet.answering = {fleet.report("a", FAILED, restart="30").name}
    await fleet.liveness.review(0)
    member = fleet.report("a", LEFT, restart="30")
    fleet.liveness.end_grace("a")
    assert fleet.liveness.verdict(member) is LEFT


@pytest.mark.parametrize("tags", [{}, {"restart": "30"}], ids=["killed", "stopped"])
async def test_the_verdict_follows_the_last_report_in_the_end(tags: dict[str, str]) -> None:
    """For example, autopilot makes a stopped server leave after its grace has ended."""
    steps = product((ALIVE, FAILED, LEFT, REAPED), (1, 40))
    for history in product(steps, repeat=3):
        fleet = Fleet()
        for status, seconds in history:
            member = fleet.report("a", status, **tags)
            fleet.now += seconds
            await fleet.liveness.review(fleet.now)
        assert await fleet.seconds_until(member, member.status) is not None, history


async def test_a_leader_that_wakes_lets_agents_connect(fleet: Fleet) -> None:
    member, fleet.now = fleet.report("a", FAILED), 100
    await fleet.liveness.review(due_s=1)
    assert await fleet.seconds_until(member, FAILED) == 10


async def test_a_node_stays_while_it_answers_also_after_it_was_reaped(fleet: Fleet) -> None:
    fleet.answering = {"a"}
    for status in (FAILED, REAPED):
        member = fleet.report("a", status)
        assert await fleet.seconds_until(member, FAILED, REAPED) is None
    fleet.liveness.set_orphans([member])
    fleet.answering = set()
    assert await fleet.seconds_until(member, FAILED) == 9
    assert await fleet.seconds_until(member, REAPED) == 110


@pytest.mark.parametrize("status", [LEFT, FAILED])
@pytest.mark.parametrize(("tag", "seconds"), [("30", 25), ("nonsense", 0), ("-1", 0)])
async def test_a_grace_begins_with_its_announcement(
    fleet: Fleet, status: MemberStatus, tag: str, seconds: int
) -> None:
    fleet.report("a", ALIVE, restart=tag)
    fleet.now += 5
    assert await fleet.seconds_until(fleet.report("a", status, restart=tag), status) == seconds


@pytest.mark.parametrize(
    ("answering", "news", "seconds"), [("a", {}, 0), ("", {}, 60), ("", {"build": "new"}, 0)]
)
async def test_a_return_needs_more_than_an_old_report(
    fleet: Fleet, answering: str, news: dict[str, str], seconds: int
) -> None:
    await fleet.seconds_until(fleet.report("a", FAILED, ft_level="1"), FAILED)
    fleet.answering = set(answering)
    for _ in range(2):  # each pass repeats it
        member = fleet.report("a", ALIVE, ft_level="1", **news)
    assert await fleet.seconds_until(member, ALIVE) == seconds


async def test_the_failures_of_a_rack_share_their_reviews(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    for pause in ("REST_S", "REVIEW_S"):
        monkeypatch.setattr(f"{Liveness.__module__}.{pause}", 3600)
    fleet.liveness.ping = ping = AsyncMock(return_value={})
    async with running(fleet.liveness):
        for number in range(100):
            fleet.report(f"rack{number}", FAILED)
            await asyncio.sleep(0)
    assert ping.call_count == 2 * 10  # only the first ten had a review each
