"""The description of a metric. The manual and the help texts for Prometheus are made from these."""

import re
from typing import Literal, NamedTuple

MetricKind = Literal["gauge", "counter", "summary"]


class MetricSpec(NamedTuple):
    name: str  # without the prefix; a final word in capitals is a placeholder
    kind: MetricKind
    unit: str
    meaning: str  # Prometheus shows it alone, so it must not refer to a neighbour
    labels: tuple[str, ...] = ()

    @property
    def is_pattern(self) -> bool:
        return re.search(r"[._][A-Z]+$", self.name) is not None

    @property
    def stem(self) -> str:
        """The name up to its first placeholder."""
        return re.sub(r"(?<=[._])[A-Z.]+$", "", self.name)


def gauge(name: str, unit: str, meaning: str, *labels: str) -> MetricSpec:
    return MetricSpec(name, "gauge", unit, meaning, labels)


def counter(name: str, unit: str, meaning: str, *labels: str) -> MetricSpec:
    return MetricSpec(name, "counter", unit, meaning, labels)


def summary(name: str, unit: str, meaning: str, *labels: str) -> MetricSpec:
    return MetricSpec(name, "summary", unit, meaning, labels)


def timer(name: str, meaning: str, *labels: str) -> MetricSpec:
    return summary(name, "ms", meaning, *labels)
