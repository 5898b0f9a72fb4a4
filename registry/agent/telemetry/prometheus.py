"""Renders the agent's metrics in the text format of Prometheus, version 0.0.4."""

import re
from collections.abc import Mapping
from functools import lru_cache

from registry.agent.telemetry.metrics import Aggregate, Hides, Labels, Metrics, Series
from registry.agent.telemetry.specs import STANDARD
from registry.values.telemetry.metric_specs import MetricSpec

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

QUANTILES = ("0.5", "0.9", "0.99")

_FORBIDDEN = re.compile(r"[^a-zA-Z0-9_:]|^(?=[0-9])")


def render(metrics: Metrics, hides: Hides | None = None) -> str:
    """Return all metrics since the start: the latest gauges, and totals of counters and summaries.

    Quantiles cover only the last 10 to 20 seconds; a summary without values in them shows NaN.
    """
    gauges, counters, samples = metrics.cumulative(hides)
    # Export each gauge both with and without the host name, because alerts use the plain name.
    gauges |= {(metrics.with_host(name), labels): value for (name, labels), value in gauges.items()}
    names = {name for name, _ in (*gauges, *counters, *samples)}
    specs = {_name(name): metrics.spec_of(name) for name in names}
    lines: list[str] = []
    for name, rows in _by_name(gauges):
        lines += _head(name, "gauge", specs[name])
        lines += [f"{name}{_labels(labels)} {_number(value)}" for labels, value in rows]
    for name, counts in _by_name(counters):
        lines += _head(name, "counter", specs[name])
        lines += [f"{name}{_labels(labels)} {_number(row.total)}" for labels, row in counts]
    for name, summaries in _by_name(samples):
        lines += _head(name, "summary", specs[name])
        for labels, row in summaries:
            lines += _summary(name, labels, row)
    return "\n".join(lines) + "\n"


def render_process(values: Mapping[str, float]) -> str:
    """Return the result of `registry.agent.telemetry.host.measure_process` as text."""
    specs = {each.name: each for each in STANDARD}
    lines: list[str] = []
    for name, value in values.items():
        lines += _head(name, "counter" if name.endswith("_total") else "gauge", specs.get(name))
        lines.append(f"{name} {_number(value)}")
    return "".join(f"{line}\n" for line in lines)


def _head(name: str, kind: str, spec: MetricSpec | None) -> list[str]:
    type_line = f"# TYPE {name} {kind}"
    if spec is None:
        return [type_line]
    text = f"{spec.meaning} Unit: {spec.unit}.".replace("\\", r"\\").replace("\n", r"\n")
    return [f"# HELP {name} {text}", type_line]


def _summary(name: str, labels: Labels, row: Aggregate) -> list[str]:
    lines = []
    for quantile in QUANTILES:
        value = _number(row.quantile(float(quantile)))
        lines.append(f"{name}{_labels((*labels, ('quantile', quantile)))} {value}")
    lines.append(f"{name}_sum{_labels(labels)} {_number(row.total)}")
    lines.append(f"{name}_count{_labels(labels)} {row.count}")
    return lines


def _by_name[T](table: dict[Series, T]) -> list[tuple[str, list[tuple[Labels, T]]]]:
    names: dict[str, list[tuple[Labels, T]]] = {}
    for (name, labels), value in sorted(table.items(), key=lambda item: item[0]):
        names.setdefault(_name(name), []).append((tuple(sorted(labels)), value))
    return list(names.items())


@lru_cache(1024)  # thousands of series share a few names
def _name(text: str) -> str:
    return _FORBIDDEN.sub("_", text)


def _labels(labels: Labels) -> str:
    pairs = ",".join([f'{_name(name)}="{_value(text)}"' for name, text in labels])
    return "{" + pairs + "}" if pairs else ""


def _value(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def _number(value: float) -> str:
    return "NaN" if value != value else repr(float(value)) if value % 1 else str(int(value))
