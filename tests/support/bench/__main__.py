"""Measure the registry, print the table, and write results.json, results.md and results.svg.

The exit status is 1 if a row could not be measured. A missed goal shows only in the table.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import resource
import shlex
import shutil
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from fnmatch import fnmatch
from pathlib import Path

import msgspec

from support.bench.goals import NAMES
from support.bench.picture import svg
from support.bench.results import BenchResults
from support.bench.runs import BenchRun
from support.bench.scale import ScaleRows
from support.bench.table import cells, markdown
from support.packages import PLUGIN_NAMES, ignore_plugins


def _names(text: str) -> list[str]:
    patterns = text.split(",")
    for pattern in patterns:
        if not any(fnmatch(name, pattern) for name in NAMES):
            raise argparse.ArgumentTypeError(f"{pattern} is none of {', '.join(NAMES)}")
    return [name for name in NAMES if any(fnmatch(name, pattern) for pattern in patterns)]


def _program(text: str) -> tuple[str, list[str]]:
    """Return the label and the command. Its path is absolute, since agents run elsewhere."""
    label, command = text.split("=", 1) if re.match(r"[\w.-]+=", text) else ("", text)
    program, *arguments = shlex.split(command)
    if (path := shutil.which(os.path.expanduser(program))) is None:
        raise argparse.ArgumentTypeError(f"there is no program {program}")
    return label or Path(path).name, [os.path.abspath(path), *arguments]


def _positive(text: str) -> int:
    if not text.isdigit() or not int(text):
        raise argparse.ArgumentTypeError("must be a whole number, at least 1")
    return int(text)


def _parse(words: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m support.bench", description=__doc__)
    add = parser.add_argument
    add("--only", type=_names, default=NAMES, metavar="ROWS", help="for example kv_get,trio_*")
    add("--skip", type=_names, default=[], metavar="ROWS", help="leave these rows out")
    add("--rounds", type=_positive, default=3, help="rounds of each workload (default: 3)")
    add("--seconds", type=_positive, default=4, help="duration of a round (default: 4)")
    vs = "also measure this program; can be repeated, the peer first"
    add("--vs", type=_program, action="append", default=[], metavar="[LABEL=]COMMAND", help=vs)
    add("--out", type=Path, default=Path("build/bench"), metavar="DIR", help="default: build/bench")
    add("--update", action="store_true", help="keep the other rows of results.json")
    add("--draw", type=Path, nargs="+", metavar="JSON", help="only merge these; later rows win")
    add("--shrink", type=_positive, default=1, metavar="N", help="divide the large sizes by N")
    add("--keep", type=Path, metavar="DIR", help="keep filled data directories for later runs")
    given = parser.parse_args(words)
    if len({"registry", "peer", "hello", *dict(given.vs)}) < 3 + len(given.vs):
        parser.error("two columns would have the same name: use --vs LABEL=COMMAND")
    if not given.draw and not (platform.system() == "Linux" and shutil.which("wrk")):
        parser.error("the benchmark needs Linux and the program wrk (apt install wrk)")
    return given


def _measure(given: argparse.Namespace, stack: ExitStack) -> Iterator[BenchResults]:
    """Yield each row as soon as it is measured."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # a socket for each watcher
    ignore_plugins(PLUGIN_NAMES)  # `history` would record every write
    description = (
        f"{time.strftime('%Y-%m-%d')}, {len(os.sched_getaffinity(0))} cores, {platform.machine()}, "
        f"Python {platform.python_version()}; rounds: {given.rounds} of {given.seconds} s."
    )
    scale = ScaleRows(stack, given.rounds * given.seconds, given.shrink, given.keep)
    run = BenchRun(stack, dict(given.vs), given.rounds, given.seconds, scale)
    for name in given.only:
        if name not in given.skip:
            row = run.measure(name)
            texts = (f"{title}: {text}" for title, text in cells(row).items() if text)
            print(*texts, sep=" | ", file=sys.stderr)
            yield BenchResults([description], [row])


def _load(path: Path) -> BenchResults:
    return msgspec.json.decode(path.read_bytes(), type=BenchResults)


def _save(results: BenchResults, path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(msgspec.json.format(msgspec.json.encode(results)) + b"\n")
    path.with_suffix(".md").write_text(markdown(results), encoding="utf-8")
    path.with_suffix(".svg").write_text(svg(results), encoding="utf-8")


def main(words: Sequence[str] | None = None) -> int:
    given = _parse(words)
    path = given.out / "results.json"
    results = _load(path) if given.update and path.exists() else BenchResults()
    with ExitStack() as stack:
        # All files are read first, because one of them may be overwritten.
        for part in [_load(file) for file in given.draw] if given.draw else _measure(given, stack):
            results = results.merged(part)
            _save(results, path)
    print(markdown(results), end="")
    return int(any(row.error for row in results.rows))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the agents are stopped
    sys.exit(main())
