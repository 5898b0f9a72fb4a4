"""Finds and reads the configuration files. Later files override earlier ones."""

import enum
import hashlib
import os
import stat
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from operator import attrgetter
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, cast

import msgspec
from msgspec.structs import replace

from registry.config.decoder import SCHEMA_KEY, Decoded, decode
from registry.config.error_collector import ErrorCollector, InvalidKey
from registry.config.file_rules import ERRORS_MAX, parse, read_text, validate_meaning
from registry.config.formats import Load, line_of
from registry.config.key_table import ROOT, Key
from registry.config.skipped_files import PLUGIN_REMEDY, PLUGIN_SUFFIXES, entry_prefix
from registry.errors import ConfigError
from registry.escapes import escape_bytes
from registry.spelling import closest_name
from registry.values.definitions import CheckDefinition, ServiceDefinition
from registry.values.text.suffixes import format_suffix

_SETTINGS = {name for name, key in ROOT.members.items() if not key.kind.startswith("definition")}

#: The names that a key at the top of a file may stand for. A misplaced brace puts a field of a
#: service or check there.
_TOP_NAMES = (
    *ROOT.members,
    *ServiceDefinition.__struct_fields__,
    *(name.removesuffix("_ns") for name in CheckDefinition.__struct_fields__),
    SCHEMA_KEY,
)

_DIRECTORY = (
    "this is a directory, but its name is that of a file. Docker creates one if the source of a "
    "mounted file is missing. Put the file here, or rename the directory"
)


class Content(enum.Enum):
    """What a source holds."""

    DEFINITIONS = enum.auto()  # nothing but services, checks and watches
    SETTINGS = enum.auto()  # a setting of the agent, or an unknown key that may be meant as one
    EMPTY = enum.auto()  # at most white space
    UNREADABLE = enum.auto()  # it cannot be opened or parsed


class ConfigSource(msgspec.Struct, frozen=True):
    """One file (or flag) with its content. `name` identifies it in errors."""

    name: str
    text: str  # "" if there is no text to find lines in
    decoded: Decoded
    content: Content = Content.SETTINGS
    is_file: bool = False
    #: Whether this is the last good version of a file that is faulty now.
    is_last_good: bool = False
    #: Whether `decoded` lacks definitions of `text` that have become invalid.
    is_partial: bool = False
    #: Stands for the text of a stored version with settings. "" if it was stored without one.
    stored_digest: str = ""
    #: Whether reading found no error, so that it need not be repeated for the same text.
    is_clean: bool = False
    #: What was found out about this text before, so that an edit costs only the edited file.
    lines: dict[str, int | None] = msgspec.field(default_factory=dict)
    results: dict[tuple[str, str], tuple[object, Any]] = msgspec.field(default_factory=dict)

    @property
    def digest(self) -> str:
        """Identifies the text; "" if that is unknown."""
        return digest_of(self.text) if self.text else self.stored_digest

    def locate(self, path: str) -> str:
        """Return `file:line` of the key at `path`, or only the file if the line is unknown."""
        if self.text and path not in self.lines:
            self.lines[path] = line_of(self.text, path)
        line = self.lines.get(path)
        return escape_bytes(f"{self.name}:{line}" if line else self.name)

    def result[T](self, step: str, where: str, inputs: object, compute: Callable[[], T]) -> T:
        """Return what a step makes of the definition at `where`.

        It is computed again only if `inputs`, all that it depends on besides the text, differ.
        """
        known = self.results.get((step, where))
        if known is None or known[0] != inputs:
            known = self.results[step, where] = inputs, compute()
        return cast("T", known[1])

    def written(self) -> dict[str, Any]:
        """Return the values of its keys by path, without definitions."""
        return dict(_by_path(self.decoded.values, ROOT)) | self.decoded.ignored

    def located(self, error: ConfigError) -> ConfigError:
        """Return `error` with the file and line of its key."""
        if error.file is not None or error.field is None:
            return error
        kind = type(error) if isinstance(error, InvalidKey) else InvalidKey
        return kind(error.field, error.reason, file=self.locate(error.field))


NONE_KNOWN: Final[Mapping[str, ConfigSource]] = MappingProxyType({})


class FileFault(msgspec.Struct, frozen=True):
    """The errors of one file, what they cause, and the names of the services that they concern."""

    errors: tuple[ConfigError, ...]
    effect: str
    services: tuple[str, ...]
    stops_start: bool = False
    #: Only the running process cannot apply the file, as when its plugin is not loaded yet.
    awaits_restart: bool = False


class AppliedFiles(msgspec.Struct, frozen=True):
    """The versions of the files that an agent runs with (`registry.agent.files`)."""

    #: The last good version of each file, by name.
    versions: dict[str, ConfigSource] = {}
    #: For each emptied file of definitions, the monotonic time from which it counts as deleted.
    half_written: dict[str, float] = {}
    faults: tuple[FileFault, ...] = ()
    #: The files that are in effect only because the agent has run with them before.
    unclear: tuple[FileFault, ...] = ()
    #: Always critical checks in place of the checks that do not run.
    placeholder_checks: tuple[CheckDefinition, ...] = ()

    @property
    def errors(self) -> list[ConfigError]:
        return [error for fault in self.faults for error in fault.errors]


