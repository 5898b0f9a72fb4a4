"""Lists of exact versions: the lowest supported ones, and the ones that the tests use.

`python -m tools.releases.requirements` prints the lowest ones for `make test-lowest`: each `>=` of
pyproject.toml becomes `==`. Everything else is installed with the versions in `constraints.txt`.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable, Iterator
from importlib.metadata import distribution
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

REPOSITORY = Path(__file__).resolve().parents[3]


def lowest(dependencies: Iterable[str]) -> Iterator[str]:
    """Return each dependency at its lower bound. Raises `ValueError` if one has none."""
    for text in dependencies:
        exact, count = re.subn(">=", "==", text, count=1)
        if not count:
            raise ValueError(f"{text} has no lower bound")
        yield exact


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


def of_registry() -> list[str]:
    """Return the requirements of the registry with its extra `grpc`."""
    project = _project(REPOSITORY / "pyproject.toml")
    return [*project["dependencies"], *project["optional-dependencies"]["grpc"]]


def of_image() -> list[str]:
    """Return the requirements of the registry and of our plugins."""
    plugins = map(_project, REPOSITORY.glob("plugins/*/pyproject.toml"))
    return of_registry() + [each for plugin in plugins for each in plugin["dependencies"]]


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
    print("\n".join(lowest(of_registry())))
