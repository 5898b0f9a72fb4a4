"""Worlds and jobs, and the ways in which a list is read."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from benchmarks import scenes
from benchmarks.agents import Fleet
from benchmarks.sides import Side
from benchmarks.wide.site import Site

type Action = Callable[[Site], object]
#: Changes this many rows of a list, which it chooses at random.
type Change = Callable[[Site, int], object]

ONE_WRITE = "a write and a read"
SCATTERED = "100 scattered writes and a read"
FIRST = "a first read"
WATCHED = "a write and its 10 blocking reads"
OTHER = "another job"
KINDS = ONE_WRITE, SCATTERED, FIRST, WATCHED, OTHER

_SCATTERED_WRITES = 100
_WATCHERS = 10


class Job(NamedTuple):
    name: str
    interface: str  # HTTP, command, DNS, directory, Python or plugin
    run: Action
    #: The write whose result `run` reads. It counts.
    write: Action | None = None
    #: Runs before each repetition and does not count, such as storing the keys that `run` deletes.
    prepare: Action = lambda site: None
    kind: str = OTHER
    has_peer: bool = True
    is_timed: bool = False  # whether the report also has the time that a user waits


class World(NamedTuple):
    name: str
    unit: str  # what the size counts
    size: int  # the usual one
    fill: Action
    jobs: Sequence[Job]
    scene: Callable[[Fleet], Side] = scenes.one_server

    def name_of(self, job: Job) -> str:
        return f"{self.name}.{job.name}"


def after_write(name: str, interface: str, read: Action, change: Change) -> Job:
    return Job(name, interface, read, lambda site: change(site, 1), kind=ONE_WRITE)


def reads(
    name: str, read: Action, change: Change, rewrite: Action | None = None, interface: str = "HTTP"
) -> list[Job]:
    """Return the jobs that read a list after one write, after many, and perhaps for the first time.

    `rewrite` gives every row of the list a new content, so that no cache can have any of them.
    """

    def scatter(site: Site) -> None:
        change(site, _SCATTERED_WRITES)

    jobs = [
        after_write(name, interface, read, change),
        Job(f"{name}.scattered", interface, read, scatter, kind=SCATTERED),
    ]
    if rewrite:
        jobs.append(Job(f"{name}.first", interface, read, prepare=rewrite, kind=FIRST))
    return jobs


def watched(name: str, path: str, change: Change) -> Job:
    """Return one cycle of several watchers: they block, a row changes, and each gets the list."""

    def run(site: Site) -> None:
        index = site.connection().index
        blocking = f"{path}{'&' if '?' in path else '?'}index={index}&wait=60s"
        watchers = [site.connection(number + 1) for number in range(_WATCHERS)]
        for watcher in watchers:
            watcher.ask("GET", blocking)
        site.settle()
        change(site, 1)
        for watcher in watchers:
            watcher.receive()
            if watcher.index <= index:
                raise RuntimeError(f"a watcher of {path} missed the write")

    return Job(f"{name}.watched", "HTTP", run, prepare=lambda it: it.get(path), kind=WATCHED)
