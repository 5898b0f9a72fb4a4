"""Finds plugins: entry points of installed distributions, and files in plugin directories."""

import importlib.util
import os
import sys
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING

import msgspec

from registry.errors import ConfigError
from registry.escapes import escape_bytes
from registry.runtime.plugin_logs import DIRECTORY_PACKAGE, note_installed

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint

GROUP = "registry"

#: The `source` of an installed plugin.
INSTALLED = "entry point"

#: The environment variable with the names of installed plugins to ignore, separated by commas.
#: Unlike `plugins.disable`, it also applies to the command line.
IGNORE_VARIABLE = "REGISTRY_IGNORE_PLUGINS"

#: The distributions that are released and tested together with the agent.
OUR_PACKAGES = frozenset(
    {
        "registry-backup",
        "registry-cloud-join",
        "registry-consul-move",
        "registry-docker",
        "registry-etcd",
        "registry-eureka",
        "registry-git",
        "registry-kubernetes",
        "registry-notify",
        "registry-postgres",
        "registry-prometheus-judge",
        "registry-spring-config",
        "registry-sqlite",
        "registry-vault",
        "registry-yaml",
    }
)


class FoundPlugin(msgspec.Struct, frozen=True):
    """A plugin that was found but not loaded yet."""

    name: str
    source: str
    version: str
    load: Callable[[], object]
    package: str = ""  # the name of its distribution, if it is installed


def entry_points(*, group: str) -> Iterable[EntryPoint]:
    from importlib import metadata  # a command that only reads a configuration needs none

    return metadata.entry_points(group=group)


def installed() -> list[FoundPlugin]:
    """The plugins of installed distributions, by name, except the ignored ones."""
    ignored = {name.strip() for name in os.environ.get(IGNORE_VARIABLE, "").split(",")}
    return [
        _at_entry_point(point)
        for point in sorted(entry_points(group=GROUP), key=lambda point: point.name)
        if point.name not in ignored
    ]


def _at_entry_point(point: EntryPoint) -> FoundPlugin:
    package, version = (point.dist.name, point.dist.version) if point.dist else ("", "")

    def load() -> object:
        note_installed(point.name, point.module, is_ours=package in OUR_PACKAGES)
        return point.load()

    return FoundPlugin(
        name=point.name, source=INSTALLED, version=version, load=load, package=package
    )


def installed_copies(directories: Sequence[Path]) -> tuple[str, ...]:
    """The names of the installed plugins whose modules are also in the directories."""
    modules = {each.name for each in in_directories(directories)}
    names = {point.name for point in entry_points(group=GROUP) if point.module in modules}
    # The caller disables these names. Omit a name that the copy in the directory has too, or both
    # copies would be disabled.
    return tuple(sorted(names - modules))


def in_directories(directories: Sequence[Path], field: str = "plugin-dir") -> list[FoundPlugin]:
    """Every module and package in the directories, except `_*`, `.*` and pytest's conftest.

    A `.py` file in place of a directory is one plugin. A plugin that is named twice counts once.
    Raises `ConfigError` for the flag or key `field` if a directory cannot be read.
    """
    found: dict[tuple[str, Path], FoundPlugin] = {}
    for directory in directories:
        try:
            for file, path in _modules_in(directory, field):
                found.setdefault((path.stem, file.resolve()), _in_file(file, path))
        except OSError as error:
            reason = f"cannot read {error.filename}: {error.strerror}"
            raise ConfigError(reason, field=field) from None
    return list(found.values())


def _modules_in(directory: Path, field: str) -> Iterator[tuple[Path, Path]]:
    if directory.suffix == ".py" and directory.is_file():
        yield directory, directory.absolute().parent if directory.stem == "__init__" else directory
        return
    if not directory.is_dir():
        raise ConfigError(f"{directory} is not a directory or a .py file", field=field)
    for path in sorted(directory.iterdir()):
        if path.name.startswith(("_", ".")) or path.name == "conftest.py":
            continue
        file = path / "__init__.py" if path.is_dir() else path
        if file.suffix == ".py" and file.is_file():
            yield file, path


def _in_file(file: Path, path: Path) -> FoundPlugin:
    """`path` is the module or the package, and `file` has its code."""
    name, source = escape_bytes(path.stem), escape_bytes(str(file))
    return FoundPlugin(name, source, "", partial(_import, file, path))


def _package_of(directory: Path) -> ModuleType:
    """Return an empty package through which a directory's modules import each other relatively.

    Its name is unique, so that a plugin can have the same name as an installed module.
    """
    name = f"{DIRECTORY_PACKAGE}{zlib.crc32(bytes(directory)):08x}"
    spec = ModuleSpec(name, None, is_package=True)
    spec.submodule_search_locations = [str(directory)]
    return sys.modules.setdefault(name, importlib.util.module_from_spec(spec))


def _import(file: Path, path: Path) -> ModuleType:
    path = path.absolute()
    name = f"{_package_of(path.parent).__name__}.{path.stem.replace('.', '_')}"
    spec = importlib.util.spec_from_file_location(
        name, file, submodule_search_locations=[str(path)] if path.is_dir() else None
    )
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    try:
        spec.loader.exec_module(module)
    except BaseException as error:
        del sys.modules[name]
        if isinstance(error, ModuleNotFoundError) and error.name:
            error.msg += _import_hint(error.name, file, path)
        raise
    return module


def _import_hint(missing: str, file: Path, path: Path) -> str:
    """Say how to import a module of a plugin directory, which is not on the import path."""
    folder = file.absolute().parent
    if missing != path.stem:
        for dots, place in ((".", folder), ("..", path.parent)):
            if any(os.path.isfile(place / f"{missing}{end}") for end in (".py", "/__init__.py")):
                return f"; for the module beside the plugin, write: from {dots} import {missing}"
    if missing == folder.name and os.path.isfile(folder / "__init__.py"):
        return (
            "; a package in a plugin directory cannot import itself by name, "
            "so install it, or write: from . import MODULE"
        )
    return ""
