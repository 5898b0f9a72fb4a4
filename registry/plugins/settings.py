"""The `plugins` section of the configuration: which plugins are used, their order and settings.

"plugins": {
    "enable": ["eureka", "notify"],        only these, if any are named
    "disable": ["yaml"],                   all but these
    "require": ["backup"],                 the agent needs these
    "order": ["eureka"],                   these first, then the others
    "settings": {"backup": {"keep": 50}}
}
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec import inspect

from registry.errors import ConfigError

SETTINGS_KEY = "plugins.settings"


class PluginSelection(msgspec.Struct, frozen=True, kw_only=True):
    """The `plugins` section as written in the configuration."""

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
    known = [one.encode_name for one in msgspec.structs.fields(kind)]
    if unknown := [name for name in given if name not in known]:
        hint = f"available: {', '.join(known)}" if known else "the plugin has no settings"
        raise ConfigError(f"unknown key {unknown[0]!r}; {hint}", field=field)
    try:
        return msgspec.convert(_with_lists(given, inspect.type_info(kind)), kind, strict=True)
    except (msgspec.ValidationError, ValueError, TypeError) as error:
        reason, _, place = str(error).partition(" - at `$.")
        where = f"{field}.{place.rstrip('`')}" if place else field
        raise ConfigError(reason, field=where) from error


def _with_lists(value: object, wanted: inspect.Type) -> object:
    """Wrap an object in a list where the type expects a list.

    The configuration reader unwraps lists of one object, because HCL writes blocks that way.
    """
    match wanted, value:
        case inspect.Metadata(type=inner), _:
            return _with_lists(value, inner)
        case inspect.UnionType(types=(inner, inspect.NoneType())), _:
            return _with_lists(value, inner)
        case inspect.CollectionType(item_type=inspect.StructType()), Mapping():
            return _with_lists([value], wanted)
        case inspect.CollectionType(item_type=inner), list() as items:
            return [_with_lists(each, inner) for each in items]
        case inspect.DictType(value_type=inner), Mapping() as entries:
            return {name: _with_lists(each, inner) for name, each in entries.items()}
        case inspect.StructType(fields=fields), Mapping() as entries:
            types = {each.encode_name: each.type for each in fields}
            return {
                name: _with_lists(each, types.get(name, inspect.AnyType()))
                for name, each in entries.items()
            }
    return value
