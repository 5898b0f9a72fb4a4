"""The figures of a run, as `results.json` stores them, and their arithmetic."""

import statistics
from collections.abc import Sequence

from msgspec import Struct


class Overload(Struct, frozen=True):
    """What an open loop did to the service. The times are the longest of a bystander."""

    goodput: float  # as a part of the capacity
    refused: int
    status_s: float
    renewal_s: float  # of a session with a TTL of 10 s
    after_s: float  # of a write, 2 s after the load
    elections: int


class Figures(Struct, frozen=True, omit_defaults=True):
    """One round of one row on one side. A figure is None if the row has none."""

    cpu_us: float | None = None  # of all agents together, for one operation
    rate: float | None = None  # operations a second
    p50_ms: float | None = None
    p99_ms: float | None = None
    rss_mib: float | None = None
    response_bytes: float | None = None
    written_bytes: float | None = None  # to the disk, for one operation
    bystander_ms: float | None = None  # the longest wait of a client that is not part of the load
    cpu_us_by_agent: dict[str, float] = {}
    error: str = ""
    overload: Overload | None = None


def median(rounds: Sequence[Figures]) -> Figures:
    """Return the median of each figure, and the first error."""

    def of(name: str) -> float | None:
        known = [value for each in rounds if (value := getattr(each, name)) is not None]
        return statistics.median(known) if known else None

    error = next((each.error for each in rounds if each.error), "")
    return Figures(of("cpu_us"), of("rate"), of("p50_ms"), of("p99_ms"), of("rss_mib"), error=error)


class RowResult(Struct, frozen=True):
    """The rounds of one row on both sides."""

    ours: list[Figures]
    peer: list[Figures]
    took_s: float = 0  # with its preparation

    @property
    def our_median(self) -> Figures:
        return median(self.ours)

    @property
    def peer_median(self) -> Figures:
        return median(self.peer)

    @property
    def ratio(self) -> float | None:
        """The peer's CPU time divided by ours: above 1, we are ahead. None if we failed."""
        ours = self.our_median
        peer = self.peer_median
        return peer.cpu_us / ours.cpu_us if peer.cpu_us and ours.cpu_us and not ours.error else None

    @property
    def errors(self) -> dict[str, str]:
        """The first error of each side that failed, by "registry" and "peer"."""
        both = {"registry": self.our_median.error, "peer": self.peer_median.error}
        return {side: error for side, error in both.items() if error}


class Spread(Struct, frozen=True):
    """How changes of one kind of service reached the agents that watch it."""

    what: str
    watchers: int  # of one such service
    tokens: int  # the different ones of these watchers; each has a policy of its own
    last_agent_ms: list[float]  # for each change: from sending the write to its last watcher
    servers_cpu_ms: float  # of all servers together in that time; the median
    agents_cpu_ms: float  # the same of the one process that runs all agents


class ScaleResult(Struct, frozen=True):
    """The scale row. It has no peer."""

    agents: int
    instances: int
    subscriptions: int = 0
    subscribe_s: float = 0  # until all agents had their views
    spreads: list[Spread] = []
    idle_cores: float = 0  # of all servers together
    rss_before_mib: float = 0  # of the largest server, with the catalog but no subscription
    rss_mib: float = 0  # the same at the end
    error: str = ""


class Cost(Struct):
    """The mean CPU time of a job in the agents and their caller, and an agent's peak memory."""

    cpu_ms: float = 0
    peak_mib: float = 0
    error: str = ""
    wait_ms: float = 0  # the median time on the clock, for a job that is timed
    write_ms: float = 0  # the part of `cpu_ms` that the job's write took
    repeats: int = 0

    @property
    def read_ms(self) -> float:
        return self.cpu_ms - self.write_ms


