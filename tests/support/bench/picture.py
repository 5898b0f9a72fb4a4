"""The results as an SVG picture: bars for the registry and its peer, as multiples of the peer."""

from __future__ import annotations

from collections.abc import Iterator
from html import escape
from itertools import cycle

from support.bench.goals import GOALS, PEER
from support.bench.results import BenchResults, BenchRow
from support.bench.table import number

_WIDTH, _LEFT, _TOP, _BAR, _GAP = 900, 170, 104, 10, 9

#: Longer bars are cut, so that the short ones stay readable.
_TIMES_MAX = 5
_PIXELS_PER_TIME = 100

_INK, _OURS, _PEER, _MISSED = "#1f2937", "#2563eb", "#9ca3af", "#b91c1c"
_OTHERS = ("#f59e0b", "#0d9488", "#a855f7")


def svg(results: BenchResults) -> str:
    """Return the picture of all rows that have a figure of the peer."""
    colors = dict(zip(results.labels, cycle(_OTHERS)))
    bars: list[str] = []
    y = _TOP
    for row in results.rows:
        if row.name in GOALS and (ahead := row.times_peer):
            lengths = _lengths(row, ahead, colors)
            bars += _group(row, lengths, y)
            y += len(lengths) * _BAR + _GAP
    notes = [_text(20, y + 20 + 16 * line, run) for line, run in enumerate(results.runs)]
    height = y + 20 + 16 * len(notes)
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {height}" '
        f'width="{_WIDTH}" font-family="sans-serif" font-size="12" fill="{_INK}">'
    )
    title = _text(20, 30, "The registry and its peer: longer is better", 'font-size="18"')
    background = _box(0, 0, _WIDTH, height, "white")
    parts = [head, background, title, *_legend(colors), *_grid(y), *bars, *notes, "</svg>\n"]
    return "\n".join(parts)


def _lengths(row: BenchRow, ahead: float, colors: dict[str, str]) -> list[tuple[float, str]]:
    """The length and the color of each bar, ours first."""
    lengths = [(ahead, _OURS), (1.0, _PEER)] if GOALS[row.name].peer else [(ahead, _OURS)]
    for label, figures in row.others.items():
        if times := row.ahead_of(figures):
            lengths.append((ahead / times, colors[label]))
    return lengths


def _group(row: BenchRow, lengths: list[tuple[float, str]], y: int) -> Iterator[str]:
    yield _text(_LEFT - 10, y + len(lengths) * _BAR / 2 + 3, row.name, 'text-anchor="end"')
    for place, (times, color) in enumerate(lengths):
        yield _box(_LEFT, y + place * _BAR, _x(times) - _LEFT, _BAR - 1, color)
        if times > _TIMES_MAX:
            yield _box(_x(times) - 12, y + place * _BAR, 4, _BAR - 1, "white")
    ahead, must = lengths[0][0], GOALS[row.name].must
    yield _box(_x(must) - 1, y - 3, 2, _BAR + 5, _INK)
    label = f"{number(ahead)} × ({number(row.figure)} {row.unit})"
    color = _INK if ahead >= must else _MISSED
    yield _text(_x(max(ahead, must)) + 8, y + _BAR - 1, label, f'fill="{color}"')


def _legend(colors: dict[str, str]) -> Iterator[str]:
    entries = {"registry": _OURS, f"{PEER}, recorded": _PEER}
    entries |= {f"{label}, same run": color for label, color in colors.items()}
    x = 20
    for label, color in entries.items():
        yield _box(x, 48, 14, _BAR, color)
        yield _text(x + 20, 57, label)
        x += 40 + 7 * len(label)
    yield _box(x, 45, 2, _BAR + 5, _INK)
    yield _text(x + 8, 57, "must")


def _grid(bottom: int) -> Iterator[str]:
    for times in range(_TIMES_MAX + 1):
        yield _box(_x(times), _TOP - 10, 1, bottom - _TOP + 10, "#e5e7eb")
        yield _text(_x(times), _TOP - 16, f"{times} × peer", 'text-anchor="middle"')


def _x(times: float) -> float:
    return _LEFT + min(times, _TIMES_MAX) * _PIXELS_PER_TIME


def _box(x: float, y: float, width: float, height: float, color: str) -> str:
    return f'<rect x="{x:.0f}" y="{y}" width="{width:.0f}" height="{height}" fill="{color}"/>'


def _text(x: float, y: float, text: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(text)}</text>'
