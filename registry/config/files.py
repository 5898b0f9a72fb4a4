"""Finds, reads and watches the configuration files. Later files override earlier ones."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from registry.config.decoding import Decoded, decode
from registry.config.formats import Load, line_of
from registry.config.mistakes import KeyProblem, Mistakes
from registry.errors import ConfigError

#: Changes within this time count as one edit. The sum of both stays well below a second.
DEBOUNCE_MS, STEP_MS = 200, 50


class ConfigSource(msgspec.Struct, frozen=True):
    """One file (or flag) with its content. `name` identifies it in errors."""

    name: str
    text: str  # "" if there is no text to find lines in
    decoded: Decoded

    def locate(self, path: str) -> str:
        """Return `file:line` of the key at `path`, or only the file if the line is unknown."""
        line = line_of(self.text, path) if self.text else None
        return f"{self.name}:{line}" if line else self.name

    def located(self, problem: ConfigError) -> ConfigError:
        """Return `problem` with the file and line of its key."""
        if problem.file is not None or problem.field is None:
            return problem
        return KeyProblem(problem.field, problem.reason, file=self.locate(problem.field))


class Unreadable(ConfigError):
    """A file cannot be read, so its keys are unknown."""

    @classmethod
    def from_error(cls, problem: ConfigError) -> Unreadable:
        return cls(problem.reason, file=problem.file, field=problem.field)


def read_source(
    name: str, text: str, mapping: Mapping[str, Any], mistakes: Mistakes
) -> ConfigSource:
    """Validate `mapping` against the table of keys. Errors, with file and line, go to
    `mistakes`."""
    found = Mistakes()
    source = ConfigSource(name, text, decode(mapping, found))
    mistakes.found += map(source.located, found.found)
    return source


def read_paths(
    paths: Sequence[str], config_format: str, formats: Mapping[str, Load], mistakes: Mistakes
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
        with mistakes.collect(Unreadable.from_error):
            for path in _find_files(given, None if config_format else formats):
                with mistakes.collect(Unreadable.from_error):
                    if text := _read_text(path):
                        load = formats[f".{config_format}" if config_format else path.suffix]
                        yield read_source(str(path), text, load(path, text), mistakes)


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
        raise ConfigError(reason, file=given)
    yield path


def _files_in(directory: Path, suffixes: Collection[str] | None) -> Iterator[Path]:
    """Yield files by name, and broken links, which raise an error when they are read."""
    for path in sorted(directory.iterdir()):
        # Emacs marks a file that is being edited with a broken link.
        is_broken = path.is_symlink() and not path.exists() and not path.name.startswith(".#")
        if (suffixes is None or path.suffix in suffixes) and (path.is_file() or is_broken):
            yield path


def _read_text(path: Path) -> str:
    try:
        return path.read_bytes().decode()
    except OSError as error:
        reason = "broken symbolic link" if path.is_symlink() else _reason(error)
        raise ConfigError(reason, file=str(path)) from None
    except UnicodeDecodeError as error:
        line = error.object[: error.start].count(b"\n") + 1
        raise ConfigError("the file is not UTF-8 text", file=f"{path}:{line}") from None


def _reason(error: OSError) -> str:
    reason = error.strerror or str(error)
    return reason[:1].lower() + reason[1:]


async def edits(
    paths: Sequence[str], suffixes: Callable[[], Collection[str]]
) -> AsyncIterator[set[str]]:
    """Yield the file names of each edit in `paths`. Ends at once if there is nothing to watch.

    `suffixes` returns the suffixes of all known formats; a reload may add some. The operating
    system reports changes (through watchfiles), so nothing polls.
    """
    files, directories = _existing(paths)
    # A file is watched through its directory: editors replace a file instead of writing into it.
    watched = sorted(directories | {path.parent for path in files})
    if not watched:
        return
    from watchfiles import awatch  # late: an agent serves before it watches its files

    def is_configuration(_change: object, name: str) -> bool:
        path = Path(name)
        # Kubernetes swaps all files of a volume by replacing a link whose name starts with "..".
        return path in files or (
            path.parent in directories and (path.suffix in suffixes() or path.name.startswith(".."))
        )

    async for changes in awatch(
        *watched, watch_filter=is_configuration, debounce=DEBOUNCE_MS, step=STEP_MS, recursive=False
    ):
        yield {Path(name).name for _, name in changes}


def _existing(paths: Sequence[str]) -> tuple[set[Path], set[Path]]:
    """Return the files and the directories among `paths`, as absolute paths."""
    existing = {Path(path).absolute() for path in paths if Path(path).exists()}
    directories = {path for path in existing if path.is_dir()}
    return existing - directories, directories
