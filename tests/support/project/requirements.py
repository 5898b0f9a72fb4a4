"""Lists of exact versions: the lowest supported ones, and the ones that the tests use.

    python -m support.project.requirements lowest     # `>=` of pyproject.toml becomes `==`
    python -m support.project.requirements installed  # the versions that pip chose for the image

`make test-lowest` installs the first list and runs tests with it. The container image and the test
environment are installed with the second one, `constraints.txt`.
"""

from __future__ import annotations

import re
import sys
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
        pinned, count = re.subn(">=", "==", text, count=1)
        if not count:
            raise ValueError(f"{text} has no lower bound")
        yield pinned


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


def _project(path: Path) -> Any:
    return tomllib.loads(path.read_text("utf-8"))["project"]


def main(which: str) -> None:
    lists = {"lowest": lambda: lowest(of_registry()), "installed": lambda: installed(of_image())}
    print("\n".join(lists[which]()))


if __name__ == "__main__":
    main(*sys.argv[1:])
