"""The comparison of two servers excuses only what both do, and what a departure says."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from conformance import replay
from conformance.every_step import EveryStep, Outcome, shortfalls


@pytest.fixture(scope="module")
def runner() -> Iterator[replay.Runner]:
    """Asks the replay's own helper, which answers `/status/N` with that status."""
    with replay.start_target() as server:
        with closing(replay.Runner(f"http://127.0.0.1:{server.server_port}")) as runner:
            yield runner
        server.shutdown()


def outcomes(runner: replay.Runner, *statuses: int, departure: int = 200) -> list[Outcome]:
    """Return the outcomes of a case that expects 200 in each step, and gets these statuses."""

    def case(expected: int) -> dict[str, object]:
        steps = [{"do": f"GET /status/{got}", "expect": {"status": expected}} for got in statuses]
        return {"name": "a-case", "steps": steps}

    return EveryStep(runner, case(200), case(departure)).outcomes()


def test_a_difference_of_both_does_not_hide_a_later_one(runner: replay.Runner) -> None:
    [found] = shortfalls(outcomes(runner, 404, 200, 500), outcomes(runner, 404, 200, 200))
    assert found.startswith("step 3 ")


def test_another_difference_in_the_same_step_is_not_excused(runner: replay.Runner) -> None:
    [found] = shortfalls(outcomes(runner, 500), outcomes(runner, 404))
    assert "got 500" in found


def test_a_wrong_body_is_excused_only_where_the_other_side_has_no_body_to_compare() -> None:
    ours = Outcome("a step", [["Name: missing"]])
    assert ours.is_as_good_as(Outcome("a step", [["status: expected 200, got 500"]]))
    assert not ours.is_as_good_as(Outcome("a step", [["ID: missing"]]))


def test_a_step_may_respond_as_recorded_or_as_its_departure(runner: replay.Runner) -> None:
    ours = outcomes(runner, 200, 404, 500, departure=404)
    [found] = shortfalls(ours, outcomes(runner, 200, 200, 200, departure=404))
    assert found.startswith("step 3 ")
