"""The results as text: lines for the terminal, and Markdown for `benchmarks.md`."""

import statistics
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby

from benchmarks import aged, engines, etcd, sizing
from benchmarks.goals import AGED_COST_MAX, GOALS, MEAN_RATIO, REQUIRED, SPREAD_AIM_MS
from benchmarks.results import Figures, Results, RowResult, ScaleResult, ratios_of
from benchmarks.rows import FLOOR, NAMES, SCENES
from benchmarks.wide import report as wide_report

PICTURE = "benchmarks.svg"

_COLUMNS = ("row", "ratio", "goal", "CPU, µs", "a second", "p99, ms", "MiB", "rounds")
_WIDE_PAIRS = "Pairs are *usual size / ten times that*."
_WRITTEN = "KiB written"
_WIDTHS = (26, 7, 22, 23, 17, 15, 13, 6)
_ENGINE_COLUMNS = ("row", "ratio", "CPU, µs", "a second", "p99, ms", "the engine's part of the CPU")
_SCALE_COLUMNS = (
    "a change of",
    "watchers",
    "tokens",
    "changes",
    "last agent, median ms",
    "worst ms",
    f"aim: under {SPREAD_AIM_MS:,} ms",
    "CPU meanwhile, ms: servers / agents",
)
_JOB_COLUMNS = ("job", "row", "ratio", "lowest to highest", "CPU, µs: registry / Consul")
_SIZING_COLUMNS = ("log", "agents", "jobs a second", "the leader's core", "p99 of a job, ms")

#: The rows with which `benchmarks.md` begins.
MAIN_JOBS = {
    "health_traced": "Find the healthy instances of a service",
    "dns_a_30": "Find a service by DNS",
    "leader_register": "Register instances (the leader's work)",
    "leader_get": "Read keys through a client agent (the leader's work)",
    "leader_put": "Write keys through a client agent (the leader's work)",
    "check_http_1000": "Run an HTTP health check",
    "get_tree_100": "Fetch a configuration of 100 keys",
    "get_tree_1000": "Fetch a configuration of 1,000 keys",
    "get_256kb": "Fetch a file of 256 kB",
    "watch_keys": "Change a key, and tell its watcher",
    "session_lock": "Take turns at a lock",
    "put_traced": "Write one small key",
    "get_200k": "Read one small key",
    "agent_start": "Start an agent",
    "bare_get": "*The floor: a bare Python application reads that key*",
}


def number(value: float | None) -> str:
    if value is None:
        return "–"
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}"


def ratio_text(row: RowResult) -> str:
    """Return the ratio, rounded down: a row that misses a goal never shows the goal's figure."""
    if row.our_median.error:
        return "FAILED"
    return "–" if row.ratio is None else f"{int(round(row.ratio * 100, 6)) / 100:.2f}"


def goal_text(name: str, row: RowResult) -> str:
    if (goal := GOALS.get(name)) is None:
        return ""
    return f"{goal}, {'met' if goal.is_met(row) else 'MISSED'}"


def by_scene(results: Results) -> Iterator[tuple[str, dict[str, RowResult]]]:
    """Yield the title and the measured rows of each scene that has any."""
    for scene in SCENES:
        if rows := {name: results.rows[name] for name in scene.rows if name in results.rows}:
            yield scene.title, rows


def setting_text(results: Results) -> str:
    given = results.setting
    seconds = " or ".join(f"{each:g}" for each in results.seconds)
    text = (
        f"Measured on {', '.join(results.dates)}: {given.ours} beside {given.peer}, on "
        f"{given.machine}, with rounds of {seconds} s. The registry ran with its built-in "
        f"features. Installed plugins loaded: {', '.join(given.plugins_loaded) or 'none'}."
    )
    if given.plugins_hidden:
        text += f" Hidden by REGISTRY_IGNORE_PLUGINS: {', '.join(given.plugins_hidden)}."
    return text


def summary(results: Results) -> list[str]:
    """Return sentences on the medians, the losses, the goals and the failures."""
    rows = results.rows
    lines = [*_standing(results.setting.peer, rows), *_standing(results.etcd_version, results.etcd)]
    if ratios := ratios_of(rows):
        lines.append(
            f"The geometric mean beside {results.setting.peer} is "
            f"{statistics.geometric_mean(ratios.values()):.2f} (required: {MEAN_RATIO})."
        )
    if required := [name for name in REQUIRED if name in rows]:
        absent = len(REQUIRED) - len(required)
        missed = [name for name in required if not GOALS[name].is_met(rows[name])]
        lines.append(
            f"The registry meets {len(required) - len(missed)} of {len(required)} required figures."
            + (f" {absent} more were not measured." if absent else "")
            + (f" It misses: {_with_ratios(rows, missed)}." if missed else "")
        )
    if costs := {name: 1 / ratio for name, ratio in ratios_of(results.aged).items()}:
        worst = max(costs, key=costs.__getitem__)
        verdict = "met" if costs[worst] <= AGED_COST_MAX else "MISSED"
        lines.append(
            f"An aged server needs up to {costs[worst]:.2f} times the CPU time of a fresh one, "
            f"in {worst} (required: at most {AGED_COST_MAX}, {verdict})."
        )
    if len(rows) < len(NAMES):
        lines.append(f"This report has only {len(rows)} of the {len(NAMES)} rows beside Consul.")
    for reason, names in groupby(results.skipped, results.skipped.get):
        lines.append(f"Skipped {', '.join(names)}: {reason}.")
    for name, row in results.all_rows.items():
        lines += (f"{name} failed on the {side}: {error}" for side, error in row.errors.items())
    return lines


