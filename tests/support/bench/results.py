"""The measured figures as the JSON file has them, and how they compare with the goals."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median

import msgspec

from support.bench.goals import ENGINE_GOALS, GOALS, LAG_MS_MAX, LIMITS, NAMES, RAFT_SHARE
from support.bench.lag import Lag

#: The only unit in which a higher figure is better.
RATE = "req/s"


class BenchRow(msgspec.Struct, frozen=True, omit_defaults=True):
    """One workload. The lists have a figure for each round."""

    name: str
    unit: str = ""
    ours: list[float] = []
    hello: list[float] = []  # only for rates
    others: dict[str, list[float]] = {}  # by the label of `--vs`; empty if that program failed
    lag: Lag | None = None
    detail: str = ""
    error: str = ""  # why `ours` is empty
    skipped: str = ""  # why the row cannot be measured on this machine
    raft: list[float] = []  # for a row on a log engine: the same workload without it

    @property
    def figure(self) -> float:
        return median(self.ours)

    @property
    def times_hello(self) -> float | None:
        return self.ahead_of(self.hello)

    def ahead_of(self, theirs: Sequence[float]) -> float | None:
        """How many times better our figures are: the median of the rounds. None without figures."""
        if not (self.ours and theirs):
            return None
        pairs = zip(self.ours, theirs, strict=True)
        return median(our / their if self.unit == RATE else their / our for our, their in pairs)

    @property
    def times_peer(self) -> float | None:
        """Compares with the recorded figure; if there is none, with the first other program."""
        recorded = GOALS[self.name].peer
        if recorded is None:
            return self.ahead_of(next(iter(self.others.values()), []))
        if self.unit == RATE:
            return self.ahead_of([recorded * rate for rate in self.hello])
        return self.ahead_of([recorded] * len(self.ours))

    @property
    def engine_rate_min(self) -> float:
        return min(ENGINE_GOALS[self.name].rate, RAFT_SHARE * median(self.raft))

    @property
    def verdict(self) -> str:
        if self.skipped:
            return "skipped"
        if self.error:
            return "FAILED"
        lags = self.lag is not None and self.lag.p999_ms >= LAG_MS_MAX
        return self._figure_verdict() + (", LAG" if lags else "")

    def _figure_verdict(self) -> str:
        if self.name in ENGINE_GOALS:
            return "yes" if self.figure >= self.engine_rate_min else "NO"
        if self.name in LIMITS:
            return "yes" if self.figure < LIMITS[self.name] else "NO"
        goal, ahead = GOALS[self.name], self.times_peer
        if ahead is None:
            return "no peer"
        return "aim" if ahead >= goal.aim else "yes" if ahead >= goal.must else "NO"


class BenchResults(msgspec.Struct, frozen=True):
    """`runs` describes the machine and the options of each run that the rows come from."""

    runs: list[str] = []
    rows: list[BenchRow] = []

    def merged(self, later: BenchResults) -> BenchResults:
        """Return the rows of both. A later row replaces an earlier one, even a better one."""
        rows = {row.name: row for row in (*self.rows, *later.rows)}
        runs = list(dict.fromkeys((*self.runs, *later.runs)))
        return BenchResults(runs, [rows[name] for name in NAMES if name in rows])

    @property
    def labels(self) -> list[str]:
        """The names of the other programs."""
        return list(dict.fromkeys(label for row in self.rows for label in row.others))
