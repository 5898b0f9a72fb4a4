"""Runs the wide benchmark, and prints its rows, the worst first."""

import statistics
from collections.abc import Iterable, Mapping
from pathlib import Path

from benchmarks.agents import Bench
from benchmarks.programs import Program
from benchmarks.results import WideRow
from benchmarks.wide.site import World, measure

GROWTH = 10


def run(
    worlds: Iterable[World],
    programs: Mapping[str, Program],
    bench: Bench,
    *,
    seed: int,
    scale: float,
    profiles: Path | None,
) -> list[WideRow]:
    """Measure the programs "ours", "peer" and perhaps "before", in turns."""
    rows: dict[str, WideRow] = {}
    for world in worlds:
        usual = max(2, round(world.size * scale))
        print(f"wide: {world.name}", flush=True)
        for job in world.jobs:
            name = world.name_of(job)
            rows[name] = WideRow(name, job.interface, f"{usual:,} {world.unit}")
        for size in usual, GROWTH * usual:
            for side, program in programs.items():
                profile = profiles if side == "ours" else None
                for name, cost in measure(world, program, bench, size, seed, profile).items():
                    rows[name].costs.setdefault(side, []).append(cost)
    # Rows without a peer come last, those that grow most first.
    return sorted(rows.values(), key=lambda it: (min(it.ratios("peer"), default=1e9), -it.growth))


def markdown(rows: list[WideRow]) -> str:
    """Return a table. A cell with two figures has the usual size, and then ten times that."""

    def both(figures: Iterable[float], form: str) -> str:
        return " / ".join(format(each, form) for each in figures)

    lines = [
        "| job | interface | usual size | ratio | CPU, ms | growth | peak MiB | before: ms | MiB |",
        "| --- | --- | --- |" + " ---: |" * 6,
    ]
    for row in rows:
        ours, before = row.costs["ours"], row.costs.get("before", [])
        cells = [f"`{row.name}`", row.interface, row.size, both(row.ratios("peer"), ".2f")]
        cells += both((it.cpu_ms for it in ours), ",.1f"), f"{row.growth:.1f}"
        cells += f"{ours[-1].peak_mib:.0f}", both((it.cpu_ms for it in before), ",.1f")
        cells.append(both((it.peak_mib for it in before[-1:]), ".0f"))
        lines.append(f"| {' | '.join(cells)} |")
    if ratios := [each for row in rows for each in row.ratios("peer")]:
        mean = statistics.geometric_mean(ratios)
        low = sum(each < 0.7 for each in ratios)
        lines += (
            "",
            f"Of {len(ratios)} ratios, {low} are below 0.7. Their geometric mean is {mean:.2f}.",
        )
    for row in rows:
        for side, costs in row.costs.items():
            if waits := [cost.wait_ms for cost in costs if cost.wait_ms]:
                lines.append(f"- `{row.name}` took {both(waits, ',.0f')} ms ({side})")
        lines += (f"- `{row.name}` failed ({side}): {it!r}" for side, it in row.errors.items())
    return "\n".join(lines)