def _standing(peer: str, rows: dict[str, RowResult]) -> Iterator[str]:
    if ratios := ratios_of(rows):
        behind = sorted((name for name in ratios if ratios[name] < 1), key=ratios.__getitem__)
        yield (
            f"Beside {peer}, the median ratio is {statistics.median(ratios.values()):.2f}. "
            f"The registry needs more CPU time in {len(behind)} of {len(ratios)} rows"
            + (f": {_with_ratios(rows, behind)}." if behind else ".")
        )


def terminal_head() -> str:
    return f"Pairs are registry / peer. A ratio above 1: the registry is ahead.\n{_line(_COLUMNS)}"


def terminal_line(name: str, row: RowResult) -> str:
    errors = (f"\n    {side} FAILED: {error}" for side, error in row.errors.items())
    loads = (f"\n    {text}" for text in _overloads(row))
    written = f"\n    {_WRITTEN}: {pair}" if (pair := _written(row)) else ""
    return _line(_cells(name, row)) + "".join([written, *loads, *errors])


def _written(row: RowResult) -> str:
    """The disk writes of both sides, or "". They are means: a median would hide compactions."""

    def mean_kib(rounds: Sequence[Figures]) -> float | None:
        known = [each.written_bytes for each in rounds if each.written_bytes is not None]
        return statistics.mean(known) / 1024 if known else None

    pair = mean_kib(row.ours), mean_kib(row.peer)
    return "" if pair == (None, None) else " / ".join(map(number, pair))


def _overloads(row: RowResult) -> Iterator[str]:
    """Describe the open loops of each side: the medians of the load, the worst for a bystander."""
    for side, figures in (("registry", row.ours), ("peer", row.peer)):
        if rounds := [each.overload for each in figures if each.overload]:
            yield (
                f"{side}: goodput {statistics.median(each.goodput for each in rounds):.0%}, "
                f"{statistics.median_low(each.refused for each in rounds):,} refused, "
                f"status {max(each.status_s for each in rounds):.2f} s, "
                f"renewal {max(each.renewal_s for each in rounds):.2f} s, "
                f"write afterwards {max(each.after_s for each in rounds):.2f} s, "
                f"{sum(each.elections for each in rounds)} elections"
            )


def main_jobs(results: Results) -> str:
    """Return the section "The main jobs" of `benchmarks.md`; "" if none of them was measured."""
    rows = results.all_rows
    cells = [_job_cells(job, name, rows[name]) for name, job in MAIN_JOBS.items() if name in rows]
    return f"{_table(_JOB_COLUMNS, cells)}\n\n{_wrap(setting_text(results))}\n" if cells else ""


def _job_cells(job: str, name: str, row: RowResult) -> list[str]:
    rounds = [RowResult([ours], [peer]) for ours, peer in zip(row.ours, row.peer, strict=True)]
    rounds.sort(key=lambda each: each.ratio or 0)
    spread = f"{ratio_text(rounds[0])} to {ratio_text(rounds[-1])}" if rounds[1:] else "one round"
    marked_name, ratio, _, cpu, *_ = _marked(_cells(name, row), row)
    return [job, marked_name, ratio, spread, cpu]


def sizing_table(rows: dict[str, dict[int, Figures]]) -> str:
    cells = (
        [
            sizing.ENGINES[name],
            f"{agents:,}",
            number(step.rate),
            f"{sizing.leader_cores(step):.0%}",
            f"FAILED: {step.error}" if step.error else number(step.p99_ms),
        ]
        for name, steps in rows.items()
        for agents, step in steps.items()
    )
    return _table(_SIZING_COLUMNS, cells)


