"""How long the leader spares a node that gossip misses."""

import asyncio
from collections.abc import Sequence
from itertools import product
from typing import Any, cast
from unittest.mock import AsyncMock, patch

import pytest

from registry.server.cluster.liveness import ANSWER_LASTS_S, Liveness
from registry.values.members import Member, MemberStatus
from support.agents.local_agent import running
from support.gossip.pool import FakePool, client_member
from support.timing.waiting import until

ALIVE = MemberStatus.ALIVE
LEFT = MemberStatus.LEFT
FAILED = MemberStatus.FAILED
REAPED = MemberStatus.REAPED


class Fleet:
    """Twenty members, and a leader with a manual clock."""

    def __init__(self) -> None:
        self.now = 0
        self.answering: set[str] = set()
        self.can_detect_failures = asyncio.Event()
        self.can_detect_failures.set()
        self.pool = FakePool(*map(client_member, "abcdefghijklmnopqrst"))
        self.liveness = Liveness(cast("Any", self), self.pool, self.ping, lambda: self.now)

    async def ping(self, members: Sequence[Member]) -> set[str]:
        return self.answering & {member.name for member in members}

    def report(self, name: str, status: MemberStatus, **tags: str) -> Member:
        member = self.pool.put(client_member(name, status, tags=tags))
        self.liveness.member_changed(member)
        return member

    async def seconds_until(self, member: Member, *verdicts: MemberStatus) -> int | None:
        for seconds in range(300):
            await self.liveness.review()
            if self.liveness.verdict(member) in verdicts:
                return seconds
            self.now += 1
        return None


@pytest.fixture
def fleet() -> Fleet:
    return Fleet()


@pytest.mark.parametrize("names", ["a", "abcd", "abcdefghijklmnopqrst"])
async def test_silent_nodes_fail_at_once_however_many_they_are(fleet: Fleet, names: str) -> None:
    members = [fleet.report(name, FAILED) for name in names]
    await fleet.liveness.review()
    assert {fleet.liveness.verdict(each) for each in members} == {FAILED}


async def test_a_node_stays_while_it_answers(fleet: Fleet) -> None:
    member = fleet.report("a", FAILED)
    fleet.answering = {"a"}
    assert await fleet.seconds_until(member, FAILED) is None
    assert [(each.node, each.reason) for each in fleet.liveness.spared()] == [("a", "no-gossip")]
    fleet.answering = set()
    assert await fleet.seconds_until(member, FAILED) == ANSWER_LASTS_S - 1


async def test_a_failed_node_is_back_when_it_reports_and_answers(fleet: Fleet) -> None:
    member = fleet.report("a", FAILED)
    for fleet.answering, verdict in ((set(), FAILED), ({"a"}, ALIVE)):
        fleet.liveness.agent_reported("a")
        assert await fleet.seconds_until(member, verdict) == 0


@pytest.mark.parametrize(
    ("answering", "own_grace_s", "seconds"), [("", 0, 2), ("z", 0, None), ("", 20, 20)]
)
async def test_an_orphan_goes_once_it_had_the_time_to_connect(
    fleet: Fleet, answering: str, own_grace_s: int, seconds: int | None
) -> None:
    fleet.answering = set(answering)
    fleet.liveness.returned_from_restart(own_grace_s)
    fleet.liveness.set_orphans([orphan := client_member("z", REAPED)])
    assert await fleet.seconds_until(orphan, REAPED) == seconds


async def test_an_orphan_that_answers_while_it_stops_keeps_the_grace(fleet: Fleet) -> None:
    fleet.liveness.returned_from_restart(25)
    fleet.liveness.set_orphans([orphan := client_member("z", REAPED)])
    fleet.answering = {"z"}
    await fleet.liveness.review()
    fleet.answering = set()
    assert await fleet.seconds_until(orphan, REAPED) == 25


async def test_no_orphan_goes_before_gossip_runs(fleet: Fleet) -> None:
    fleet.liveness.set_orphans([orphan := client_member("z", REAPED)])
    with patch.object(fleet.pool, "has_started", return_value=False):
        assert await fleet.seconds_until(orphan, REAPED) is None
    assert await fleet.seconds_until(orphan, REAPED) == 1


@pytest.mark.parametrize("is_known", [True, False], ids=["lost before", "lost just after"])
async def test_a_new_leader_lets_agents_connect(fleet: Fleet, is_known: bool) -> None:
    if is_known:
        fleet.report("a", FAILED)
    fleet.liveness.ping = ping = AsyncMock(return_value=())
    async with running(fleet.liveness):
        await until(lambda: ping.called)
        member = fleet.report("a", FAILED)
        assert await fleet.seconds_until(member, FAILED) == 2


async def test_a_forced_leave_ends_the_grace_of_an_agent_that_answered(fleet: Fleet) -> None:
    fleet.answering = {fleet.report("a", FAILED, restart="30").name}
    await fleet.liveness.review()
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
            await fleet.liveness.review()
        assert await fleet.seconds_until(member, member.status) is not None, history


async def test_a_node_stays_while_it_answers_also_after_it_was_reaped(fleet: Fleet) -> None:
    fleet.answering = {"a"}
    for status in (FAILED, REAPED):
        member = fleet.report("a", status)
        assert await fleet.seconds_until(member, FAILED, REAPED) is None
    fleet.liveness.set_orphans([member])
    fleet.answering = set()
    assert await fleet.seconds_until(member, REAPED) == ANSWER_LASTS_S - 1


@pytest.mark.parametrize("status", [LEFT, FAILED])
@pytest.mark.parametrize(("tag", "seconds"), [("30", 25), ("nonsense", 0), ("-1", 0)])
async def test_a_grace_begins_with_its_announcement(
    fleet: Fleet, status: MemberStatus, tag: str, seconds: int
) -> None:
    fleet.report("a", ALIVE, restart=tag)
    fleet.now += 5
    assert await fleet.seconds_until(fleet.report("a", status, restart=tag), status) == seconds


async def test_only_a_restart_that_outlasts_its_grace_is_logged(
    fleet: Fleet, caplog: pytest.LogCaptureFixture
) -> None:
    fleet.report("killed", FAILED)
    fleet.report("back", LEFT, restart="30")
    await fleet.liveness.review()
    fleet.report("back", ALIVE)
    for status in (FAILED, LEFT):
        await fleet.seconds_until(fleet.report("late", status, restart="30"), status)
    assert caplog.messages == [
        "member has not returned from its restart within restart_grace: member=late"
    ]


async def test_the_failures_of_a_rack_share_their_reviews(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{Liveness.__module__}.REST_S", 3600)
    fleet.liveness.ping = ping = AsyncMock(return_value={})
    async with running(fleet.liveness):
        for number in range(100):
            fleet.report(f"rack{number}", FAILED)
            await asyncio.sleep(0)
    assert ping.call_count == 1
