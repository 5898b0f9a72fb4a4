"""Finds and reads the configuration files. Later files override earlier ones."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from registry.config.decoding import Decoded, decode
from registry.config.error_collector import ErrorCollector, InvalidKey
from registry.config.formats import Load, line_of
from registry.config.key_table import ROOT, Key
from registry.config.skipped_files import PLUGIN_REMEDY, PLUGIN_SUFFIXES
from registry.errors import ConfigError, escape_bytes


class ConfigSource(msgspec.Struct, frozen=True):
    """One file (or flag) with its content. `name` identifies it in errors."""

    name: str
    text: str  # "" if there is no text to find lines in
    decoded: Decoded

    def locate(self, path: str) -> str:
        """Return `file:line` of the key at `path`, or only the file if the line is unknown."""
        line = line_of(self.text, path) if self.text else None
        return escape_bytes(f"{self.name}:{line}" if line else self.name)

    def written(self) -> dict[str, Any]:
        """Return the values of its keys by path, without definitions."""
        return dict(_by_path(self.decoded.values, ROOT)) | self.decoded.ignored

    def located(self, error: ConfigError) -> ConfigError:
        """Return `error` with the file and line of its key."""
        if error.file is not None or error.field is None:
            return error
        kind = type(error) if isinstance(error, InvalidKey) else InvalidKey
        return kind(error.field, error.reason, file=self.locate(error.field))


def _by_path(values: Mapping[str, Any], section: Key) -> Iterator[tuple[str, Any]]:
    for name, value in values.items():
        key = section.members[name]
        yield from _by_path(value, key) if key.kind == "object" else [(key.path, value)]


class Unreadable(ConfigError):
    """A file cannot be read, so its keys are unknown."""

    @classmethod
    def from_error(cls, error: ConfigError) -> Unreadable:
        return cls(error.reason, file=error.file, field=error.field)


def read_source(
    name: str, text: str, mapping: Mapping[str, Any], errors: ErrorCollector
) -> ConfigSource:
    """Validate `mapping` against the table of keys. Errors, with file and line, go to
    `errors`."""
    found = ErrorCollector()
    source = ConfigSource(name, text, decode(mapping, found))
    errors.found += map(source.located, found.found)
    return source


def read_paths(
    paths: Sequence[str], config_format: str, formats: Mapping[str, Load], errors: ErrorCollector
) -> Iterator[ConfigSource]:
    """Read files and directories in the given order; the files of a directory by name.

    `formats` maps file suffixes to readers. `config_format` ("json", "hcl" or the suffix of a
    plugin) replaces the suffix of every file. Empty files are ignored.
    """
    if config_format and f".{config_format}" not in formats:
        known = ", ".join(sorted(suffix.lstrip(".") for suffix in formats))
        reason = f"unknown format {config_format!r}; known: {known}"
        raise ConfigError(reason, field="config-format")
    for given in paths:
        with errors.collect(Unreadable.from_error):
            for path in _find_files(given, None if config_format else formats):
                with errors.collect(Unreadable.from_error):
                    if text := _read_text(path):
                        load = formats[f".{config_format}" if config_format else path.suffix]
                        yield read_source(str(path), text, load(path, text), errors)


def _find_files(given: str, suffixes: Collection[str] | None) -> Iterator[Path]:
    """Yield the file `given`, or the files of that directory. None allows any suffix."""
    if not given:
        raise ConfigError("the path is empty", field="-config-dir or -config-file")
    path = Path(given)
    try:
        if path.is_dir():
            yield from _files_in(path, suffixes)
            return
        if not path.exists():
            raise ConfigError("no such file or directory", file=given)
    except OSError as error:
        raise ConfigError(_reason(error), file=given) from None
    except ValueError as error:  # a null byte in the name
        raise ConfigError(str(error), file=given.replace("\0", "\\0")) from None
    if suffixes is not None and path.suffix not in suffixes:
        known = " or ".join(sorted(suffixes))
        reason = f"the file name must end in {known}, or -config-format be given"
        if path.suffix in PLUGIN_SUFFIXES:
            reason += f"; {PLUGIN_REMEDY}"
        raise ConfigError(reason, file=given)
    yield path


def _files_in(directory: Path, suffixes: Collection[str] | None) -> Iterator[Path]:
    """Yield files by name, and broken links, which raise an error when they are read."""
    for path in sorted(directory.iterdir()):
        # Skip Emacs's lock files (`.#NAME`), which are always broken links.
        is_broken = path.is_symlink() and not path.exists() and not path.name.startswith(".#")
        if (suffixes is None or path.suffix in suffixes) and (path.is_file() or is_broken):
            yield path


def _read_text(path: Path) -> str:
    try:
        return path.read_bytes().decode()
    except OSError as error:
        reason = _reason(error)
        if isinstance(error, FileNotFoundError) and path.is_symlink():
            reason = f"broken symbolic link to {path.readlink()}; put the file itself here"
        raise ConfigError(reason, file=str(path)) from None
    except UnicodeDecodeError as error:
        line = error.object[: error.start].count(b"\n") + 1
        raise ConfigError("the file is not UTF-8 text", file=f"{path}:{line}") from None


def _reason(error: OSError) -> str:
    reason = error.strerror or str(error)
    return reason[:1].lower() + reason[1:]
