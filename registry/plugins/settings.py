"""The `plugins` section of the configuration: which plugins are used, their order and settings.

"plugins": {
    "dirs": ["/etc/registry.d/plugins"],   where to find plugins besides the installed ones
    "enable": ["eureka", "notify"],        only these, if any are named
    "disable": ["yaml"],                   all but these
    "require": ["backup"],                 the agent needs these
    "order": ["eureka"],                   these first, then the others
    "settings": {"backup": {"keep": 50}}
}
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast

import msgspec
from msgspec import inspect

from registry.errors import ConfigError
from registry.plugins.discovery import OUR_PACKAGES, in_directories
from registry.runtime import start_state

SETTINGS_KEY = "plugins.settings"
_DIRS_KEY = "plugins.dirs"


class PluginSelection(msgspec.Struct, frozen=True, kw_only=True):
    """The `plugins` section as written in the configuration."""

    #: Directories or `.py` files with plugins, which are loaded at the start, after those of
    #: `-plugin-dir`.
    dirs: tuple[str, ...] = ()
    #: Only these plugins are used. Default: all.
    enable: tuple[str, ...] = ()
    #: These plugins and built-in features, such as "dns", are not used.
    disable: tuple[str, ...] = ()
    #: The agent does not start without these plugins.
    require: tuple[str, ...] = ()
    #: These plugins come first.
    order: tuple[str, ...] = ()
    #: The settings of each plugin, under its name.
    settings: Mapping[str, Any] = msgspec.field(default_factory=dict)

    def directories(self) -> list[Path]:
        """Return `dirs` as seen from the start directory. Raises `ConfigError` for a wrong one."""
        if "" in self.dirs:  # as a `Path`, it would be the current directory
            raise ConfigError("a path must not be empty", field=_DIRS_KEY)
        paths = [Path(start_state.absolute(each)) for each in self.dirs]
        in_directories(paths, _DIRS_KEY)
        return paths

    def absent_dirs(self) -> list[str]:
        """Return those of `dirs` that this host lacks."""
        return [it for it in self.dirs if it and not os.path.exists(start_state.absolute(it))]

    def without_absent_dirs(self) -> PluginSelection:
        absent = self.absent_dirs()
        return msgspec.structs.replace(self, dirs=tuple(it for it in self.dirs if it not in absent))

    def wants(self, name: str) -> bool:
        if name in self.disable:
            return False
        return not self.enable or name in self.enable or name in self.require

    def sort_key(self, name: str) -> int:
        """The sort key of a plugin: plugins in `order` come first, the others keep their order."""
        return self.order.index(name) if name in self.order else len(self.order)


def read_settings(plugin: str, kind: type[msgspec.Struct], given: object) -> msgspec.Struct:
    """Convert `given` to the plugin's own type. Raises `ConfigError` with plugin and key."""
    field = f"{SETTINGS_KEY}.{plugin}"
    if not isinstance(given, Mapping):
        raise ConfigError("must be an object", field=field)
    return cast("msgspec.Struct", convert_settings(given, kind, field))


def convert_settings(given: object, kind: Any, field: str) -> Any:
    """Convert the settings of a plugin, or of its check or watch handler, to their declared type.

    Raises `ConfigError` with the place of the wrong value, which begins with `field`.
    """
    try:
        prepared = _prepared(given, inspect.type_info(kind), field)
        return msgspec.convert(prepared, kind, strict=True, dec_hook=_decode_path)
    except (msgspec.ValidationError, ValueError, TypeError) as error:
        reason, _, place = str(error).partition(" - at `$")
        raise ConfigError(reason, field=field + place.rstrip("`")) from error


def _decode_path(kind: type, value: object) -> object:
    """Convert text to a `Path`, which msgspec does not know. It checks the type of the result."""
    return Path(value) if kind is Path and isinstance(value, str) else value


_Record = inspect.StructType | inspect.DataclassType | inspect.TypedDictType


def _prepared(value: object, wanted: inspect.Type, field: str) -> object:
    """Wrap an object in a list where the type expects a list. Raises for an unknown key.

    The configuration reader unwraps lists of one object, because HCL writes blocks that way.
    """
    match wanted, value:
        case inspect.Metadata(type=inner), _:
            return _prepared(value, inner, field)
        case inspect.UnionType(types=types), Mapping() | list():
            return _prepared(value, _alternative(types, value), field)
        case inspect.CollectionType(item_type=inner), Mapping() if _takes_object(inner):
            return _prepared([value], wanted, field)
        case inspect.CollectionType(item_type=inner), list() as items:
            return [_prepared(each, inner, f"{field}[{at}]") for at, each in enumerate(items)]
        case inspect.DictType(value_type=inner), Mapping() as entries:
            return {name: _prepared(each, inner, f"{field}[...]") for name, each in entries.items()}
        case _, Mapping() as entries if isinstance(wanted, _Record):
            return _prepared_record(entries, wanted, field)
    return value


def _prepared_record(given: Mapping[str, object], wanted: _Record, field: str) -> object:
    types = {each.encode_name: each.type for each in wanted.fields}
    if isinstance(wanted, inspect.StructType) and wanted.tag_field:
        types[wanted.tag_field] = inspect.AnyType()
    if unknown := [name for name in given if name not in types]:
        hint = f"available: {', '.join(types)}" if types else "the plugin has no settings"
        raise ConfigError(f"unknown key {unknown[0]!r}; {hint}", field=field)
    package = wanted.cls.__module__.partition(".")[0].replace("_", "-")
    if package in OUR_PACKAGES - {"registry-git"}:  # which refuses relative paths
        given = {name: _absolute_if_path(name, each) for name, each in given.items()}
    return {name: _prepared(each, types[name], f"{field}.{name}") for name, each in given.items()}


def _absolute_if_path(name: str, value: object) -> object:
    """Anchor a path in the settings of an included plugin, as `registry.config.paths` does."""
    is_path = name.rpartition("_")[2] in ("file", "kubeconfig")
    if is_path and isinstance(value, str) and not value.startswith("~"):
        return start_state.absolute(value)
    return value


def _alternative(types: tuple[inspect.Type, ...], value: object) -> inspect.Type:
    """Return the member of a union that an object or a list must match."""
    plain = [each.type if isinstance(each, inspect.Metadata) else each for each in types]
    if isinstance(value, Mapping):
        for each in filter(_takes_object, plain):
            if not isinstance(each, inspect.StructType) or value.get(each.tag_field) == each.tag:
                return each
    lists = (each for each in plain if isinstance(each, inspect.CollectionType))
    return next(lists, inspect.AnyType())


def _takes_object(kind: inspect.Type) -> bool:
    match kind:
        case inspect.Metadata(type=inner):
            return _takes_object(inner)
        case inspect.UnionType(types=types):
            return any(map(_takes_object, types))
    return isinstance(kind, _Record | inspect.DictType | inspect.AnyType)
