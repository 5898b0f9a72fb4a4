"""Metrics of this agent: gauges, counters and timers, in intervals of 10 seconds.

Intervals are kept for a minute (compatibility.md, section 7). Names are given without a prefix:
`Metrics` adds `consul.`, and the host name for gauges unless that is disabled. Keep a `Meter` for
frequent values: after the lookup each value costs only a few additions.
"""

from __future__ import annotations

import copy
import math
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from operator import attrgetter
from typing import Any

from registry.agent.telemetry import runtime as runtime_metrics
from registry.config.values import AgentConfig

INTERVAL_S = 10
INTERVALS_KEPT = 6

#: Number of recent values per series that quantiles are computed from.
RECENT_VALUES = 128

#: Name and labels of one series.
Series = tuple[str, tuple[tuple[str, str], ...]]


@dataclass(slots=True)
class Aggregate:
    """Statistics of the values of one series in one interval."""

    count: int = 0
    total: float = 0.0
    squares: float = 0.0
    lowest: float = math.inf
    highest: float = -math.inf
    recent: deque[float] = field(default_factory=lambda: deque(maxlen=RECENT_VALUES))

    def add(self, value: float) -> None:
        self.count += 1
        self.recent.append(value)
        self.total += value
        self.squares += value * value
        if value < self.lowest:
            self.lowest = value
        if value > self.highest:
            self.highest = value

    def merge(self, other: Aggregate) -> None:
        """Add the values of the same series from another interval, except the recent ones."""
        self.count += other.count
        self.total += other.total
        self.squares += other.squares
        self.lowest = min(self.lowest, other.lowest)
        self.highest = max(self.highest, other.highest)

    def quantile(self, share: float) -> float:
        """Return a quantile (0 to 1) of the recent values; NaN if there are none."""
        if not self.recent:
            return math.nan
        ordered = sorted(self.recent)
        return ordered[min(len(ordered) - 1, int(share * len(ordered)))]

    @property
    def mean(self) -> float:
        return self.total / self.count if self.count else 0.0

    @property
    def deviation(self) -> float:
        """Return the sample standard deviation; 0 for fewer than two values."""
        if self.count < 2:
            return 0.0
        spread = self.count * self.squares - self.total * self.total
        return math.sqrt(max(0.0, spread) / (self.count * (self.count - 1)))


_Table = dict[Series, Aggregate]


@dataclass(slots=True)
class Interval:
    """All values of one interval."""

    start_s: int
    gauges: dict[Series, float] = field(default_factory=dict)
    counters: _Table = field(default_factory=dict)
    samples: _Table = field(default_factory=dict)


class Meter:
    """A handle for one series; looks the series up once per interval."""

    __slots__ = ("_aggregate", "_metrics", "_series", "_start_s", "_table")

    def __init__(
        self, metrics: Metrics, series: Series, table: Callable[[Interval], _Table]
    ) -> None:
        self._metrics, self._series, self._table = metrics, series, table
        self._start_s = math.inf  # of the interval that `_aggregate` belongs to
        self._aggregate = Aggregate()

    def add(self, value: float) -> None:
        if not self._start_s <= self._metrics.clock() < self._start_s + INTERVAL_S:
            interval = self._metrics.current()
            self._start_s = float(interval.start_s)
            wanted = self._metrics.is_wanted(self._series[0])
            table = self._table(interval) if wanted else {}
            self._aggregate = table.setdefault(self._series, Aggregate())
        self._aggregate.add(value)


