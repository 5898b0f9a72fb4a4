"""The registry beside a real Consul. `benchmarks.md` explains the method, and --list the rows."""

import argparse
import os
import platform
import resource
import shlex
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import date
from fnmatch import fnmatchcase
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from benchmarks import aged, engines, etcd, picture, programs, scale, sizing, tables, wide
from benchmarks.agents import Bench, Fleet
from benchmarks.descriptions import describe
from benchmarks.generator import generate
from benchmarks.goals import REQUIRED
from benchmarks.programs import Etcd, MissingProgram, Program
from benchmarks.results import Results, RowResult, Setting, merge
from benchmarks.rows import FLOOR, NAMES, SCENES, Scene
from benchmarks.runs import run_scene
from benchmarks.wide import report as wide_report
from benchmarks.wide.jobs import OTHER
from benchmarks.wide.measure import Method

BUILD = Path(__file__).resolve().parents[2] / "build"

_OTHER_SCENES = [FLOOR, etcd.SCENE, *engines.SCENES.values(), *map(aged.scene, aged.ENGINES)]
_ALL = [*NAMES, *(name for scene in _OTHER_SCENES for name in scene.rows), scale.NAME]
_ALL += [*sizing.ENGINES, wide.NAME]
_GROUPS = {"required": REQUIRED, "main": list(tables.MAIN_JOBS)}


def main(arguments: Sequence[str]) -> int:
    """Return 0, 1 if a row failed, or 2 if the run was impossible. A missed goal is no failure."""
    options = _parser().parse_args(arguments)
    if options.list:
        _list(options)
        return 0
    try:
        results = merge([*map(_read, options.merge)]) if options.merge else _measure(options)
        _write(results, options.out)
        if options.publish:
            _publish(results, options.publish)
    except (MissingProgram, OSError, ValueError) as error:
        print(f"bench: {error}", file=sys.stderr)
        return 2
    print("", tables.setting_text(results), *tables.summary(results), sep="\n")
    print(f"The report is in {options.out}.")
    return int(results.has_failed)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("make bench BENCH_ARGS=", description=__doc__)
    add = parser.add_argument
    add("--vs", metavar="COMMAND", help="the peer; else consul on the PATH, or conda-forge's")
    add("--vs-etcd", default="etcd", metavar="COMMAND", help="the peer of the rows etcd_*")
    add("--only", type=_rows, default=_ALL, metavar="ROWS", help="such as main,required,put_*")
    add("--skip", type=_rows, default=[], metavar="ROWS")
    add("--list", action="store_true", help="describe the selected rows and jobs")
    add(
        "--rounds",
        type=_at_least(1),
        default=1,
        help="of each row (1), and least repetitions of a job",
    )
    add("--required-rounds", type=_at_least(1), default=3, help="at least, of a required row (3)")
    add("--seconds", type=float, default=2.0, help="of one round (2)")
    add("--agents", type=_at_least(1), default=2000, help="of the row scale (2000)")
    add("--instances", type=_at_least(scale.INSTANCES_MIN), default=100_000, help="(100000)")
    add("--members", type=_at_least(50), default=5000, help="of the rows pool_*, sizing_* (5000)")
    add("--aged-keys", type=_aged_keys, default=aged.KEYS, help="of the rows aged_* (200000)")
    add("--jobs", type=_jobs, default="*", help="of the row wide, such as keys.*,*.apply")
    add("--seed", type=int, default=1, help="of the inputs of the row wide (1)")
    add("--size", type=float, default=1.0, help="a factor for the sizes of the row wide (1)")
    add("--before", metavar="COMMAND", help="an earlier registry, which the row wide measures too")
    add("--plugins", type=_plugins, default=[], metavar="NAMES", help="installed ones to load")
    add("--out", type=Path, default=BUILD / "bench", metavar="DIR")
    add("--merge", type=Path, nargs="+", metavar="DIR", help="only combine these earlier runs")
    add("--publish", type=Path, metavar="PAGE", help="renew the tables of this benchmarks.md")
    add("--profile", action="store_true", help="write py-spy's stacks of the registry to --out")
    add("--network", type=_loopback, default="127.15.0", help="of the agents (127.15.0)")
    return parser


def _rows(patterns: str) -> list[str]:
    names = []
    for pattern in patterns.split(","):
        found = _GROUPS.get(pattern) or [n for n in _ALL if fnmatchcase(n, pattern)]
        if not found:
            raise argparse.ArgumentTypeError(f"no row matches {pattern}; --list prints them")
        names += found
    return names


def _jobs(patterns: str) -> str:
    if not any(wide.worlds_with(patterns)):
        raise argparse.ArgumentTypeError(f"no job matches {patterns}")
    return patterns


def _plugins(names: str) -> list[str]:
    if unknown := set(names.split(",")) - set(programs.installed_plugins()):
        raise argparse.ArgumentTypeError(f"not installed: {', '.join(sorted(unknown))}")
    return sorted(names.split(","))


def _at_least(least: int) -> Callable[[str], int]:
    def number(text: str) -> int:
        if int(text) < least:
            raise argparse.ArgumentTypeError(f"must be at least {least}")
        return int(text)

    return number


def _aged_keys(text: str) -> int:
    unit = 4 * aged.STEP_KEYS
    if _at_least(unit)(text) % unit:
        raise argparse.ArgumentTypeError(f"must be a multiple of {unit}")
    return int(text)


def _loopback(network: str) -> str:
    if not network.startswith("127."):
        raise argparse.ArgumentTypeError("must begin with 127.")
    return network


def _selected(options: argparse.Namespace) -> list[str]:
    return [name for name in _ALL if name in options.only and name not in options.skip]


