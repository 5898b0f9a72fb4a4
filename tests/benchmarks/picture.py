"""The results as an SVG picture: a bar for each row's ratio, on a logarithmic scale.

Bars start at 1, so half the peer's CPU time and twice its CPU time are equally long.
"""

import math
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from html import escape

from benchmarks.goals import GOALS
from benchmarks.results import Results, RowResult, ratios_of
from benchmarks.tables import by_scene, goal_text, ratio_text, setting_text

_WIDTH = 960
_MARGIN = 20
_TOP = 112
_LINE = 17
_BAR = 11

#: The ends of the scale. The labels of the longest bars lie outside them.
_LEFT, _RIGHT = 220, 740

_INK = "#1f2937"
_FAINT = "#6b7280"
_GRID = "#e5e7eb"
_AHEAD = "#2563eb"
_BEHIND = "#c2410c"


@dataclass(frozen=True)
class _Scale:
    """An axis from 2**low to 2**high."""

    low: int
    high: int

    def x(self, ratio: float) -> float:
        return _LEFT + (math.log2(ratio) - self.low) / (self.high - self.low) * (_RIGHT - _LEFT)


def svg(results: Results) -> str:
    powers = [math.log2(ratio) for ratio in (0.25, 4, *ratios_of(results.rows).values())]
    scale = _Scale(math.floor(min(powers)), math.ceil(max(powers)))
    body: list[str] = []
    y = _TOP
    for title, rows in by_scene(results):
        body += _title(title, y + 8)
        y += _LINE + 10
        for name, row in rows.items():
            body += _row(name, row, scale, y)
            y += _LINE
    notes = textwrap.wrap(setting_text(results), 140, break_on_hyphens=False)
    body += (_text(_MARGIN, y + 16 + _LINE * n, note, _FAINT) for n, note in enumerate(notes))
    height = y + 24 + _LINE * len(notes)
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {height}" '
        f'width="{_WIDTH}" font-family="sans-serif" font-size="12">'
    )
    background = _box(0, 0, _WIDTH, height, "white")
    parts = [head, background, *_heading(results, scale), *_grid(scale, y), *body, "</svg>\n"]
    return "\n".join(parts)


def _heading(results: Results, scale: _Scale) -> Iterator[str]:
    peer = results.setting.peer
    ours = results.setting.ours
    title = f"CPU time for one operation: {peer} divided by {ours}"
    yield _text(_MARGIN, 24, title, _INK, 'font-size="18"')
    yield _text(_MARGIN, 46, "The scale is logarithmic. A black mark is the row's goal.", _FAINT)
    yield _text(scale.x(1) - 10, 74, "← the registry needs more", _BEHIND, 'text-anchor="end"')
    yield _text(scale.x(1) + 10, 74, "the registry needs less →", _AHEAD)


def _grid(scale: _Scale, bottom: int) -> Iterator[str]:
    for power in range(scale.low, scale.high + 1):
        x = scale.x(2**power)
        label = f"{2**power}" if power >= 0 else f"1/{2**-power}"
        yield _box(x - 0.5, _TOP - 8, 1, bottom - _TOP + 2, _GRID if power else _FAINT)
        yield _text(x, _TOP - 18, label, _FAINT, 'text-anchor="middle"')


def _title(title: str, y: int) -> Iterator[str]:
    yield _box(0, y - _LINE / 2, _WIDTH, _LINE, "#f3f4f6")
    yield _text(_MARGIN, y, title, _INK, 'font-weight="bold"')


def _row(name: str, row: RowResult, scale: _Scale, y: int) -> Iterator[str]:
    ratio = row.ratio or 1
    goal = GOALS.get(name)
    color = _BEHIND if ratio < 1 or row.our_median.error else _AHEAD
    label = ratio_text(row) + (" (peer failed)" if row.peer_median.error else "")
    start, end = sorted((scale.x(1), scale.x(ratio)))
    yield _text(_MARGIN, y, name, _INK)
    yield _box(start, y - _BAR / 2, end - start, _BAR, color)
    if goal:
        goal_color = _FAINT if goal.is_met(row) else _BEHIND
        yield _text(_WIDTH - _MARGIN, y, goal_text(name, row), goal_color, 'text-anchor="end"')
    if goal and goal.ratio:
        mark = scale.x(goal.ratio)
        yield _box(mark - 1, y - _BAR / 2 - 2, 2, _BAR + 4, "black")
        end = max(end, mark)
    if ratio < 1:
        yield _text(start - 6, y, label, color, 'text-anchor="end"')
    else:
        yield _text(end + 6, y, label, color)


def _box(x: float, y: float, width: float, height: float, color: str) -> str:
    return f'<rect x="{x:.1f}" y="{y:g}" width="{width:.1f}" height="{height}" fill="{color}"/>'


def _text(x: float, y: float, text: str, color: str, attributes: str = "") -> str:
    """Return a text whose middle is at the height `y`."""
    return f'<text x="{x:.0f}" y="{y + 4:.0f}" fill="{color}" {attributes}>{escape(text)}</text>'
