"""Finds packages that the agent or a plugin needs, and that are missing or have another version.

To install a plugin, pip replaces a package that the agent needs, and only prints a warning.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache, cached_property
from importlib.metadata import Distribution, PackageMetadata, distributions
from os import PathLike
from typing import Any, override

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

_AGENT = "registry-agent"


class _Package(Distribution):
    """An installed package. `Distribution` would parse its whole README for each attribute."""

    def __init__(self, found: Distribution) -> None:
        self._found = found

    @override
    def read_text(self, filename: str) -> str | None:
        text = self._found.read_text(filename)
        return text.partition("\n\n")[0] if text and filename == "METADATA" else text

    @override
    def locate_file(self, path: str | PathLike[str]) -> Any:
        return self._found.locate_file(path)

    @cached_property
    @override
    def metadata(self) -> PackageMetadata:
        return super().metadata


@cache
def unmet_requirements(packages: frozenset[str]) -> list[str]:
    """Return a sentence for each unmet requirement of the agent, these packages, and their needs.

    Other packages of the same environment do not count, because the agent does not use them.
    """
    unmet: set[str] = set()
    waiting = [(name, "") for name in (_AGENT, *packages)]
    seen = set(waiting)
    find = cache(_installed)
    while waiting:
        name, extra = waiting.pop()
        if (package := find(name)) is None:  # the agent runs from its sources
            continue
        for needed in _requirements(package, [extra]):
            name = canonicalize_name(needed.name)
            if (found := find(name)) is None:
                unmet.add(f"{_needs(package, needed)}, which is not installed; install it")
            elif not _allows(needed, found):
                unmet.add(f"{_needs(package, needed)}, but {_conflict(needed, found)}")
            else:
                further = {(name, each) for each in ("", *needed.extras)} - seen
                seen |= further
                waiting += further
    return sorted(unmet)


def _installed(name: str) -> Distribution | None:
    return next(filter(_is_readable, map(_Package, distributions(name=name))), None)


def _is_readable(package: Distribution) -> bool:
    """An upgrade may leave the directory of the old version behind, without its metadata."""
    with suppress(OSError, ValueError):
        return bool(package.metadata.get_all("Name"))
    return False


def _requirements(package: Distribution, extras: Iterable[str]) -> Iterator[Requirement]:
    """Yield what a package needs on this host with any of these extras. "" stands for no extra."""
    for text in package.requires or ():
        with suppress(ValueError):  # old packages have requirements that are no longer valid
            needed = Requirement(text)
            if not needed.marker or any(needed.marker.evaluate({"extra": it}) for it in extras):
                yield needed


def _allows(needed: Requirement, found: Distribution) -> bool:
    with suppress(ValueError, TypeError):  # an invalid or missing version cannot be compared
        return not needed.specifier or needed.specifier.contains(found.version, prereleases=True)
    return True


def _needs(package: Distribution, needed: Requirement) -> str:
    return f"{package.name} needs {needed.name}{needed.specifier}"


def _conflict(needed: Requirement, found: Distribution) -> str:
    """Name the installed version, and the packages whose requirements explain it."""
    pins = {
        _needs(package, other)
        for package in filter(_is_readable, map(_Package, distributions()))
        for other in _requirements(package, ["", *package.metadata.get_all("Provides-Extra", ())])
        if canonicalize_name(other.name) == canonicalize_name(needed.name)
        and _allows(other, found)
        and not _can_agree(needed, other)
    }
    installed = f"{found.name} {found.version} is installed"
    if not pins:
        return f"{installed}; install a version that fits"
    return (
        f"{installed}, and {' and '.join(sorted(pins))}; "
        "change or uninstall one of these packages, and install a version that fits"
    )


def _can_agree(one: Requirement, other: Requirement) -> bool:
    """Whether both allow one of the versions that they name, or a very low or very high one."""
    both = one.specifier & other.specifier
    named = (each.version.removesuffix(".*") for each in both if each.operator != "===")
    return any(both.contains(version, prereleases=True) for version in ("0", "99999999", *named))
