"""The member table: how reports of the SWIM layer and intents change each status."""

import pytest

from registry.membership.serf.member_table import MemberTable
from registry.membership.serf.values import MemberEventKind
from registry.values.members import Member, MemberStatus

BETA = Member("beta", "10.0.0.2", 7946)


def table() -> MemberTable:
    return MemberTable(recent_intent_timeout_ms=300_000)


def having(status: MemberStatus) -> MemberTable:
    """Return a table in which beta reached `status` in the usual way, with status time 5."""
    made = table()
    made.joined(BETA)
    made.join_intent("beta", 4, 0)
    if status in (MemberStatus.LEAVING, MemberStatus.LEFT):
        made.leave_intent("beta", 5, 0)
    else:
        made.join_intent("beta", 5, 0)
    if status in (MemberStatus.LEFT, MemberStatus.FAILED):
        made.gone("beta", 0)
    return made


@pytest.mark.parametrize(
    ("before", "kind", "after"),
    [
        (MemberStatus.ALIVE, MemberEventKind.FAILED, MemberStatus.FAILED),
        (MemberStatus.LEAVING, MemberEventKind.LEAVE, MemberStatus.LEFT),
        (MemberStatus.LEFT, None, MemberStatus.LEFT),
        (MemberStatus.FAILED, None, MemberStatus.FAILED),
    ],
)
def test_the_swim_layer_reports_a_member_gone(
    before: MemberStatus, kind: MemberEventKind | None, after: MemberStatus
) -> None:
    made = having(before)
    event = made.gone("beta", 0)
    assert (event.kind if event else None) is kind
    assert [member.status for member in made] == [after]


@pytest.mark.parametrize(
    ("before", "after", "kind"),
    [
        (MemberStatus.ALIVE, MemberStatus.LEAVING, None),
        (MemberStatus.LEAVING, MemberStatus.LEAVING, None),
        (MemberStatus.LEFT, MemberStatus.LEFT, None),
        (MemberStatus.FAILED, MemberStatus.LEFT, MemberEventKind.LEAVE),
    ],
)
def test_a_newer_leave_intent_is_accepted(
    before: MemberStatus, after: MemberStatus, kind: MemberEventKind | None
) -> None:
    made = having(before)
    verdict = made.leave_intent("beta", 6, 0)
    assert verdict.gossip_on
    assert (verdict.event.kind if verdict.event else None) is kind
    assert [member.status for member in made] == [after]
    assert made.status_times() == {"beta": 6}


def test_a_left_member_gets_the_time_of_its_join_only_when_it_is_back() -> None:
    made = having(MemberStatus.LEFT)
    assert made.join_intent("beta", 6, 0).gossip_on
    assert not made.join_intent("beta", 6, 0).gossip_on
    assert made.status_times() == {"beta": 5}
    made.joined(BETA)
    assert made.status_times() == {"beta": 6}


def test_a_guessed_time_is_compared_and_not_kept() -> None:
    made = having(MemberStatus.ALIVE)
    assert not made.leave_intent("beta", 5, 0, is_guess=True).gossip_on
    assert made.leave_intent("beta", 6, 0, is_guess=True).gossip_on
    assert made.status_times() == {"beta": 5}
    made.join_intent("beta", 6, 0)
    assert [member.status for member in made] == [MemberStatus.ALIVE]

    made = table()
    made.leave_intent("beta", 6, 0, is_guess=True)
    assert made.joined(BETA).member.status is MemberStatus.LEAVING
    assert made.status_times() == {"beta": 5}


@pytest.mark.parametrize(
    "status", [s for s in MemberStatus if s not in (MemberStatus.NONE, MemberStatus.REAPED)]
)
def test_an_intent_that_is_not_newer_is_ignored(status: MemberStatus) -> None:
    made = having(status)
    assert not made.leave_intent("beta", 5, 0, prune=True).gossip_on
    assert not made.join_intent("beta", 5, 0).gossip_on
    assert [member.status for member in made] == [status]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (MemberStatus.ALIVE, MemberStatus.ALIVE),
        (MemberStatus.LEAVING, MemberStatus.ALIVE),
        (MemberStatus.LEFT, MemberStatus.LEFT),
        (MemberStatus.FAILED, MemberStatus.FAILED),
    ],
)
def test_a_newer_join_intent_cancels_a_leave(before: MemberStatus, after: MemberStatus) -> None:
    made = having(before)
    assert made.join_intent("beta", 6, 0).gossip_on
    assert [member.status for member in made] == [after]


@pytest.mark.parametrize(
    "status", [s for s in MemberStatus if s not in (MemberStatus.NONE, MemberStatus.REAPED)]
)
def test_a_joined_node_is_alive_whatever_its_status_was(status: MemberStatus) -> None:
    made = having(status)
    event = made.joined(BETA)
    assert (event.kind, event.member.status) == (MemberEventKind.JOIN, MemberStatus.ALIVE)
    assert made.status_times() == {"beta": 5}


def test_an_early_intent_decides_the_first_status() -> None:
    made = table()
    assert made.leave_intent("beta", 7, 0).gossip_on
    assert not made.leave_intent("beta", 7, 0).gossip_on
    assert made.joined(BETA).member.status is MemberStatus.LEAVING
    assert made.status_times() == {"beta": 7}

    made = table()
    assert made.join_intent("beta", 8, 0).gossip_on
    assert made.joined(BETA).member.status is MemberStatus.ALIVE
    assert made.status_times() == {"beta": 8}


def test_an_unknown_member_causes_no_event() -> None:
    made = table()
    assert made.gone("beta", 0) is None
    assert made.updated(BETA) is None
    assert made.erase("beta") is None
    assert made.get("beta") is None
    assert not made.is_stale("beta", 0)


def test_failed_and_left_members_expire_after_their_own_timeouts() -> None:
    for status, after_ms in ((MemberStatus.FAILED, 100), (MemberStatus.LEFT, 200)):
        made = having(status)
        assert made.due(after_ms, failed_after_ms=100, left_after_ms=200) == []
        assert made.due(after_ms + 1, failed_after_ms=100, left_after_ms=200) == ["beta"]
    alive = having(MemberStatus.ALIVE)
    assert alive.due(1000, failed_after_ms=100, left_after_ms=200) == []
    assert alive.erase("beta") is None


@pytest.mark.parametrize(
    ("tags", "after_ms"),
    [({"rc_tm": "1s"}, 1000), ({"rc_tm": "soon"}, 9000), ({"rc_tm": "1s", "restart": "5"}, 5000)],
)
def test_a_member_may_advertise_its_own_timeout(tags: dict[str, str], after_ms: int) -> None:
    made = table()
    made.joined(Member("beta", "10.0.0.2", 7946, tags))
    made.gone("beta", 0)
    assert made.due(after_ms, failed_after_ms=9000, left_after_ms=0) == []
    assert made.due(after_ms + 1, failed_after_ms=9000, left_after_ms=0) == ["beta"]