class Metrics:
    """All series of one agent. Not thread-safe: use it on the event loop.

    `clock` returns seconds since 1970.
    """

    def __init__(
        self,
        *,
        prefix: str = "consul",
        host: str = "",
        filters: tuple[str, ...] = (),
        filter_default: bool = True,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._prefix, self._host, self.clock = prefix, host, clock
        self.set_filters(filters, filter_default)
        self._intervals: deque[Interval] = deque(maxlen=INTERVALS_KEPT)
        self._next_s = 0.0
        #: Called before metrics are read, to set gauges that are only computed then.
        self.collectors: list[Callable[[Metrics], None]] = [_runtime_gauges]
        self._gauges: dict[Series, float] = {}
        self._counted: _Table = {}
        self._sampled: _Table = {}

    @classmethod
    def from_config(cls, config: AgentConfig) -> Metrics:
        telemetry = config.telemetry
        return cls(
            prefix=telemetry.metrics_prefix,
            host="" if telemetry.disable_hostname else config.node_name,
            filters=telemetry.prefix_filter,
            filter_default=telemetry.filter_default,
        )

    def set_filters(self, filters: tuple[str, ...], default: bool) -> None:
        """Set the filters: `+prefix` keeps series, `-prefix` drops them, `default` applies to the
        others."""
        self._default = default
        self._allowed = tuple(text[1:] for text in filters if text.startswith("+"))
        self._dropped = tuple(text[1:] for text in filters if text.startswith("-"))

    def is_wanted(self, name: str) -> bool:
        """Return whether a series with this full name is kept; the longest matching filter wins."""
        allowed = max((len(item) for item in self._allowed if name.startswith(item)), default=-1)
        dropped = max((len(item) for item in self._dropped if name.startswith(item)), default=-1)
        return self._default if allowed == dropped else allowed > dropped

    def current(self) -> Interval:
        """Return the current interval; starts a new one if needed."""
        now = self.clock()
        if now >= self._next_s or now < self._next_s - 2 * INTERVAL_S:
            self._open(int(now) // INTERVAL_S * INTERVAL_S)
        return self._intervals[-1]

    def _open(self, start_s: int) -> None:
        if self._intervals:
            # Add the closed interval to the totals since the start, which Prometheus reads.
            self._merge(self._intervals[-1].counters, self._counted)
            self._merge(self._intervals[-1].samples, self._sampled)
        self._intervals.append(Interval(start_s))
        self._next_s = start_s + INTERVAL_S

    def _merge(self, table: _Table, totals: _Table) -> None:
        for series, aggregate in table.items():
            totals.setdefault(series, Aggregate()).merge(aggregate)

    def cumulative(self) -> tuple[dict[Series, float], _Table, _Table]:
        """Return the latest gauges, and counters and samples since the start.

        The recent values are those of the current interval and the one before it.
        """
        current = self.current()
        counters, samples = copy.deepcopy(self._counted), copy.deepcopy(self._sampled)
        self._merge(current.counters, counters)
        self._merge(current.samples, samples)
        for interval in self._intervals:
            if interval.start_s >= current.start_s - INTERVAL_S:
                for series, aggregate in interval.samples.items():
                    samples[series].recent.extend(aggregate.recent)
        return dict(self._gauges), counters, samples

    def gauge(self, name: str, value: float, **labels: str) -> None:
        host = f"{self._host}." if self._host else ""
        series = self._series(host + name, labels)
        if self.is_wanted(series[0]):
            self.current().gauges[series] = value
            self._gauges[series] = value

    def count(self, name: str, amount: float = 1, **labels: str) -> None:
        series = self._series(name, labels)
        if self.is_wanted(series[0]):
            self.current().counters.setdefault(series, Aggregate()).add(amount)

    def timer(self, name: str, **labels: str) -> Meter:
        """Return a handle for one series of milliseconds; keep it for frequent use."""
        return Meter(self, self._series(name, labels), attrgetter("samples"))

    def counter(self, name: str, **labels: str) -> Meter:
        """Return a handle for one counter; keep it for frequent use."""
        return Meter(self, self._series(name, labels), attrgetter("counters"))

    def _series(self, name: str, labels: dict[str, str]) -> Series:
        return f"{self._prefix}.{name}" if self._prefix else name, tuple(sorted(labels.items()))

    def collect(self) -> None:
        """Update the gauges that are only computed when metrics are read."""
        for collector in self.collectors:
            collector(self)

    def summary(self) -> dict[str, Any]:
        """Return the body of `/v1/agent/metrics`: the last closed interval, else the open one."""
        self.collect()
        current = self.current()
        interval = self._intervals[-2] if len(self._intervals) > 1 else current
        return {
            "Timestamp": _stamp(interval.start_s),
            "Gauges": [
                {"Name": name, "Value": value, "Labels": dict(labels)}
                for (name, labels), value in sorted(self._gauges.items())
            ],
            "Points": [],
            "Counters": [_row(item) for item in sorted(interval.counters.items())],
            "Samples": [_row(item) for item in sorted(interval.samples.items())],
        }


def _runtime_gauges(metrics: Metrics) -> None:
    for name, value in runtime_metrics.measure().items():
        metrics.gauge(f"runtime.{name}", value)


def _row(item: tuple[Series, Aggregate]) -> dict[str, Any]:
    (name, labels), aggregate = item
    return {
        "Name": name,
        "Count": aggregate.count,
        "Rate": aggregate.total / INTERVAL_S,
        "Sum": aggregate.total,
        "Min": aggregate.lowest,
        "Max": aggregate.highest,
        "Mean": aggregate.mean,
        "Stddev": aggregate.deviation,
        "Labels": dict(labels),
    }


def _stamp(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S +0000 UTC")