def digest_of(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def placeholder(name: str, content: Content, text: str = "") -> ConfigSource:
    """Return a source without keys, for a file whose keys are unknown."""
    return ConfigSource(name, text, decode({}, ErrorCollector()), content, is_file=True)


def _may_be_setting(written: str) -> bool:
    name = written if written in _TOP_NAMES else closest_name(written, _TOP_NAMES)
    return not name or name in _SETTINGS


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
    may_have_settings = len(mapping) > ERRORS_MAX or any(map(_may_be_setting, mapping))
    content = Content.SETTINGS if may_have_settings else Content.DEFINITIONS
    source = ConfigSource(name, text, decode(mapping, found), content)
    errors.found += map(source.located, found.found)
    return source


def read_paths(
    paths: Sequence[str],
    config_format: str,
    formats: Mapping[str, Load],
    errors: ErrorCollector,
    known: Mapping[str, ConfigSource] = NONE_KNOWN,
) -> Iterator[ConfigSource]:
    """Read files and directories in the given order; the files of a directory by name.

    `formats` maps file suffixes to readers. `config_format` ("json", "hcl" or the suffix of a
    plugin) replaces the suffix of every file. An empty or unreadable path gives a `placeholder`.
    A file is not parsed again if `known` has it under its name, with the same text.
    """
    if config_format and f".{config_format}" not in formats:
        names = ", ".join(sorted(suffix.lstrip(".") for suffix in formats))
        reason = f"unknown format {config_format!r}; known: {names}"
        raise ConfigError(reason, field="config-format")
    for given in paths:
        try:
            files = list(_find_files(given, paths, formats, any_suffix=bool(config_format)))
        except ConfigError as error:
            errors.add(Unreadable.from_error(error))
            yield placeholder(given, Content.UNREADABLE)
            continue
        for name in files:
            load = formats[f".{config_format}" if config_format else format_suffix(name)]
            yield _read_file(name, load, errors, known.get(name))


def _read_file(
    name: str, load: Load, errors: ErrorCollector, known: ConfigSource | None
) -> ConfigSource:
    text = ""
    before = len(errors.found)
    try:
        text = _read_text(name)
        if known and known.is_clean and known.text == text:
            return replace(known, is_last_good=False) if known.is_last_good else known
        mapping = parse(Path(name), text, load) if text else {}
    except ConfigError as error:
        errors.found += map(Unreadable.from_error, error.errors)
        return placeholder(name, Content.EMPTY if text.isspace() else Content.UNREADABLE, text)
    if not text.strip():
        return placeholder(name, Content.EMPTY, text)
    with errors.collect():
        validate_meaning(Path(name), text, load, mapping)
    source = read_source(name, text, mapping, errors)
    return replace(source, is_file=True, is_clean=len(errors.found) == before)


def _find_files(
    given: str, paths: Sequence[str], suffixes: Collection[str], *, any_suffix: bool
) -> Iterator[str]:
    """Yield the file `given`, or the files of that directory. It is one of `paths`."""
    if not given:
        raise ConfigError("the path is empty", field="-config-dir or -config-file")
    path = Path(given)
    try:
        if path.is_dir():
            files = list(_files_in(path, paths, suffixes, any_suffix=any_suffix))
            if not files and format_suffix(path) in (*suffixes, *PLUGIN_SUFFIXES):
                raise ConfigError(_DIRECTORY, file=given)
            yield from files
            return
        if not path.exists():
            raise ConfigError("no such file or directory", file=given)
    except OSError as error:
        raise ConfigError(_reason(error), file=given) from None
    except ValueError as error:  # a null byte in the name
        raise ConfigError(str(error), file=given.replace("\0", "\\0")) from None
    if not any_suffix and format_suffix(path) not in suffixes:
        known = " or ".join(sorted(suffixes))
        reason = f"the file name must end in {known}, or -config-format be given"
        if format_suffix(path) in PLUGIN_SUFFIXES:
            reason += f"; {PLUGIN_REMEDY}"
        raise ConfigError(reason, file=given)
    yield str(path)


def _files_in(
    directory: Path, paths: Sequence[str], suffixes: Collection[str], *, any_suffix: bool
) -> Iterator[str]:
    """Yield files by name, also broken links and other entries whose reading raises an error.

    A subdirectory with one of the `suffixes` is such an entry, unless `paths` has it too.
    Each edit lists all files, so this makes no `Path`, and usually no system call, for a file.
    """
    prefix = entry_prefix(directory)
    with os.scandir(directory) as listing:
        entries = sorted(listing, key=attrgetter("name"))
    for entry in entries:
        if entry.name.startswith((".#", "._")):  # Emacs's lock files, and macOS's file attributes
            continue
        has_suffix = format_suffix(entry.name) in suffixes
        if not (has_suffix or any_suffix):
            continue
        if _is_file(entry) or (has_suffix and _is_unnamed_directory(entry, paths)):
            yield prefix + entry.name


def _is_unnamed_directory(entry: os.DirEntry[str], paths: Sequence[str]) -> bool:
    return entry.is_dir() and os.path.realpath(entry) not in map(os.path.realpath, paths)


def _is_file(entry: os.DirEntry[str]) -> bool:
    try:
        return entry.is_file() or stat.S_ISREG(entry.stat().st_mode)
    except FileNotFoundError:
        os.stat(os.path.dirname(entry))  # raises if the directory has moved, which deletes no file
        return entry.is_symlink()
    except OSError:
        return True


def _read_text(name: str) -> str:
    try:
        return read_text(name)
    except IsADirectoryError:
        raise ConfigError(_DIRECTORY, file=name) from None
    except OSError as error:
        reason = _reason(error)
        if isinstance(error, FileNotFoundError) and os.path.islink(name):
            reason = f"broken symbolic link to {os.readlink(name)}; put the file itself here"
        raise ConfigError(reason, file=name) from None


def _reason(error: OSError) -> str:
    reason = error.strerror or str(error)
    return reason[:1].lower() + reason[1:]
