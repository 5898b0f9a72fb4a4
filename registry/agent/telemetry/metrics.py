"""Metrics of this agent: gauges, counters and timers, in intervals of 10 seconds.

Intervals are kept for a minute. Names are given without a prefix:
`Metrics` adds `consul.`. Gauges are stored without the host name, because not every output has it.
Keep a `Meter` for frequent values: after the lookup each value costs only a few additions.
"""

import asyncio
import math
import socket
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from operator import attrgetter
from typing import Any

import msgspec

from registry.agent.telemetry import runtime as runtime_metrics
from registry.agent.telemetry.slow_collector import SlowCollector
from registry.config.values import AgentConfig
from registry.runtime.fairness import fair_queue
from registry.values.telemetry.metric_specs import MetricSpec

INTERVAL_S = 10
INTERVALS_KEPT = 6

#: Number of recent values per series that quantiles are computed from.
RECENT_VALUES = 128

#: Most series that are kept. An agent needs a few hundred, but some labels come from the network.
SERIES_MAX = 8192

#: Names and values of the labels of one series. Their order matters to statsd.
Labels = tuple[tuple[str, str], ...]

#: Name and labels of one series.
Series = tuple[str, Labels]

#: Returns whether a reader must not see the gauge with these labels.
Hides = Callable[[dict[str, str]], bool]


class Aggregate(msgspec.Struct):
    """Statistics of the values of one series in one interval."""

    count: int = 0
    total: float = 0.0
    squares: float = 0.0
    lowest: float = math.inf
    highest: float = -math.inf
    recent: deque[float] = msgspec.field(default_factory=lambda: deque(maxlen=RECENT_VALUES))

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
        """Add another interval's statistics of the same series. `recent` is not merged."""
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


class Interval(msgspec.Struct):
    """All values of one interval."""

    start_s: int
    counters: _Table = msgspec.field(default_factory=dict)
    samples: _Table = msgspec.field(default_factory=dict)