class WideRow(Struct):
    """A wide job. `costs` has those of each program, at the usual size and at ten times that."""

    name: str
    interface: str
    size: str
    kind: str
    costs: dict[str, list[Cost]] = {}

    def ratios(self, other: str) -> list[float]:
        """The other program's CPU time divided by ours, at each size; 0 if one has failed."""
        pairs = zip(self.costs["ours"], self.costs.get(other, ()), strict=False)
        return [own.cpu_ms and it.cpu_ms / own.cpu_ms for own, it in pairs]

    @property
    def growth(self) -> float:
        usual, large = self.costs["ours"]
        return large.cpu_ms / usual.cpu_ms if usual.cpu_ms else 0

    @property
    def errors(self) -> dict[str, str]:
        return {name: it.error for name, both in self.costs.items() for it in both if it.error}


class Setting(Struct, frozen=True):
    """What was compared, and where. Only results with equal settings belong in one report."""

    ours: str
    peer: str
    machine: str
    plugins_loaded: list[str]
    plugins_hidden: list[str]


class Results(Struct):
    setting: Setting
    dates: list[str]  # of the runs
    seconds: list[float]  # their lengths of a round
    rows: dict[str, RowResult] = {}
    scale: ScaleResult | None = None
    #: The rows on a log engine, whose `peer` is the registry on Raft.
    engines: dict[str, RowResult] = {}
    #: The rows of an aged server, whose `peer` is a fresh one.
    aged: dict[str, RowResult] = {}
    #: The rows whose `peer` is etcd.
    etcd: dict[str, RowResult] = {}
    etcd_version: str = ""
    #: The row in which the bare application takes the place of the registry.
    floor: dict[str, RowResult] = {}
    #: For each row `sizing_*`, the figures by the number of agents.
    sizing: dict[str, dict[int, Figures]] = {}
    wide: list[WideRow] = []
    #: Why rows could not run on this machine, by their names.
    skipped: dict[str, str] = {}

    @property
    def all_rows(self) -> dict[str, RowResult]:
        return self.rows | self.etcd | self.engines | self.aged | self.floor

    @property
    def has_failed(self) -> bool:
        if any(step.error for steps in self.sizing.values() for step in steps.values()):
            return True
        if any("ours" in row.errors for row in self.wide):
            return True
        rows = self.all_rows.values()
        return any(row.errors for row in rows) or bool(self.scale and self.scale.error)


def ratios_of(rows: dict[str, RowResult]) -> dict[str, float]:
    return {name: row.ratio for name, row in rows.items() if row.ratio is not None}


def merge(parts: Sequence[Results]) -> Results:
    """Combine partial runs. If several have a row, it gets the rounds of all of them.

    Of `scale`, `sizing_*` and each job of `wide`, which have no rounds, the last run counts.
    Raises ValueError if their settings differ.
    """
    dates = sorted({date for part in parts for date in part.dates})
    seconds = sorted({each for part in parts for each in part.seconds})
    merged = Results(parts[0].setting, dates, seconds)
    versions = sorted({part.etcd_version for part in parts if part.etcd})
    if len(versions) > 1:
        raise ValueError(f"the runs are not comparable: {' and '.join(versions)}")
    merged.etcd_version = "".join(versions)
    for part in parts:
        if part.setting != merged.setting:
            raise ValueError(f"the runs are not comparable: {merged.setting} and {part.setting}")
        _add_rounds(merged.rows, part.rows)
        _add_rounds(merged.engines, part.engines)
        _add_rounds(merged.aged, part.aged)
        _add_rounds(merged.etcd, part.etcd)
        _add_rounds(merged.floor, part.floor)
        merged.sizing |= part.sizing
        merged.skipped |= part.skipped
        merged.wide = list({row.name: row for row in merged.wide + part.wide}.values())
        merged.scale = part.scale or merged.scale
    for name in (*merged.all_rows, *merged.sizing):
        merged.skipped.pop(name, None)
    return merged


def _add_rounds(rows: dict[str, RowResult], more: dict[str, RowResult]) -> None:
    for name, row in more.items():
        known = rows.get(name, RowResult([], []))
        took_s = known.took_s + row.took_s
        rows[name] = RowResult(known.ours + row.ours, known.peer + row.peer, took_s)
