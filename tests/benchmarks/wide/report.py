"""Runs the wide benchmark, and prints its means and its rows, the worst first."""

import statistics
from collections.abc import Iterable, Iterator, Mapping, Sequence

from benchmarks.agents import Bench
from benchmarks.programs import Program
from benchmarks.results import Cost, WideRow
from benchmarks.wide.jobs import KINDS, World
from benchmarks.wide.measure import Method, measure

GROWTH = 10

#: The programs that "ours" is compared with, and their titles in the tables.
_OTHERS = {"peer": "the peer", "before": "--before"}


def run(
    worlds: Iterable[World],
    programs: Mapping[str, Program],
    bench: Bench,
    method: Method,
    scale: float,
) -> Iterator[list[WideRow]]:
    """Measure the programs "ours", "peer" and perhaps "before". Yield the rows of each world."""
    for world in worlds:
        usual = max(4, round(world.size * scale))
        rows = {
            job.name: WideRow(
                world.name_of(job), job.interface, f"{usual:,} {world.unit}", job.kind
            )
            for job in world.jobs
        }
        for size in usual, GROWTH * usual:
            for job, costs in measure(world, size, programs, bench, method):
                for side, cost in costs.items():
                    rows[job.name].costs.setdefault(side, []).append(cost)
                figures = ", ".join(f"{side} {_progress(cost)}" for side, cost in costs.items())
                print(f"{world.name_of(job)}, {size:,}: {figures}", flush=True)
        yield list(rows.values())


def _progress(cost: Cost) -> str:
    return f"FAILED: {cost.error}" if cost.error else f"{cost.cpu_ms:,.1f} ms"


def means(rows: Sequence[WideRow]) -> str:
    """Return a table of the geometric means of the ratios, for each kind of job and for all."""
    others = _others_in(rows)
    titles = ["kind of job", "jobs", *(f"ratio to {_OTHERS[side]}" for side in others)]
    groups = {kind: [row for row in rows if row.kind == kind] for kind in KINDS} | {"all": rows}
    lines = (
        [kind, str(len(group)), *(_means(group, side) for side in others)]
        for kind, group in groups.items()
        if group
    )
    text = _table(titles, lines)
    for side in others:
        if ratios := [ratio for row in rows for ratio in row.ratios(side) if ratio]:
            text += (
                f"\n\nOf {len(ratios)} ratios to {_OTHERS[side]}, "
                f"{sum(ratio < 1 for ratio in ratios)} are below 1. "
                f"Their geometric mean is {statistics.geometric_mean(ratios):.2f}."
            )
    return text


def markdown(rows: Sequence[WideRow]) -> str:
    """Return the whole report. A pair of figures has the usual size, and then ten times that."""
    notes = []
    for row in rows:
        for side, costs in row.costs.items():
            if waits := [cost.wait_ms for cost in costs if cost.wait_ms]:
                notes.append(f"- `{row.name}` took {_pair(waits, ',.0f')} ms ({side})")
        notes += (f"- `{row.name}` failed ({side}): {it!r}" for side, it in row.errors.items())
    return "\n\n".join(filter(None, [means(rows), _memory(rows), _jobs(rows), "\n".join(notes)]))


def _others_in(rows: Sequence[WideRow]) -> list[str]:
    return [side for side in _OTHERS if any(side in row.costs for row in rows)]


def _means(rows: Sequence[WideRow], side: str) -> str:
    by_size = zip(*(row.ratios(side) for row in rows if side in row.costs), strict=True)
    known = [list(filter(None, ratios)) for ratios in by_size]
    return _pair((statistics.geometric_mean(it) if it else 0 for it in known), ".2f")


def _memory(rows: Sequence[WideRow]) -> str:
    sides = {"ours": "the registry"} | {side: _OTHERS[side] for side in _others_in(rows)}
    worlds: dict[str, list[WideRow]] = {}
    for row in rows:
        worlds.setdefault(row.name.partition(".")[0], []).append(row)

    def peaks(world: Sequence[WideRow], side: str) -> str:
        by_size = zip(*(row.costs[side] for row in world if side in row.costs), strict=True)
        return _pair((max(cost.peak_mib for cost in costs) for costs in by_size), ".0f")

    lines = (
        [f"`{name}`", world[0].size, *(peaks(world, side) for side in sides)]
        for name, world in worlds.items()
    )
    return _table(["world", "usual size", *(f"peak MiB: {it}" for it in sides.values())], lines)


def _jobs(rows: Sequence[WideRow]) -> str:
    others = _others_in(rows)
    titles = ["job", "interface", "CPU, ms", "of it the write", "growth"]
    for side in others:
        titles += f"{_OTHERS[side]}: ms", "ratio", "ratio without the write"

    def cells(row: WideRow) -> Iterator[str]:
        ours = row.costs["ours"]
        yield from (f"`{row.name}`", row.interface, _pair((it.cpu_ms for it in ours), ",.1f"))
        yield from (_pair((it.write_ms for it in ours), ",.1f"), f"{row.growth:.1f}")
        for side in others:
            costs = row.costs.get(side, [])
            yield _pair((it.cpu_ms for it in costs), ",.1f")
            yield _pair(row.ratios(side), ".2f")
            pairs = zip(ours, costs, strict=False)
            yield _pair((own.write_ms and it.read_ms / own.read_ms for own, it in pairs), ".2f")

    def worst_first(row: WideRow) -> tuple[float, float]:
        """Rows without a peer come last, and of them those that grow most come first."""
        return min(filter(None, row.ratios("peer")), default=float("inf")), -row.growth

    return _table(titles, map(cells, sorted(rows, key=worst_first)))


def _pair(figures: Iterable[float], form: str) -> str:
    """Format the figures of both sizes. 0 stands for a missing figure."""
    texts = [format(figure, form) if figure else "–" for figure in figures]
    return " / ".join(texts) if set(texts) - {"–"} else ""


def _table(titles: Sequence[str], lines: Iterable[Iterable[str]]) -> str:
    rule = ["---", *["---:"] * (len(titles) - 1)]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (titles, rule, *lines))
