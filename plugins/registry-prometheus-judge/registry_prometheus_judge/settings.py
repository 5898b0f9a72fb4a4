"""The settings in `plugins.settings.prometheus-judge`."""

import re
from string import Template
from typing import Annotated, Literal

import msgspec

from registry.hooks import Secret

_LABEL_FIELDS = ("address", "port", "node", "id", "service")
_STRING = r"""`[^`]*`|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*\'"""
_SELECTOR = re.compile(rf"""[\w:]*\s*\{{(?:[^{{}}"'`]|{_STRING})*\}}""")
#: Since Prometheus 3, a label's name may be quoted, as in `{"service.instance.id"=~"…"}`.
_MATCHER = re.compile(rf"(\w+|{_STRING})\s*(=~|!~|!=|=)\s*({_STRING})|{_STRING}")


class Metric(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    query: str
    #: A template for the label value that identifies an instance in Prometheus.
    instance: str = "$address:$port"
    worse: Literal["higher", "lower"] = "higher"
    #: The release may make the metric worse by `margin`, in the metric's unit, plus
    #: `margin_percent` of the value that it is compared with.
    margin: Annotated[float, msgspec.Meta(ge=0)]
    margin_percent: Annotated[float, msgspec.Meta(ge=0)] = 0

    def __post_init__(self) -> None:
        if not (self._selectors() and "[$window" in self.query):
            raise ValueError('a query needs LABEL=~"$instances" and [$window]')
        if not set(Template(self.query).get_identifiers()) <= {
            "instances",
            "window",
            "application",
        }:
            raise ValueError("a query can use $instances, $window and $application")
        used = set(Template(self.instance).get_identifiers())
        if not (used and used <= set(_LABEL_FIELDS)):
            raise ValueError(f"instance must use some of ${', $'.join(_LABEL_FIELDS)}")

    def _selectors(self) -> list[tuple[str, str]]:
        """Return the query's selectors that use `$instances`, each with the label it compares."""
        return [
            (
                selector.strip(),
                label[1:-1] if re.fullmatch(r"\W[a-zA-Z_]\w*\W", label, re.ASCII) else label,
            )
            for selector in _SELECTOR.findall(self.query)
            for label, operator, value in _MATCHER.findall(selector)
            if operator == "=~" and value in ('"$instances"', "'$instances'")
        ]

    @property
    def count_query(self) -> str:
        """Return a query that counts the instances for which `query` has a sample."""
        selectors = self._selectors()
        parts = (
            f"count by ({label}) (count_over_time({each}[$window]))"
            for each, label in selectors
            if label == selectors[-1][1]  # use one label only, or an instance would count twice
        )
        return f"count({' or '.join(parts)}) or vector(0)"

    def is_worse(self, value: float, baseline: float) -> bool:
        loss = value - baseline if self.worse == "higher" else baseline - value
        return loss > self.margin + abs(baseline) * self.margin_percent / 100


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    url: Annotated[str, msgspec.Meta(pattern="^https?://[^/]")]
    #: Application ("*" for all others) -> a name for the metric in messages -> the metric.
    applications: dict[str, dict[Annotated[str, msgspec.Meta(max_length=60)], Metric]]
    headers: dict[str, Annotated[str, Secret]] = {}
    ca_file: str = ""
    #: The minimum time that a rollout step's instances run the release before it is judged.
    window_min_s: Annotated[float, msgspec.Meta(ge=1)] = 60
