"""The metrics of a plugin: passes them from the plugin's threads to the agent's event loop."""

import asyncio
import math
import re
import threading
from collections.abc import Mapping
from contextlib import suppress

from registry.values.telemetry.metric_specs import MetricKind, MetricSpec
from registry.values.telemetry.recorder import Recorder

#: Most series per plugin; further series are dropped. Plugins and core share a few thousand.
SERIES_MAX = 256
LABELS_MAX = 8
LABEL_CHARACTERS_MAX = 128

#: Most samples that are buffered for the agent's event loop. Further samples are dropped.
SAMPLES_MAX = 1024

_NAME = re.compile(r"[a-z][a-z0-9_.]{0,99}")
_LABEL = re.compile(r"(?!(name|amount|value|self|quantile)$)[a-z][a-z0-9_]{0,39}")

_Series = tuple[str, tuple[tuple[str, str], ...]]


class BufferedMetrics:
    """The `registry.hooks.PluginMetrics` of one plugin. Create it on the agent's event loop.

    Values gather here until that loop takes them, so a plugin cannot flood it with callbacks.
    """

    def __init__(self, plugin: str, recorder: Recorder) -> None:
        self._plugin = plugin
        self._recorder = recorder
        self._agent_loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._series: set[_Series] = set()
        #: The type of each metric. It must not change, or Prometheus would reject all metrics of
        #: the agent.
        self._kinds: dict[str, str] = {}
        #: The unit and the meaning of each metric, until its next value tells its kind.
        self._descriptions: dict[str, tuple[str, str]] = {}
        self._specs: dict[str, MetricSpec] = {}
        self._counts: dict[_Series, float] = {}
        self._gauges: dict[_Series, float] = {}
        self._samples: list[tuple[_Series, float]] = []
        self._dropped = 0
        self._is_flush_due = False

    def describe(self, name: str, unit: str, meaning: str) -> None:
        _validate_names(name, {})
        with self._lock:
            if len(self._descriptions) < SERIES_MAX:
                self._descriptions[name] = _encodable(unit), _encodable(meaning)

    def count(self, name: str, amount: float = 1, /, **labels: str) -> None:
        if not 0 <= amount < math.inf:
            raise ValueError(f"the counter {name} cannot grow by {amount}")
        with self._lock:
            if series := self._series_of("counter", name, labels):
                self._counts[series] = self._counts.get(series, 0) + float(amount)

    def gauge(self, name: str, value: float, /, **labels: str) -> None:
        if math.isinf(value):
            raise ValueError(f"the gauge {name} cannot be {value}")
        with self._lock:
            if series := self._series_of("gauge", name, labels):
                self._gauges[series] = float(value)

    def sample(self, name: str, value: float, /, **labels: str) -> None:
        if not math.isfinite(value):
            raise ValueError(f"a sample of {name} cannot be {value}")
        with self._lock:
            if series := self._series_of("summary", name, labels):
                if len(self._samples) < SAMPLES_MAX:
                    self._samples.append((series, float(value)))
                else:
                    self._dropped += 1

    def _series_of(self, kind: MetricKind, name: str, labels: Mapping[str, str]) -> _Series | None:
        """Return the series, or None if the plugin has too many. Schedules a flush."""
        series = name, tuple(sorted((key, _label_text(text)) for key, text in labels.items()))
        if series not in self._series:
            _validate_names(name, labels)
        if self._kinds.get(_exported(name), kind) != kind:
            raise ValueError(f"{name} is a {self._kinds[_exported(name)]}, not a {kind}")
        if not self._is_flush_due:
            self._is_flush_due = True
            with suppress(RuntimeError):  # the agent's event loop is closed
                self._agent_loop.call_soon_threadsafe(self._flush)
        if series not in self._series and len(self._series) >= SERIES_MAX:
            self._dropped += 1
            return None
        self._series.add(series)
        self._kinds[_exported(name)] = kind
        if description := self._descriptions.pop(name, None):
            self._specs[name] = MetricSpec(f"plugins.{self._plugin}.{name}", kind, *description)
        return series

    def _flush(self) -> None:
        with self._lock:
            counts = self._counts
            gauges = self._gauges
            samples = self._samples
            specs = self._specs
            self._specs = {}
            self._counts = {}
            self._gauges = {}
            self._samples = []
            dropped, self._dropped, self._is_flush_due = self._dropped, 0, False
        recorder = self._recorder
        recorder.describe(specs.values())
        for record, values in (
            (recorder.count, counts.items()),
            (recorder.gauge, gauges.items()),
            (recorder.sample, samples),
        ):
            for (name, labels), value in values:
                record(f"plugins.{self._plugin}.{name}", value, **dict(labels))
        if dropped:
            recorder.count("plugin.metrics_dropped", dropped, plugin=self._plugin)


def _validate_names(name: str, labels: Mapping[str, str]) -> None:
    if not _NAME.fullmatch(name):
        raise ValueError(f"the metric {name!r} is not lower-case letters, digits, _ and dots")
    if len(labels) > LABELS_MAX:
        raise ValueError(f"the metric {name} has more than {LABELS_MAX} labels")
    for label in labels:
        if not _LABEL.fullmatch(label):
            raise ValueError(f"the metric {name} cannot have a label {label!r}")


def _exported(name: str) -> str:
    return name.replace(".", "_")


def _label_text(text: object) -> str:
    return _encodable(str(text)[:LABEL_CHARACTERS_MAX])


def _encodable(text: str) -> str:
    """Replace what UTF-8 cannot encode."""
    return text.encode("utf-8", "replace").decode()
