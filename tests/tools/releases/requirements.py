"""The requirements of our packages, and the exact versions that the tests use.

`python -m tools.releases.requirements` sets each lower bound to its version in `constraints.txt`.
`make constraints` runs it, so that no package promises a version that the tests never see.
"""

import re
import tomllib
from collections.abc import Iterable, Iterator
from importlib.metadata import distribution
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

REPOSITORY = Path(__file__).resolve().parents[3]

PROJECTS = [
    REPOSITORY / "pyproject.toml",
    *sorted(REPOSITORY.glob("plugins/*/pyproject.toml")),
    REPOSITORY / "registry/cli/plugin_template/pyproject.toml.tmpl",
]

_LOWER_BOUND = re.compile(r'"([\w.-]+)(\[[\w,-]+\])?>=[\w.]+')


def with_pinned_bounds(project: str) -> str:
    """Return the text of a `pyproject.toml` with the pinned versions as its lower bounds."""
    versions = dict(each.split("==") for each in pinned())

    def raised(found: re.Match[str]) -> str:
        version = versions.get(canonicalize_name(found[1]))
        return f'"{found[1]}{found[2] or ""}>={version}' if version else found[0]

    return _LOWER_BOUND.sub(raised, project)


def installed(dependencies: Iterable[str]) -> Iterator[str]:
    """Return these distributions and their dependencies, at their installed versions."""
    found: dict[str, str] = {}
    seen: set[tuple[str, str]] = set()
    waiting = [(Requirement(text), "") for text in dependencies]  # each with the extra that asks
    while waiting:
        needed, asking = waiting.pop()
        if needed.marker and not needed.marker.evaluate({"extra": asking}):
            continue
        name = canonicalize_name(needed.name)
        there = distribution(name)
        found[name] = there.version
        for extra in ("", *needed.extras):
            if (name, extra) not in seen:
                seen.add((name, extra))
                waiting += [(Requirement(text), extra) for text in there.requires or ()]
    return (f"{name}=={version}" for name, version in sorted(found.items()))


def of_image() -> list[str]:
    """Return the requirements of the registry and of our plugins."""
    projects = map(_project, PROJECTS[:-1])
    return [needed for project in projects for needed in project["dependencies"]]


def of_extras() -> list[str]:
    """Return the requirements of all extras of the registry, such as the tools for the tests."""
    extras = _project(REPOSITORY / "pyproject.toml")["optional-dependencies"]
    return [each for extra in extras.values() for each in extra]


def pinned() -> list[str]:
    """Return the versions in `constraints.txt` that apply to this Python and platform."""
    pins = map(Requirement, (REPOSITORY / "constraints.txt").read_text().splitlines())
    return [f"{it.name}{it.specifier}" for it in pins if not it.marker or it.marker.evaluate()]


def _project(path: Path) -> Any:
    return tomllib.loads(path.read_text("utf-8"))["project"]


if __name__ == "__main__":
    for project in PROJECTS:
        project.write_text(with_pinned_bounds(project.read_text("utf-8")), "utf-8")
