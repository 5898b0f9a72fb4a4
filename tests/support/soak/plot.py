"""The samples of a soak as an SVG picture: a panel for each measure, a line for each agent."""

import math
from collections.abc import Iterator, Mapping, Sequence

from support.soak.usage import WARM_UP

#: The field of a sample, its title, and its unit.
Panel = tuple[str, str, float]

_COLOURS = ("#1e3a8a", "#2563eb", "#0d9488", "#6b7280", "#c2410c")
_WIDTH = 310
_HEIGHT = 120


def plot(samples: Mapping[str, Sequence[object]], panels: Sequence[Panel], minutes: float) -> str:
    """Return a picture with four panels. `samples` has up to five agents, by their labels."""
    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 400" width="760" '
        'font-family="sans-serif" font-size="12" fill="#1f2937">',
        '<rect width="760" height="400" fill="white"/>',
    ]
    for at, label in enumerate(samples):
        parts.append(f'<text x="{45 + 120 * at}" y="388" fill="{_COLOURS[at]}">━ {label}</text>')
    for at, (field, title, unit) in enumerate(panels):
        lines = [[getattr(each, field) / unit for each in series] for series in samples.values()]
        parts.append(f'<g transform="translate({45 + at % 2 * 375} {35 + at // 2 * 180})">')
        parts += _panel(title, lines, minutes)
        parts.append("</g>")
    return "\n".join([*parts, "</svg>\n"])


def _panel(title: str, lines: Sequence[Sequence[float]], minutes: float) -> Iterator[str]:
    top = 20 * math.ceil(max(map(max, lines)) / 20)
    yield f'<text y="-12" font-weight="bold">{title}</text>'
    yield f'<rect width="{_WIDTH * WARM_UP:.0f}" height="{_HEIGHT}" fill="#f3f4f6"/>'
    for share in (0, 0.5, 1):
        x = _WIDTH * share
        y = _HEIGHT * (1 - share)
        yield f'<path d="M0 {y}h{_WIDTH}" stroke="#d1d5db"/>'
        yield f'<text x="-6" y="{y + 4}" text-anchor="end">{top * share:.0f}</text>'
        label = f"{minutes * share:.0f} min"
        yield f'<text x="{x}" y="{_HEIGHT + 18}" text-anchor="middle">{label}</text>'
    for values, colour in zip(lines, _COLOURS, strict=False):
        points = " ".join(
            f"{_WIDTH * at / len(values):.0f},{_HEIGHT * (1 - value / top):.1f}"
            for at, value in enumerate(values, 1)
        )
        yield f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="1.3"/>'
