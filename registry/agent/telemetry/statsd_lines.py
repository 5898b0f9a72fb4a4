"""Writes metrics as the lines of statsd and DogStatsD.

The lines are made from the intervals of `Metrics`, so a request costs the same with and without a
receiver. A counter is the sum since the last flush. A timer is one line for each value; if there
were more values than an interval keeps, the lines have a sample rate.
"""

import math
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import override

from registry.agent.telemetry.metrics import Aggregate, Interval, Metrics, Series

_NOT_IN_NAME = re.compile(r"[:|@#\s]")
_NOT_IN_TAG = re.compile(r"[,|#\s]")


class StatsdLines:
    """The lines for one receiver. Plain statsd has no labels, so they are appended to the name."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        self._interval: Interval | None = None
        #: Count and total of each series of `_interval` at the last flush, by kind.
        self._sent: dict[tuple[str, Series], tuple[int, float]] = {}

    def gauges(self) -> Iterator[str]:
        for (name, labels), value in self._metrics.gauges().items():
            if math.isfinite(value):
                yield from self._gauge((name, labels), value)

    def news(self) -> Iterator[str]:
        """Yield the lines for the counters and timers since the last call."""
        intervals = list(self._metrics.intervals)
        first = next((at for at, each in enumerate(intervals) if each is self._interval), 0)
        for interval in intervals[first:]:
            if interval is not self._interval:
                self._interval = interval
                self._sent = {}
            for series, _, _, total in self._changed("c", interval.counters):
                yield from self._lines(series, [f"{_number(total)}|c"])
            for series, aggregate, count, _ in self._changed("ms", interval.samples):
                values = list(islice(reversed(aggregate.recent), count))
                rate = f"|@{len(values) / count:.6f}" if len(values) < count else ""
                yield from self._lines(series, (f"{each:f}|ms{rate}" for each in values[::-1]))

    def _changed(
        self, kind: str, table: dict[Series, Aggregate]
    ) -> Iterator[tuple[Series, Aggregate, int, float]]:
        """Yield the series with new values, and the number and the sum of these values."""
        for series, aggregate in table.items():
            count, total = self._sent.get((kind, series), (0, 0.0))
            if aggregate.count > count:
                self._sent[kind, series] = aggregate.count, aggregate.total
                yield series, aggregate, aggregate.count - count, aggregate.total - total

    def _gauge(self, series: Series, value: float) -> Iterator[str]:
        # statsd subtracts a negative value from the gauge, so set it to 0 first.
        values = [f"{each:f}|g" for each in ((0, value) if value < 0 else (value,))]
        return self._lines((self._metrics.with_host(series[0]), series[1]), values)

    def _lines(self, series: Series, values: Iterable[str]) -> Iterator[str]:
        name = _NOT_IN_NAME.sub("_", ".".join([series[0], *(text for _, text in series[1])]))
        return (f"{name}:{value}" for value in values)


class DogStatsdLines(StatsdLines):
    """Labels are tags. Gauges have no host name, because the receiver adds it as a tag."""

    def __init__(self, metrics: Metrics, tags: Sequence[str]) -> None:
        super().__init__(metrics)
        self._tags = tags

    @override
    def _gauge(self, series: Series, value: float) -> Iterator[str]:
        return self._lines(series, [f"{value:f}|g"])

    @override
    def _lines(self, series: Series, values: Iterable[str]) -> Iterator[str]:
        tags = [*self._tags, *(f"{key}:{text}" if text else key for key, text in series[1])]
        end = "|#" + ",".join(_NOT_IN_TAG.sub("_", tag) for tag in tags) if tags else ""
        name = _NOT_IN_NAME.sub("_", series[0])
        return (f"{name}:{value}{end}" for value in values)


def packets(lines: Iterable[str], bytes_max: int) -> Iterator[bytes]:
    """Join whole lines to packets. Only a single line can exceed `bytes_max`."""
    packet = b""
    for line in lines:
        data = line.encode("utf-8", "replace") + b"\n"
        if packet and len(packet) + len(data) > bytes_max:
            yield packet
            packet = b""
        packet += data
    if packet:
        yield packet


def _number(value: float) -> str:
    return f"{value:f}" if value % 1 else str(int(value))
