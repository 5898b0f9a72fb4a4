"""The protocol through which lower layers report measurements to the agent's metrics."""

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Protocol

from registry.values.telemetry.metric_specs import MetricSpec


class Adder(Protocol):
    """A handle for one metric series. It saves the lookup by name for frequent values."""

    @property
    def add(self) -> Callable[[float], None]: ...


class Recorder(Protocol):
    """Receives measurements. `registry.agent.telemetry.metrics.Metrics` implements it."""

    def count(self, name: str, amount: float = 1, **labels: str) -> None: ...
    def sample(self, name: str, value: float, **labels: str) -> None: ...
    def gauge(self, name: str, value: float, **labels: str) -> None: ...
    def counter(self, name: str, **labels: str) -> Adder: ...
    def timer(self, name: str, **labels: str) -> Adder: ...
    def describe(self, specs: Iterable[MetricSpec]) -> None: ...


class NullRecorder:
    """Ignores all measurements."""

    def count(self, name: str, amount: float = 1, **labels: str) -> None:
        """Do nothing."""

    def sample(self, name: str, value: float, **labels: str) -> None:
        """Do nothing."""

    def describe(self, specs: Iterable[MetricSpec]) -> None:
        """Do nothing."""

    def add(self, value: float) -> None:
        """Do nothing."""

    def counter(self, name: str, **labels: str) -> Adder:
        return self

    timer = counter
    gauge = sample


@contextmanager
def timed(recorder: Recorder, name: str, **labels: str) -> Iterator[None]:
    """Sample the milliseconds that the block takes, unless it raises."""
    began_s = time.perf_counter()
    yield
    recorder.sample(name, (time.perf_counter() - began_s) * 1000, **labels)
