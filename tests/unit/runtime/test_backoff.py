"""The pause doubles up to its limit, and has jitter only from a generator that is passed in."""

import random

import pytest

from registry.runtime.backoff import Backoff, retry_pause_s

BACKOFF = Backoff(0.010, 40.0)


class Longest(random.Random):
    """A generator that always returns the longest pause."""

    def uniform(self, a: float, b: float) -> float:
        return b


@pytest.mark.parametrize("rng", [None, Longest()], ids=["without-jitter", "longest"])
def test_pauses_double_up_to_the_maximum(rng: random.Random | None) -> None:
    pauses = [BACKOFF.pause_s(retries, rng) for retries in range(14)]
    assert pauses[:4] == [0.010, 0.020, 0.040, 0.080]
    assert pauses[11] == pytest.approx(20.48)
    assert pauses[12:] == [40.0, 40.0]


def test_a_very_long_absence_does_not_overflow() -> None:
    assert BACKOFF.pause_s(5000) == 40.0


def test_jitter_shortens_a_pause_by_up_to_half() -> None:
    pauses = {BACKOFF.pause_s(0, random.Random(seed)) for seed in range(200)}
    assert len(pauses) > 100
    assert min(pauses) >= 0.005
    assert max(pauses) <= 0.010


def test_the_pause_stays_short_only_during_an_outage() -> None:
    assert retry_pause_s(20, Longest()) == 1.0
    assert retry_pause_s(20, Longest(), is_outage=False) == 15.0
