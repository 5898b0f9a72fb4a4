"""A self-contained HTML page with the faults, leaders, operations and latencies of a run."""

import itertools
import math
import time
from collections.abc import Iterator, Sequence
from html import escape
from typing import NamedTuple

from support.loads.history_load import TimedAttempt
from support.real_faults.faults import SERVERS

_ROW_S = 30
_PIXELS_PER_S = 38
_HEAD = """<!doctype html><html lang="en"><meta charset="utf-8"><title>Real faults</title><style>
body { font: 15px system-ui; max-width: 1280px; margin: 2em auto; color: #222 }
pre { white-space: pre-wrap } text { font-size: 11px } line { stroke: #ddd }
</style><h1>Real faults</h1>"""
_LEGEND = """<p>Orange: a fault. Yellow: a fault of the network overlaps with one of a process.
Green: the server reports that it leads. A dot shows the start and the latency of an operation:
blue if it succeeded, red if it ended with an error.</p>"""

#: Faults in one lane never overlap.
LANES = ("network", "process", "process 2")


class TimedFault(NamedTuple):
    """A fault, from the proof of its effect until its repair begins."""

    lane: str
    name: str
    victim: str
    start_s: float
    end_s: float


class FaultTimeline:
    """All times are seconds on the monotonic clock."""

    def __init__(self, attempts: Sequence[TimedAttempt]) -> None:
        self._began_s = time.monotonic()
        self._attempts = attempts
        self.faults: list[TimedFault] = []
        self.leaders: list[tuple[float, int]] = []  # moment, number of the server

    def overlaps(self) -> list[tuple[float, float]]:
        """Return the periods with a fault in both of the first two lanes."""
        network, process = ([f for f in self.faults if f.lane == lane] for lane in LANES[:2])
        periods = (
            (max(one.start_s, other.start_s), min(one.end_s, other.end_s))
            for one, other in itertools.product(network, process)
        )
        return [(start_s, end_s) for start_s, end_s in periods if start_s < end_s]

    def successes_in_overlaps(self) -> list[TimedAttempt]:
        """Return the operations that began and succeeded within one overlap."""
        return [
            each
            for start_s, end_s in self.overlaps()
            for each in self._attempts
            if start_s <= each.began_s <= end_s - each.took_s and not each.error
        ]

    def html(self, summary: str) -> str:
        parts = [_HEAD, f"<pre>{escape(summary)}</pre>", _LEGEND]
        for offset_s in range(0, math.ceil(time.monotonic() - self._began_s), _ROW_S):
            parts += ['<svg viewBox="-55 0 1280 290">', *self._row(offset_s), "</svg>"]
        return "\n".join(parts)

    def _row(self, offset_s: int) -> Iterator[str]:
        from_s = self._began_s + offset_s
        to_s = from_s + _ROW_S

        def x(moment_s: float) -> int:
            return round((min(max(moment_s, from_s), to_s) - from_s) * _PIXELS_PER_S)

        for start_s, end_s in self.overlaps():
            if width := x(end_s) - x(start_s):
                yield f'<rect x="{x(start_s)}" width="{width}" height="260" fill="#fdf0c8"/>'
        for lane, name, victim, start_s, end_s in self.faults:
            if width := x(end_s) - x(start_s):
                y = 14 * LANES.index(lane)
                yield f'<path d="M{x(start_s)} {y}h{width}v13h-{width}" fill="#fbc78a"/>'
                yield _text(x(start_s) + 2, y + 10, f"{name}: {victim}")
        yield from _axes(offset_s)
        for at_s, number in self.leaders:
            if from_s <= at_s < to_s:
                yield f'<path d="M{x(at_s)} {36 + 12 * number}h10v8h-10" fill="#2a8"/>'
        for each in self._attempts:
            if from_s <= each.began_s < to_s:
                title = f"{each.kind} at {each.agent}, {each.took_s * 1000:.0f} ms {each.error}"
                yield (
                    f'<circle cx="{x(each.began_s)}" cy="{_y(each.took_s)}" r="2" '
                    f'fill="{"#d33" if each.error else "#27b"}">'
                    f"<title>{escape(title)}</title></circle>"
                )


def _axes(offset_s: int) -> Iterator[str]:
    for number, lane in enumerate(LANES):
        yield _text(-55, 10 + 14 * number, lane)
    for number in range(1, SERVERS + 1):
        yield _text(-55, 44 + 12 * number, f"server{number}")
    for took_s in (0.001, 0.01, 0.1, 1, 10):
        y = _y(took_s)
        yield f'<line x2="{_ROW_S * _PIXELS_PER_S}" y1="{y}" y2="{y}"/>'
        yield _text(-55, y + 4, f"{took_s} s")
    for second in range(0, _ROW_S, 5):
        yield _text(second * _PIXELS_PER_S, 273, f"{offset_s + second} s")


def _y(took_s: float) -> int:
    return round(165 - 30 * math.log10(max(took_s, 0.001)))


def _text(x: int, y: int, text: str) -> str:
    return f'<text x="{x}" y="{y}">{escape(text)}</text>'
