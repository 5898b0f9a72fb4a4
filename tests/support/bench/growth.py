"""Compares the processor time of an operation on a small and on a large agent.

Both run all the time and take short turns, so a drift of the machine's speed hits both alike.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from random import Random

from support.bench.agents import BenchAgent, lag_measured
from support.bench.connections import BenchConnection, exchange
from support.bench.lag import LagTrace, summarize
from support.bench.results import BenchRow
from support.bench.table import number


@dataclass(slots=True)
class Side:
    """An agent with `size` keys, services or watchers."""

    agent: BenchAgent
    size: int
    connections: list[BenchConnection]
    watchers: list[BenchConnection] = field(default_factory=list)
    rng: Random = field(default_factory=lambda: Random(7))
    _uncounted_s: float = 0.0

    def ask(self, requests: Iterable[bytes]) -> int:
        return exchange(self.connections, requests)

    def counted_s(self) -> float:
        """The agent's processor time, with its work in the background between the turns."""
        self.agent.wait_asleep()
        return self.agent.cpu_s() - self._uncounted_s

    @contextmanager
    def uncounted(self) -> Iterator[None]:
        """Leave the work of this block out of `counted_s`."""
        before_s = self.counted_s()
        yield
        self._uncounted_s += self.counted_s() - before_s


#: Loads a side in turns without end, and yields the number of operations after each turn.
Turns = Callable[[Side], Iterator[int]]


def growth(name: str, turns: Turns, small: Side, large: Side, seconds: float) -> BenchRow:
    """Return the large side's cost as a multiple of the small one's.

    The costs are means of the whole time. A median would leave out rare work, such as compactions.
    """
    sides = (small, large)
    loads = [turns(side) for side in sides]
    traces: list[LagTrace] = []
    _take_turns(loads, 0)
    # The lag has turns of its own, because the meter's time would count as cost.
    with lag_measured([large.agent], traces):
        _take_turns(loads, seconds / 5)
    before_s = [side.counted_s() for side in sides]
    counts = _take_turns(loads, seconds)
    small_us, large_us = ((sides[n].counted_s() - before_s[n]) / counts[n] * 1e6 for n in (0, 1))
    detail = f"{number(small_us)} µs with {small.size:,}; {number(large_us)} µs with {large.size:,}"
    return BenchRow(name, "x", [large_us / small_us], lag=summarize(traces), detail=detail)


def _take_turns(loads: list[Iterator[int]], seconds: float) -> list[int]:
    """Return the operations of each load. The load with the fewest has the next turn."""
    deadline_s = time.monotonic() + seconds
    counts = [next(load) for load in loads]
    while time.monotonic() < deadline_s:
        behind = counts.index(min(counts))
        counts[behind] += next(loads[behind])
    return counts
