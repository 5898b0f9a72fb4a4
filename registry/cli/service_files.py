"""Turns definition files into registration requests.

Plugins may add file formats and check types. Loading them takes longer than the rest of the
command, so they are loaded only for files that the built-in readers cannot handle.
"""

from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from registry.cli.command import CommandError
from registry.config.formats import FORMATS, Load, load_json
from registry.config.service_files import read_service_bodies
from registry.errors import ConfigError
from registry.values.text.suffixes import format_suffix

if TYPE_CHECKING:
    from registry.hooks import CheckType

_Bodies = list[dict[str, Any]]


def registrations(paths: Sequence[str]) -> _Bodies:
    """Return the request bodies for the services in these files and directories, in order."""
    given = list(map(Path, paths))
    if not (bodies := _without_plugins(given) or _with_plugins(given)):
        raise CommandError(f"Error! No service is defined in: {', '.join(paths)}")
    return bodies


def _without_plugins(paths: Sequence[Path]) -> _Bodies | None:
    """Return None if a plugin may have the format of a file, or the key that is its error."""
    files = list(_files(paths))
    if all(format_suffix(file) in FORMATS and file.is_file() for file in files):  # no pipe
        with suppress(ConfigError):
            return _bodies(files, FORMATS, ())
    return None


def _with_plugins(paths: Sequence[Path]) -> _Bodies:
    from registry.app.plugins import load_all
    from registry.cli.commands.plugins import brief_plugin_errors
    from registry.config.loader import file_formats

    with brief_plugin_errors():
        plugins = load_all()
        formats = file_formats(plugins)
        return _bodies(list(_files(paths, formats)), formats, plugins.check_types())


def _bodies(
    files: Sequence[Path], formats: Mapping[str, Load], types: Sequence[CheckType]
) -> _Bodies:
    bodies: _Bodies = []
    for path in files:
        try:
            bodies += read_service_bodies(path, formats.get(format_suffix(path), load_json), types)
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise CommandError(
                f"Error: config: Open failed on {path}. open {path}: {reason}"
            ) from error
    return bodies


def _files(paths: Sequence[Path], suffixes: Container[str] | None = None) -> Iterator[Path]:
    """Yield the given files, and the entries of the given directories, by name.

    With `suffixes`, an entry needs one of them.
    """
    for path in paths:
        if path.is_dir():
            entries = sorted(path.iterdir(), key=str)
            yield from (it for it in entries if suffixes is None or format_suffix(it) in suffixes)
        else:
            yield path
