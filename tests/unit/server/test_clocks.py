"""Which clocks are outvoted. `tests/simulation/test_clocks.py` has the handovers."""

import itertools

import pytest

from registry.raft.quorum import majority
from registry.server.clocks import outvoting


def outvoters(own: int, clocks_s: tuple[int, ...]) -> list[int]:
    others = {str(at): each for at, each in enumerate(clocks_s) if at != own}
    return sorted(map(int, outvoting(clocks_s[own], others, majority(len(clocks_s)))))


@pytest.mark.parametrize(
    ("clocks_s", "expected"),
    [
        pytest.param((60, 0, 0), [], id="a minute"),
        pytest.param((61, 0, 0), [1, 2], id="ahead"),
        pytest.param((-61, 0, 60), [1, 2], id="behind"),
        pytest.param((70, 0, 20), [], id="near one of two"),
        pytest.param((0, 100, 200), [], id="all differ"),
        pytest.param((0, -100, 100), [], id="between two"),
        pytest.param((999, 0), [], id="two servers"),
        pytest.param((999, 999, 0, 0, 0), [2, 3, 4], id="two of five"),
        pytest.param((999, -999, 0, 0, 0), [2, 3, 4], id="two of five, differently"),
        pytest.param((999, 999, 0, 0), [], id="two of four"),
    ],
)
def test_only_an_agreeing_majority_outvotes(clocks_s: tuple[int, ...], expected: list[int]) -> None:
    assert outvoters(0, clocks_s) == expected


@pytest.mark.parametrize("servers", [3, 4, 5])
def test_a_successor_is_never_outvoted(servers: int) -> None:
    for clocks_s in itertools.product((0, 40, 80, 120, 160), repeat=servers):
        assert not any(outvoters(each, clocks_s) for each in outvoters(0, clocks_s))