def markdown(results: Results) -> str:
    """Return the whole report."""
    parts = ["\n".join(_wrap(f"* {line}", indent="  ") for line in summary(results))]
    parts.append(_wrap(setting_text(results)))
    if results.rows:
        parts.append(f"![The ratio of each row, on a logarithmic scale]({PICTURE})")
        parts.append("Pairs are *registry / peer*. A bold ratio is a loss.")
    for title, rows in by_scene(results):
        cells = (_marked(_cells(name, row), row) for name, row in rows.items())
        parts += [f"### {title}", _table(_COLUMNS, cells)]
        if loads := [f"* `{name}`, {text}" for name in rows for text in _overloads(rows[name])]:
            parts.append("\n".join(_wrap(line, indent="  ") for line in loads))
    for scene, rows in ((FLOOR, results.floor), (etcd.SCENE, results.etcd)):
        if rows:
            cells = (_marked(_cells(name, row), row) for name, row in rows.items())
            parts += [f"### {scene.title}", _table(_COLUMNS, cells)]
    if results.engines:
        cells = (_engine_cells(name, row) for name, row in results.engines.items())
        note = "Pairs are *on the engine / on Raft*."
        parts += [f"### {engines.TITLE}", note, _table(_ENGINE_COLUMNS, cells)]
    if results.aged:
        cells = (
            [*_marked(_cells(name, row), row), _written(row)] for name, row in results.aged.items()
        )
        table = _table([*_COLUMNS, _WRITTEN], cells)
        parts += [f"### {aged.TITLE}", "Pairs are *aged / fresh*.", table]
    if results.sizing:
        parts += ["### A growing fleet", sizing_table(results.sizing)]
    if results.scale:
        parts += ["### Many agents, without a peer", scale_text(results.scale)]
    if results.wide:
        parts += ["### The wide benchmark", _WIDE_PAIRS, wide_report.markdown(results.wide)]
    return "\n\n".join(parts) + "\n"


def wide_means(results: Results) -> str:
    """Return the section "Each feature, at two sizes" of `benchmarks.md`."""
    return f"{_WIDE_PAIRS}\n\n{wide_report.means(results.wide)}\n"


def scale_text(scale: ScaleResult) -> str:
    sizes = f"{scale.agents:,} agents and {scale.instances:,} instances on three servers"
    if scale.error:
        return _wrap(f"{sizes}: FAILED: {scale.error}")
    text = (
        f"{sizes}. The agents opened {scale.subscriptions:,} views in {scale.subscribe_s:.1f} s. "
        f"Without changes, the servers together used {scale.idle_cores:.1%} of one core. The "
        f"largest one had {scale.rss_before_mib:,.0f} MiB before the subscriptions, and "
        f"{scale.rss_mib:,.0f} MiB at the end."
    )
    cells = (
        [
            spread.what,
            f"{spread.watchers:,}",
            str(spread.tokens),
            str(len(spread.last_agent_ms)),
            number(statistics.median(spread.last_agent_ms)),
            number(worst := max(spread.last_agent_ms)),
            "met" if worst < SPREAD_AIM_MS else "MISSED",
            f"{number(spread.servers_cpu_ms)} / {number(spread.agents_cpu_ms)}",
        ]
        for spread in scale.spreads
    )
    return f"{_wrap(text)}\n\n{_table(_SCALE_COLUMNS, cells)}"


def _cells(name: str, row: RowResult) -> list[str]:
    def figures(of: Figures) -> tuple[float | None, ...]:
        return of.cpu_us, of.rate, of.p99_ms, of.rss_mib

    both = zip(figures(row.our_median), figures(row.peer_median), strict=True)
    pairs = ["" if pair == (None, None) else " / ".join(map(number, pair)) for pair in both]
    return [name, ratio_text(row), goal_text(name, row), *pairs, str(len(row.ours))]


def _engine_cells(name: str, row: RowResult) -> list[str]:
    cells = dict(zip(_COLUMNS, _marked(_cells(name, row), row), strict=True))
    shares = [
        used_us / each.cpu_us
        for each in row.ours
        for process, used_us in each.cpu_us_by_agent.items()
        if each.cpu_us and process in engines.SCENES
    ]
    share = f"{statistics.median(shares):.0%}" if shares else ""
    return [*(cells[column] for column in _ENGINE_COLUMNS[:-1]), share]


def _marked(cells: list[str], row: RowResult) -> list[str]:
    name, ratio, *rest = cells
    is_loss = bool(row.our_median.error) or (row.ratio or 1) < 1
    note = " (peer failed)" if row.peer_median.error else ""
    return [f"`{name}`", (f"**{ratio}**" if is_loss else ratio) + note, *rest]


def _with_ratios(rows: dict[str, RowResult], names: Iterable[str]) -> str:
    return ", ".join(f"{name} ({ratio_text(rows[name])})" for name in names)


def _line(cells: Sequence[str]) -> str:
    name, *rest = zip(cells, _WIDTHS, strict=True)
    return " ".join([name[0].ljust(name[1]), *(cell.rjust(width) for cell, width in rest)])


def _table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    rule = ["---", *["---:"] * (len(columns) - 1)]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (columns, rule, *rows))


def _wrap(text: str, indent: str = "") -> str:
    return textwrap.fill(text, 100, subsequent_indent=indent, break_on_hyphens=False)
