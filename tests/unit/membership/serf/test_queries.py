"""Queries: repeats, answers and timeouts."""

import pytest

from registry.membership.serf.clocks import MESSAGES_PER_SLOT_MAX, SeenMessages
from registry.membership.serf.queries import OpenQuery, default_timeout_ms


def test_a_repeated_query_is_recognized_by_its_id() -> None:
    buffer = SeenMessages(512)
    assert buffer.add(3, 77)
    assert not buffer.add(3, 77)
    assert buffer.add(3, 78)
    assert buffer.clock.time == 4


def test_old_queries_are_dropped() -> None:
    buffer = SeenMessages(8)
    buffer.add(20, 1)
    assert [buffer.add(time, 1) for time in (12, 13)] == [False, True]
    buffer.ignore_before(18)
    assert [buffer.add(time, 2) for time in (17, 18)] == [False, True]


def test_a_later_time_replaces_the_slot() -> None:
    buffer = SeenMessages(8)
    buffer.add(1, 77)
    assert buffer.add(9, 77)


def test_a_flood_with_one_lamport_time_is_limited() -> None:
    buffer = SeenMessages(512)
    assert sum(buffer.add(1, query_id) for query_id in range(2000)) == MESSAGES_PER_SLOT_MAX


def test_each_node_acknowledges_once_and_answers_once() -> None:
    query = OpenQuery(1, 77, deadline_ms=1000)
    heard = [query.is_first("beta", is_ack=ack) for ack in (True, True, False, False)]
    assert heard == [True, False, True, False]


@pytest.mark.parametrize(
    ("interval_ms", "members", "timeout_ms"),
    [
        pytest.param(100, 4, 1600, id="recorded: local profile, 4 nodes"),
        pytest.param(200, 9, 3200, id="LAN, 9 nodes"),
        pytest.param(200, 10, 6400, id="LAN, 10 nodes"),
    ],
)
def test_the_default_timeout(interval_ms: int, members: int, timeout_ms: int) -> None:
    assert default_timeout_ms(interval_ms, members) == timeout_ms
