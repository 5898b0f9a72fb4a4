"""What a row of the benchmark is."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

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
