"""A self-contained HTML page with the faults, leaders, operations and latencies of a run."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence
from html import escape

from support.loads.history_load import TimedAttempt

_ROW_S = 30
_PIXELS_PER_S = 38
_HEAD = """<!doctype html><html lang="en"><meta charset="utf-8"><title>Real faults</title><style>
body { font: 15px system-ui; max-width: 1280px; margin: 2em auto; color: #222 }
pre { white-space: pre-wrap } text { font-size: 11px } line { stroke: #ddd }
</style><h1>Real faults</h1>"""
_LEGEND = """<p>Yellow: a fault. Green: the server reports that it leads. A dot shows the start and
the latency of an operation: blue if it succeeded, red if it ended with an error.</p>"""


class FaultTimeline:
    """All times are seconds on the monotonic clock."""

    def __init__(self, attempts: Sequence[TimedAttempt]) -> None:
        self._began_s = time.monotonic()
        self._attempts = attempts
        self.faults: list[tuple[float, float, str, str]] = []  # start, end, name, victim
        self.leaders: list[tuple[float, int]] = []  # moment, number of the server

    def html(self, summary: str) -> str:
        parts = [_HEAD, f"<pre>{escape(summary)}</pre>", _LEGEND]
        for offset_s in range(0, math.ceil(time.monotonic() - self._began_s), _ROW_S):
            parts += ['<svg viewBox="-55 0 1280 250">', *self._row(offset_s), "</svg>"]
        return "\n".join(parts)

    def _row(self, offset_s: int) -> Iterator[str]:
        from_s = self._began_s + offset_s
        to_s = from_s + _ROW_S

        def x(moment_s: float) -> int:
            return round((min(max(moment_s, from_s), to_s) - from_s) * _PIXELS_PER_S)

        for start_s, end_s, name, victim in self.faults:
            if width := x(end_s) - x(start_s):
                yield f'<rect x="{x(start_s)}" width="{width}" height="215" fill="#fdf0c8"/>'
                yield _text(x(start_s), 12, name) + _text(x(start_s), 25, victim)
        yield from _axes(offset_s)
        for at_s, number in self.leaders:
            if from_s <= at_s < to_s:
                yield f'<path d="M{x(at_s)} {26 + 12 * number}h10v8h-10" fill="#2a8"/>'
        for each in self._attempts:
            if from_s <= each.began_s < to_s:
                title = f"{each.kind} at {each.agent}, {each.took_s * 1000:.0f} ms {each.error}"
                yield (
                    f'<circle cx="{x(each.began_s)}" cy="{_y(each.took_s)}" r="2" '
                    f'fill="{"#d33" if each.error else "#27b"}">'
                    f"<title>{escape(title)}</title></circle>"
                )


def _axes(offset_s: int) -> Iterator[str]:
    for number in (1, 2, 3):
        yield _text(-55, 34 + 12 * number, f"server{number}")
    for took_s in (0.001, 0.01, 0.1, 1, 10):
        y = _y(took_s)
        yield f'<line x2="{_ROW_S * _PIXELS_PER_S}" y1="{y}" y2="{y}"/>'
        yield _text(-55, y + 4, f"{took_s} s")
    for second in range(0, _ROW_S, 5):
        yield _text(second * _PIXELS_PER_S, 228, f"{offset_s + second} s")


def _y(took_s: float) -> int:
    return round(120 - 30 * math.log10(max(took_s, 0.001)))


def _text(x: int, y: int, text: str) -> str:
    return f'<text x="{x}" y="{y}">{escape(text)}</text>'
