"""The wide benchmark: each feature through its interfaces, at a usual size and at ten times that.

A *world* is a set of agents with generated data, and its *jobs* are what users do with that data.
`jobs` defines both, `site` and `connection` reach the agents, `measure` takes the figures, and
`report` prints them. Each other module has worlds.
"""

from collections.abc import Iterator
from fnmatch import fnmatchcase

from benchmarks.wide import access, catalog, directories, keys, releases, templates
from benchmarks.wide.jobs import World

NAME = "wide"

WORLDS = [*keys.WORLDS, *catalog.WORLDS, *access.WORLDS, *directories.WORLDS, *releases.WORLDS]
WORLDS += templates.WORLDS


def worlds_with(patterns: str) -> Iterator[World]:
    """Yield the worlds, with only the jobs whose `WORLD.JOB` matches one of these patterns."""
    for world in WORLDS:
        jobs = [
            job
            for job in world.jobs
            if any(fnmatchcase(world.name_of(job), each) for each in patterns.split(","))
        ]
        if jobs:
            yield world._replace(jobs=jobs)
