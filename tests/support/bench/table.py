"""The results as Markdown tables, aligned so that a terminal shows them well, too."""

from __future__ import annotations

from statistics import median

from support.bench.goals import ENGINE_GOALS, GOALS, LIMITS
from support.bench.results import RATE, BenchResults, BenchRow

_LEFT = ("workload", "met", "detail")


def number(value: float | None) -> str:
    """Three significant digits, and all digits of a larger number."""
    if value is None:
        return ""
    return f"{value:,.0f}" if value >= 99.95 else f"{value:#.3g}"


def cells(row: BenchRow) -> dict[str, str]:
    """The texts of a row, by column."""
    if reason := row.error or row.skipped:
        return {"workload": row.name, "met": row.verdict, "detail": reason.splitlines()[0]}
    found = {"workload": row.name, "registry": f"{number(row.figure)} {row.unit}"}
    if goal := GOALS.get(row.name):
        unit = "x hello" if row.unit == RATE else row.unit
        found["x hello"] = number(row.times_hello)
        found["peer, recorded"] = f"{goal.peer:g} {unit}" if goal.peer else ""
        found["x peer"] = number(row.times_peer)
        found |= {"must": str(goal.must), "aim": str(goal.aim)}
    elif row.name in ENGINE_GOALS:
        found["on Raft"] = number(median(row.raft))
        found["x Raft"] = number(row.figure / median(row.raft))
        found["must"] = number(row.engine_rate_min)
    else:
        found["must"] = f"under {LIMITS[row.name]}"
    found["lag (own), ms"] = f"{row.lag.p999_ms:.1f} ({row.lag.own_p999_ms:.1f})" if row.lag else ""
    found["met"] = row.verdict
    for label, figures in row.others.items():
        found[label] = number(median(figures)) if figures else "FAILED"
        found[f"x {label}"] = number(row.ahead_of(figures)) if goal else ""
    return {**found, "detail": row.detail}


def markdown(results: BenchResults) -> str:
    kinds = (GOALS, ENGINE_GOALS, LIMITS)
    groups = ([cells(row) for row in results.rows if row.name in each] for each in kinds)
    notes = list(results.runs)
    if rates := [rate for row in results.rows for rate in row.hello]:
        spread = f"{number(min(rates))} to {number(max(rates))}"
        notes.append(f"hello: {number(median(rates))} {RATE} ({spread}).")
    return "\n\n".join([*(_table(rows) for rows in groups if rows), "\n".join(notes)]) + "\n"


def _table(rows: list[dict[str, str]]) -> str:
    titles = dict.fromkeys(title for row in sorted(rows, key=len, reverse=True) for title in row)
    columns = []
    for title in titles:
        texts = [row.get(title, "") for row in rows]
        if any(texts):
            width = max(map(len, [title, *texts]))
            align, end = (str.ljust, "-") if title in _LEFT else (str.rjust, ":")
            columns.append([align(text, width) for text in (title, end.rjust(width, "-"), *texts)])
    return "\n".join(f"| {' | '.join(line)} |" for line in zip(*columns, strict=True))