def _list(options: argparse.Namespace) -> None:
    for name in (names := _selected(options)):
        print(f"{name:30} {describe(name)}")
    for world in wide.worlds_with(options.jobs) if wide.NAME in names else ():
        for job in world.jobs:
            about = [job.interface, f"{world.size:,} {world.unit}", job.kind]
            about += [] if job.has_peer else ["no peer"]
            print(f"  {world.name_of(job):42} {', '.join(it for it in about if it != OTHER)}")


def _measure(options: argparse.Namespace) -> Results:
    """Run the selected rows. Writes the report after each one, so an interruption loses little."""
    ours = programs.the_registry(options.plugins)
    peer = programs.the_peer(options.vs, BUILD / "consul")
    results = Results(_setting(options, ours, peer), [str(date.today())], [options.seconds])
    least = dict.fromkeys(REQUIRED, options.required_rounds)
    least |= dict.fromkeys(aged.NAMES, aged.ROUNDS)
    rounds = {name: max(options.rounds, least.get(name, 1)) for name in _selected(options)}
    options.out.mkdir(parents=True, exist_ok=True)
    profiles = options.out if options.profile else None
    start = time.monotonic()
    with TemporaryDirectory(prefix="bench-") as temporary:
        directory = Path(temporary)
        generator = programs.build_generator(directory)
        generate(generator, {"mode": "certs", "dir": temporary})
        bench = Bench(directory, generator, options.seconds, options.network, options.members)

        def compare(scene: Scene, one: Program, other: Program, rows: dict[str, RowResult]) -> None:
            with closing(Fleet(one, bench)) as first, closing(Fleet(other, bench)) as second:
                for name, row in run_scene(scene, rounds, first, second, profiles):
                    rows[name] = row
                    print(tables.terminal_line(name, row), flush=True)
                    _write(results, options.out)

        @contextmanager
        def optional(names: Iterable[str]) -> Iterator[None]:
            try:
                yield
            except MissingProgram as error:
                results.skipped |= {name: str(error) for name in names if name in rounds}

        print(tables.terminal_head(), flush=True)
        for scene in SCENES:
            compare(scene, ours, peer, results.rows)
        compare(FLOOR, programs.the_bare_application(), peer, results.floor)
        with optional(etcd.SCENE.rows):
            real_etcd = Etcd(shlex.split(options.vs_etcd), os.environ)
            results.etcd_version = real_etcd.version()
            compare(etcd.SCENE, ours, real_etcd, results.etcd)
        for name, scene in engines.SCENES.items():
            with optional(scene.rows):
                compare(scene, engines.on_engine(ours, name), ours, results.engines)
        for name in aged.ENGINES:
            scene = aged.scene(name, options.aged_keys)
            with optional(scene.rows):
                compare(scene, *aged.sides(name, options.plugins), results.aged)
        for name in filter(rounds.__contains__, sizing.ENGINES):
            with optional([name]):
                results.sizing[name] = sizing.run_sizing(ours, bench, sizing.ENGINES[name])
                print("", tables.sizing_table({name: results.sizing[name]}), sep="\n")
        if scale.NAME in rounds:
            with closing(Fleet(ours, bench)) as fleet:
                results.scale = scale.run_scale(fleet, options.agents, options.instances, profiles)
            print("", tables.scale_text(results.scale), sep="\n")
        if wide.NAME in rounds:
            sides = {"ours": ours, "peer": peer}
            if options.before:
                sides["before"] = Program(shlex.split(options.before), ours.environment)
            method = Method(options.seed, max(2, options.rounds), profiles)
            worlds = wide.worlds_with(options.jobs)
            for rows in wide_report.run(worlds, sides, bench, method, options.size):
                results.wide += rows
                _write(results, options.out)
            print("", wide_report.markdown(results.wide), sep="\n")
    print(f"The run took {time.monotonic() - start:.0f} s.")
    return results


def _setting(options: argparse.Namespace, ours: Program, peer: Program) -> Setting:
    cores = len(os.sched_getaffinity(0))
    return Setting(
        ours=ours.version(),
        peer=peer.version(),
        machine=f"{cores} cores ({platform.machine()}, Python {platform.python_version()})",
        plugins_loaded=options.plugins,
        plugins_hidden=[
            name for name in programs.installed_plugins() if name not in options.plugins
        ],
    )


def _read(directory: Path) -> Results:
    return msgspec.json.decode((directory / "results.json").read_bytes(), type=Results)


def _write(results: Results, directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "results.json").write_bytes(msgspec.json.format(msgspec.json.encode(results)))
    (directory / "results.md").write_text(tables.markdown(results), encoding="utf-8")
    (directory / tables.PICTURE).write_text(picture.svg(results), encoding="utf-8")


def _publish(results: Results, page: Path) -> None:
    """Replace those of the page's two tables that were measured."""
    text = page.read_text(encoding="utf-8")
    if jobs := tables.main_jobs(results):
        text = _with_section(text, "The main jobs", jobs)
    if results.wide:
        text = _with_section(text, "Each feature, at two sizes", tables.wide_means(results))
    page.write_text(text, encoding="utf-8")


def _with_section(text: str, title: str, content: str) -> str:
    before, heading, rest = text.partition(f"\n## {title}\n\n")
    if not heading:
        raise ValueError(f'the page has no section "{title}"')
    return before + heading + content + "".join(rest.partition("\n## ")[1:])


def _terminate(*_: object) -> None:
    """End by an exception, which stops the agents. A second signal must not interrupt that."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    sys.exit(128 + signal.SIGTERM)


if __name__ == "__main__":
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # for the watchers
    signal.signal(signal.SIGTERM, _terminate)
    sys.exit(main(sys.argv[1:]))