class Meter:
    """Records values of one series cheaply, by looking the series up only once per interval.

    Append to `names` to publish the same values under another name at no extra cost.
    """

    __slots__ = ("_aggregate", "_metrics", "_start_s", "_table", "names")

    def __init__(
        self, metrics: Metrics, series: Series, table: Callable[[Interval], _Table]
    ) -> None:
        self._metrics = metrics
        self.names = [series]
        self._table = table
        self._start_s = math.inf  # start of the interval that `_aggregate` belongs to
        self._aggregate = Aggregate()

    def add(self, value: float) -> None:
        if not self._start_s <= self._metrics.clock() < self._start_s + INTERVAL_S:
            interval = self._metrics.current()
            self._start_s = float(interval.start_s)
            table = self._table(interval)
            self._aggregate = Aggregate()
            for series in filter(self._metrics.keeps, self.names):
                self._aggregate = table.setdefault(series, self._aggregate)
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
        self._prefix = f"{prefix}." if prefix else ""
        self._host = host
        self.clock = clock
        self.set_filters(filters, filter_default)
        #: The last intervals, oldest first.
        self.intervals: deque[Interval] = deque(maxlen=INTERVALS_KEPT)
        self._next_s = 0.0
        #: Called before metrics are read, to set gauges that are only computed then.
        self.collectors: list[Callable[[Metrics], None]] = [_runtime_gauges]
        #: Collectors of gauges that need a thread or another server. See `refresh`.
        self.slow_collectors: list[SlowCollector] = []
        self._gauges: dict[Series, float] = {}
        self._families: dict[str, dict[Series, float]] = {}
        self._specs: dict[str, MetricSpec] = {}
        #: The descriptions whose names have a placeholder, by the text before it.
        self._patterns: dict[str, MetricSpec] = {}
        self._counted: _Table = {}
        self._sampled: _Table = {}

    @classmethod
    def from_config(cls, config: AgentConfig) -> Metrics:
        """As in Consul, gauges have the host name only if the configuration exports metrics."""
        telemetry = config.telemetry
        has_host = telemetry.exports and not telemetry.disable_hostname
        return cls(
            prefix=telemetry.metrics_prefix,
            host=socket.gethostname() if has_host else "",
            filters=telemetry.prefix_filter,
            filter_default=telemetry.filter_default,
        )

    # Filters

    def set_filters(self, filters: tuple[str, ...], default: bool) -> None:
        """Set the filters: `+prefix` keeps series, `-prefix` drops them, `default` applies to the
        others."""
        self._default = default
        self._rules = [(text[1:], text[0] == "-") for text in filters if text[:1] in ("+", "-")]
        self._verdicts: dict[Series, bool] = {}

    def keeps(self, series: Series) -> bool:
        """Return whether the filters keep a series. The longest match wins, and `-` wins a tie.

        A filter may name a gauge with or without the host.
        """
        if (verdict := self._verdicts.get(series)) is not None:
            return verdict
        if len(self._verdicts) >= SERIES_MAX:
            return False
        plain = series[0]
        long = self.with_host(series[0])
        extra = len(long) - len(plain)
        matches = [
            (len(start) + extra * plain.startswith(start), drops)
            for start, drops in self._rules
            if plain.startswith(start) or long.startswith(start)
        ]
        verdict = self._verdicts[series] = not max(matches)[1] if matches else self._default
        return verdict

    def with_host(self, name: str) -> str:
        """Insert the host name, if set, into a gauge's name: `consul.HOST.NAME`."""
        if not self._host:
            return name
        return f"{self._prefix}{self._host}.{name.removeprefix(self._prefix)}"

    # Descriptions

    def describe(self, specs: Iterable[MetricSpec]) -> None:
        for spec in specs:
            table = self._patterns if spec.is_pattern else self._specs
            name = self._prefix + spec.stem
            table[name] = spec
            table[self.with_host(name)] = spec

    def spec_of(self, name: str) -> MetricSpec | None:
        """Return the description of a metric by its full name, or None if it has none."""
        matches = (spec for stem, spec in self._patterns.items() if name.startswith(stem))
        return self._specs.get(name) or next(matches, None)

    # Intervals

    def current(self) -> Interval:
        """Return the current interval; starts a new one if needed."""
        now = self.clock()
        if now >= self._next_s or now < self._next_s - 2 * INTERVAL_S:
            self._open(int(now) // INTERVAL_S * INTERVAL_S)
        return self.intervals[-1]

    def _open(self, start_s: int) -> None:
        if self.intervals:
            # Add the closed interval to the totals since the start, which Prometheus reads.
            self._merge(self.intervals[-1].counters, self._counted)
            self._merge(self.intervals[-1].samples, self._sampled)
        self.intervals.append(Interval(start_s))
        self._next_s = start_s + INTERVAL_S

    def _merge(self, table: _Table, totals: _Table) -> None:
        for series, aggregate in table.items():
            if self.keeps(series):
                _aggregate_of(totals, series).merge(aggregate)

    # Recording

    def declare(self, counters: Iterable[str], timers: Iterable[str] = (), **labels: str) -> None:
        """Show these series to Prometheus from now on, so that it sees their first increase."""
        for names, totals in ((counters, self._counted), (timers, self._sampled)):
            for name in names:
                _aggregate_of(totals, self.series(name, **labels))

    def gauge(self, name: str, value: float, **labels: str) -> None:
        """Set a gauge. NaN means unknown, and appears only in the output for Prometheus."""
        if self.keeps(series := self.series(name, **labels)):
            self._gauges[series] = value

    def replace_gauge(self, name: str, values: Mapping[Labels, float]) -> None:
        """Replace all series of a gauge whose labels come and go. The caller limits them."""
        name = self._prefix + name
        self._families[name] = {(name, labels): values[labels] for labels in sorted(values)}

    def count(self, name: str, amount: float = 1, **labels: str) -> None:
        if self.keeps(series := self.series(name, **labels)):
            _aggregate_of(self.current().counters, series).add(amount)

    def sample(self, name: str, value: float, **labels: str) -> None:
        if self.keeps(series := self.series(name, **labels)):
            _aggregate_of(self.current().samples, series).add(value)

    def timer(self, name: str, **labels: str) -> Meter:
        """Return a handle for one series of milliseconds; keep it for frequent use."""
        return Meter(self, self.series(name, **labels), attrgetter("samples"))

    def counter(self, name: str, **labels: str) -> Meter:
        """Return a handle for one counter; keep it for frequent use."""
        return Meter(self, self.series(name, **labels), attrgetter("counters"))

    def series(self, name: str, **labels: str) -> Series:
        return self._prefix + name, tuple(labels.items())

    # Reading

    async def refresh(self) -> None:
        """Let the slow collectors update their gauges. Waits a second at most."""
        await asyncio.gather(*(collector.refresh() for collector in self.slow_collectors))

    def gauges(self, hides: Hides | None = None) -> dict[Series, float]:
        """Call the collectors, and return all gauges without the host name."""
        for collector in self.collectors:
            collector(self)
        kept = {it: value for it, value in self._gauges.items() if self.keeps(it)}
        for name, family in self._families.items():
            if self.keeps((name, ())):
                kept |= family
        if hides is None:
            return kept
        return {it: value for it, value in kept.items() if not hides(dict(it[1]))}

    def cumulative(self, hides: Hides | None = None) -> tuple[dict[Series, float], _Table, _Table]:
        """Return the gauges, and counters and samples since the start.

        The recent values are those of the current interval and the one before it.
        """
        current = self.current()
        counters: _Table = {}
        samples: _Table = {}
        for table in (self._counted, current.counters):
            self._merge(table, counters)
        for table in (self._sampled, current.samples):
            self._merge(table, samples)
        for interval in self.intervals:
            if interval.start_s >= current.start_s - INTERVAL_S:
                for series in interval.samples.keys() & samples.keys():
                    samples[series].recent.extend(interval.samples[series].recent)
        return self.gauges(hides), counters, samples

    def summary(self, hides: Hides | None = None) -> dict[str, Any]:
        """Return the body of `/v1/agent/metrics`: the last closed interval, else the open one."""
        current = self.current()
        interval = self.intervals[-2] if len(self.intervals) > 1 else current
        return {
            "Timestamp": _stamp(interval.start_s),
            "Gauges": [
                {"Name": self.with_host(name), "Value": value, "Labels": dict(labels)}
                for (name, labels), value in sorted(self.gauges(hides).items())
                if not math.isnan(value)
            ],
            "Points": [],
            "Counters": [_row(item) for item in sorted(interval.counters.items())],
            "Samples": [_row(item) for item in sorted(interval.samples.items())],
        }


def _aggregate_of(table: _Table, series: Series) -> Aggregate:
    """Like `setdefault`, but creates an aggregate only if it is missing."""
    return table.get(series) or table.setdefault(series, Aggregate())


def _runtime_gauges(metrics: Metrics) -> None:
    for name, value in runtime_metrics.measure().items():
        metrics.gauge(f"runtime.{name}", value)
    metrics.gauge("admission.waiting", fair_queue.totals["waiting"])
    metrics.gauge("admission.refused", fair_queue.totals["refused"])
    metrics.gauge("admission.abandoned", fair_queue.totals["abandoned"])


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
