"""Measures the rows of a scene on both sides, in turns."""

import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks.agents import Fleet
from benchmarks.results import Figures, RowResult
from benchmarks.rows import Scene
from benchmarks.rows.row import Row
from benchmarks.sides import Side


def run_scene(
    scene: Scene, rounds: Mapping[str, int], ours: Fleet, peer: Fleet, profiles: Path | None
) -> Iterator[tuple[str, RowResult]]:
    """Yield the result of each row of the scene that `rounds` names.

    Both sides start and store their data at the same time. Only one side has load during a round.
    A failure becomes the error of its row, and the scene goes on.
    """
    rows = {name: row for name, row in scene.rows.items() if name in rounds}
    if not rows:
        return
    with ThreadPoolExecutor(2) as pool:
        sides = list(pool.map(partial(_attempt, scene.start), (ours, peer)))
        for name, row in rows.items():
            start = time.monotonic()
            first, second = pool.map(partial(_attempt, partial(_prepare, row)), sides)
            if profiles and isinstance(first, Side):
                first = replace(first, profile=profiles / name)
            count = rounds[name] if row.is_repeatable else 1
            turns = [(_measure(row, first), _measure(row, second)) for _ in range(count)]
            our_rounds, peer_rounds = map(list, zip(*turns, strict=True))
            yield name, RowResult(our_rounds, peer_rounds, time.monotonic() - start)


def describe(error: Exception) -> str:
    return f"{type(error).__name__}: {error}"[:400]


def _prepare(row: Row, side: Side) -> Side:
    row.prepare(side)
    return side


def _measure(row: Row, side: Side | Exception) -> Figures:
    outcome = _attempt(row.measure, side)
    return Figures(error=describe(outcome)) if isinstance(outcome, Exception) else outcome


def _attempt[A, T](step: Callable[[A], T], argument: A | Exception) -> T | Exception:
    """Return the step's result or exception. The exception of an earlier step passes through."""
    if isinstance(argument, Exception):
        return argument
    try:
        return step(argument)
    except Exception as error:
        return error
