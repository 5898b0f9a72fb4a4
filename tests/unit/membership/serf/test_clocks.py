"""Lamport clocks."""

import pytest

from registry.membership.serf.clocks import TIME_MAX, LamportClock


def test_a_clock_starts_at_one_and_uses_each_time_once() -> None:
    clock = LamportClock()
    assert [clock.time, clock.take(), clock.take(), clock.time] == [1, 1, 2, 3]


@pytest.mark.parametrize(
    ("witnessed", "after"),
    [
        pytest.param(0, 1, id="older: no change"),
        pytest.param(1, 2, id="equal: one more"),
        pytest.param(41, 42, id="newer: past it"),
        pytest.param(TIME_MAX, 1, id="no member can be there"),
        pytest.param(2**64 - 1, 1, id="no later time would be left"),
    ],
)
def test_a_clock_moves_past_each_witnessed_time(witnessed: int, after: int) -> None:
    clock = LamportClock()
    clock.witness(witnessed)
    assert clock.time == after


def test_a_forged_time_does_not_stop_a_pool() -> None:
    """The members still accept each other's times, and so does a member that joins later."""
    clock = LamportClock()
    joining = LamportClock()
    assert clock.witness(TIME_MAX - 1)
    clock.take()
    joining.catch_up(clock.time)
    assert joining.witness(clock.take())
    assert joining.time == clock.time == TIME_MAX + 2
    joining.catch_up(2**64 - 1)
    assert clock.witness(joining.take())
