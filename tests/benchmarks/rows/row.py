"""What a row of the benchmark is."""

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from benchmarks.results import Figures
from benchmarks.sides import Side


@dataclass(frozen=True)
class Row:
    #: Runs one round. It raises an exception, or sets `Figures.error`, if an answer is wrong.
    measure: Callable[[Side], Figures]
    #: Stores the data. It runs before the first round, on both sides at the same time.
    prepare: Callable[[Side], object] = lambda _: None
    #: False if a second round would measure something else, such as a warm cache.
    is_repeatable: bool = True


def of_leader(row: Row) -> Row:
    """Return the same row, in which only the leader's CPU time counts."""

    def measure(side: Side) -> Figures:
        figures = row.measure(side)
        return replace(figures, cpu_us=figures.cpu_us_by_agent.get(f"{side.back.name} (leader)"))

    return Row(measure, row.prepare, row.is_repeatable)
