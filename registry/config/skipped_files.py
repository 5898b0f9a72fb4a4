"""Finds files in configuration directories that are not read, but were probably meant to be."""

import os
import re
from collections.abc import Collection, Iterator, Sequence
from functools import cache
from pathlib import Path

from registry.config.key_table import ROOT
from registry.config.validation_report import KeyReport, KeyStatus
from registry.escapes import escape_bytes
from registry.runtime.start_state import absolute
from registry.values.text.file_text import file_text
from registry.values.text.suffixes import format_suffix

#: The suffixes that the plugin registry-yaml reads, and the remedy if it is not loaded.
PLUGIN_SUFFIXES = (".yaml", ".yml", ".toml")
PLUGIN_REMEDY = "install and enable the plugin registry-yaml, or write the file as .json or .hcl"

#: Names of files that were set aside on purpose, or by a tool: hidden files, `a.json.bak`,
#: `a.json~`, `a.off`, `a.json.dpkg-old`, `a.json.2024-01-31`, and the templates of files.
_SET_ASIDE = re.compile(
    r"(?i)^[.#]|~$|\.(json|hcl|ya?ml|toml)[._-]\d"
    r"|[._-](bak|backup|old|new|off|disabled|md|orig|rej|save|sw[po]|te?mp|example|sample|dist"
    r"|j2|erb|c?tm?pl|template|dpkg-\w+|ucf-\w+|rpm(new|save|orig)|pac(new|save))$"
)
_FORMAT_IN_NAME = re.compile(r"(?i)\.(json|hcl|ya?ml|toml)(?![a-z])")
_DEFINITION = re.compile(r'(?im)^[ \t{]*"?(services?|checks?|watches)"?[ :=]*[\[{]')
#: A key with a value in the syntax of JSON or HCL. Shell scripts have no space after `=`.
_KEY = re.compile(r'(?m)^[ \t{]*+(?:"(\w++)" *+:|(\w++) ++(?:= [\["{tf\d]|\{))')
#: How much of a file is searched for a definition.
_HEAD_BYTES = 4096


def files_without_plugin(
    paths: Sequence[str], suffixes: Collection[str], read: Collection[str]
) -> Iterator[KeyReport]:
    """Warn of each YAML or TOML file that is not among `read` because its suffix has no reader."""
    missing = set(PLUGIN_SUFFIXES).difference(suffixes)
    for directory in paths if missing else ():
        for path in _entries(Path(directory), read):
            if format_suffix(path) in missing:
                yield _warning(path, PLUGIN_REMEDY)


def unread_definitions(
    paths: Sequence[str], suffixes: Collection[str], read: Collection[str]
) -> Iterator[KeyReport]:
    """Warn of configuration with an unknown suffix, and of definitions in subdirectories."""
    # Resolving every path is slow, and an agent usually has no file to warn of.
    resolved = cache(lambda: {Path(absolute(name)).resolve() for name in (*read, *paths)})
    for path in (entry for directory in paths for entry in _entries(Path(directory), read)):
        has_format = format_suffix(path) in suffixes or format_suffix(path) in PLUGIN_SUFFIXES
        if not has_format and _is_configuration(path) and path.resolve() not in resolved():
            yield _warning(path, f"its name must end in {' or '.join(sorted(suffixes))}")
        for below in _entries(path):
            is_definition = format_suffix(below) in suffixes and _DEFINITION.search(_head(below))
            if is_definition and resolved().isdisjoint((below.resolve(), path.resolve())):
                yield _warning(below, "move it up, or give its subdirectory as another -config-dir")


def entry_prefix(directory: Path) -> str:
    """Return what precedes a name in `str(directory / name)`, which is slow for many names."""
    return str(directory / "_").removesuffix("_")


def _entries(directory: Path, read: Collection[str] = ()) -> list[Path]:
    """Return the entries that are neither `read` nor set aside; none if the listing fails."""
    prefix = entry_prefix(directory)
    try:
        others = [name for name in os.listdir(directory) if prefix + name not in read]
    except OSError, ValueError:
        return []
    return [directory / name for name in sorted(others) if not _SET_ASIDE.search(name)]


def _is_configuration(path: Path) -> bool:
    if not (head := _head(path)):
        return False
    # `server {` is also how a file of nginx begins.
    keys = {(quoted or plain).lower() for quoted, plain in _KEY.findall(head)} - {"server"}
    has_setting = not keys.isdisjoint(ROOT.members)
    return bool(has_setting or _FORMAT_IN_NAME.search(path.name) or _DEFINITION.search(head))


def _head(path: Path) -> str:
    try:
        if not path.is_file():  # opening a named pipe would block
            return ""
        with path.open("rb") as file:
            return file_text(file.read(_HEAD_BYTES), errors="replace")
    except OSError:
        return ""


def _warning(path: Path, remedy: str) -> KeyReport:
    reason = f"this file is not read; {remedy}"
    return KeyReport(KeyStatus.WARNING, "file", reason, escape_bytes(str(path)))
