"""Finds files in configuration directories that are not read, but were probably meant to be."""

import re
from collections.abc import Collection, Iterator, Sequence
from functools import cache
from pathlib import Path

from registry.config.validation_report import Finding, Verdict
from registry.errors import escape_bytes
from registry.runtime.start_state import absolute
from registry.values.text.suffixes import format_suffix

#: The suffixes that the plugin registry-yaml reads, and the remedy if it is not loaded.
PLUGIN_SUFFIXES = (".yaml", ".yml", ".toml")
PLUGIN_REMEDY = "install and enable the plugin registry-yaml, or write the file as .json or .hcl"

#: Names of files that were set aside on purpose: hidden files, `a.json.bak`, `a.json~`, `a.off`.
_SET_ASIDE = re.compile(r"^[.#]|~$|\.(json|hcl|ya?ml|toml)[._-]|\.(bak|old|off|disabled|md)$")
_DEFINITION = re.compile(rb'(?im)^[ \t{]*"?(services?|checks?|watches)"?[ :=]*[\[{]')
#: How much of a file is searched for a definition.
_HEAD_BYTES = 4096


def files_without_plugin(
    paths: Sequence[str], suffixes: Collection[str], read: Collection[str]
) -> Iterator[Finding]:
    """Warn of each YAML or TOML file that is not among `read` because its suffix has no reader."""
    missing = set(PLUGIN_SUFFIXES).difference(suffixes)
    for directory in paths if missing else ():
        for path in _entries(Path(directory)):
            if format_suffix(path) in missing and str(path) not in read:
                yield _warning(path, PLUGIN_REMEDY)


def unread_definitions(
    paths: Sequence[str], suffixes: Collection[str], read: Collection[str]
) -> Iterator[Finding]:
    """Warn of definitions in files with an unknown suffix, and in direct subdirectories."""
    # Resolving every path is slow, and an agent usually has no file to warn of.
    resolved = cache(lambda: {Path(absolute(name)).resolve() for name in (*read, *paths)})
    for path in (entry for directory in paths for entry in _entries(Path(directory))):
        if str(path) in read:
            continue
        has_format = format_suffix(path) in suffixes or format_suffix(path) in PLUGIN_SUFFIXES
        if not has_format and _has_definition(path) and path.resolve() not in resolved():
            yield _warning(path, f"its name must end in {' or '.join(sorted(suffixes))}")
        for below in _entries(path):
            is_definition = format_suffix(below) in suffixes and _has_definition(below)
            if is_definition and resolved().isdisjoint((below.resolve(), path.resolve())):
                yield _warning(below, "move it up, or give its subdirectory as another -config-dir")


def _entries(directory: Path) -> list[Path]:
    """Return the entries that are not set aside, or nothing if `directory` cannot be listed."""
    try:
        return sorted(path for path in directory.iterdir() if not _SET_ASIDE.search(path.name))
    except OSError, ValueError:
        return []


def _has_definition(path: Path) -> bool:
    try:
        if not path.is_file():  # opening a named pipe would block
            return False
        with path.open("rb") as file:
            return _DEFINITION.search(file.read(_HEAD_BYTES)) is not None
    except OSError:
        return False


def _warning(path: Path, remedy: str) -> Finding:
    reason = f"this file is not read; {remedy}"
    return Finding(Verdict.WARNING, "file", reason, escape_bytes(str(path)))
