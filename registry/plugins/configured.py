"""The settings of the loaded plugins: which they have, and which plugins lack theirs."""

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from registry.errors import (
    ConfigError,
    PluginError,
)
from registry.plugins.loader import LoadedPlugins
from registry.plugins.record import BUILTIN, PluginRecord
from registry.plugins.redacted_settings import redacted_settings
from registry.plugins.settings import SETTINGS_KEY, read_settings

logger = logging.getLogger("registry.plugins")

#: The time limit for asking a plugin for its settings or for a contribution.
COLLECT_LIMIT_S = 10.0


def ask(record: PluginRecord, hook: str, function: Callable[[], Any]) -> Any:
    """Run the code of a plugin's hook in its thread. Raises `PluginError` or its `ConfigError`."""
    return record.invoker.call_now(
        hook, function, limit_s=COLLECT_LIMIT_S, allowed_errors=(ConfigError,)
    )


class ConfiguredPlugins(LoadedPlugins):
    """The plugins of this process, with their settings."""

    def __init__(self) -> None:
        super().__init__()
        #: Each plugin's settings, by plugin name. None until the configuration has been read.
        self._settings: dict[str, msgspec.Struct] | None = None
        #: `plugins.settings` as written, for `get_settings` while the configuration is being read.
        self._previewed: Mapping[str, Any] = {}

    def validated_settings(self, given: Mapping[str, Any]) -> dict[str, msgspec.Struct]:
        """Convert `plugins.settings` to the plugins' own types, without using the result yet.

        Raises `ConfigError` with the plugin and the key. A plugin without settings in `given` gets
        its defaults. The plugin is left out if its defaults are incomplete or invalid.
        """
        types = {
            record.name: self._settings_type(record)
            for record in self._records.values()
            if "registry_settings" in record.hooks
        }
        for name in given:
            if name in self._disabled or name in self.load_errors():
                continue  # its settings must not stop the agent
            if name not in self._records:
                raise self._unknown(name, self._records.keys() - {BUILTIN}, SETTINGS_KEY)
            if name not in types:
                raise ConfigError("this plugin has no settings", field=f"{SETTINGS_KEY}.{name}")
        judged = {}
        for name, kind in types.items():
            if kind is None:
                continue
            if name in given:
                judged[name] = self._read_settings(name, kind, given[name])
            else:
                with suppress(ConfigError):
                    judged[name] = self._read_settings(name, kind, {})
        return judged

    def _read_settings[T: msgspec.Struct](self, name: str, kind: type[T], given: object) -> T:
        """Convert settings in the plugin's thread, because their `__post_init__` is its code."""
        try:
            settings: T = ask(
                self._records[name], "registry_settings", partial(read_settings, name, kind, given)
            )
        except PluginError as error:
            raise ConfigError(error.reason, field=f"{SETTINGS_KEY}.{name}") from error
        return settings

    @property
    def settings(self) -> dict[str, msgspec.Struct]:
        """All settings in use, by plugin."""
        return dict(self._settings or {})

    def _configured_names(self) -> set[str]:
        return {name for name, record in self._records.items() if self.is_configured(record)}

    def settings_of(self, name: str) -> msgspec.Struct | None:
        """The plugin's settings in use, or None."""
        return (self._settings or {}).get(name)

    def readers_of_settings(self, *hook_names: str) -> list[PluginRecord]:
        """The plugins that take the argument `get_settings` in one of these hooks."""
        return [
            record
            for hook in hook_names
            for record in self.records(hook)
            for function in getattr(self._managers[record.name].hook, hook).get_hookimpls()
            if "get_settings" in function.argnames
        ]

    def preview_settings(self, given: Mapping[str, Any]) -> None:
        """Let `get_settings` answer from this `plugins.settings` until `configure` is called."""
        self._previewed = given

    def _get_settings(self, record: PluginRecord) -> msgspec.Struct:
        """The hooks' argument `get_settings`. Raises `ConfigError` if the plugin lacks settings."""
        if "registry_settings" not in record.hooks:
            raise TypeError("get_settings needs the hook registry_settings")
        if (settings := self.settings_of(record.name)) is not None:
            return settings
        if self._settings is None and (kind := self._settings_type(record)):
            return read_settings(record.name, kind, self._previewed.get(record.name, {}))
        raise ConfigError("the plugin lacks its settings", field=f"{SETTINGS_KEY}.{record.name}")

    def redacted_settings(self) -> dict[str, dict[str, Any]]:
        """All settings in use by plugin, as JSON data without secrets."""
        redacted = {}
        for name, settings in (self._settings or {}).items():
            try:
                redacted[name] = redacted_settings(settings)
            except Exception as error:  # the report must not fail because of one plugin
                logger.warning("settings cannot be shown plugin=%s error=%s", name, error)
        return redacted

    def is_configured(self, record: PluginRecord) -> bool:
        """Return False while the plugin lacks settings that it needs."""
        if "registry_settings" not in record.hooks or self._settings is None:
            return True
        return record.name in self._settings

    def _settings_type(self, record: PluginRecord) -> type[msgspec.Struct] | None:
        hook = "registry_settings"
        try:
            kind = record.invoker.call_now(
                hook, self.hook_of(record, hook), limit_s=COLLECT_LIMIT_S
            )
        except PluginError as error:
            record.load_errors[hook] = error.reason
            return None
        if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
            record.load_errors.pop(hook, None)
            return kind
        record.failed_to_load(hook, f"returned {kind!r}, expected a subclass of msgspec.Struct")
        return None

    def running_names(self) -> list[str]:
        """The names of the plugins that are loaded and configured, except built-in ones."""
        return [
            name
            for name, record in self._records.items()
            if record.source != BUILTIN and name in self._managers and self.is_configured(record)
        ]

    def load_errors(self) -> dict[str, ConfigError]:
        """Return an error for each enabled plugin that could not be loaded, by its name.

        A plugin counts if its import failed, or a hook that says what it provides. To have all of
        those hooks tried, call `collect_all` first.
        """
        return {
            name: ConfigError(
                f"the plugin {name} cannot be loaded ({reason}); "
                "repair it, or list it in plugins.disable and remove its checks and watches"
            )
            for name, record in self._records.items()
            for hook, reason in record.load_errors.copy().items()
            if hook == "registry_settings" or self.is_configured(record)
        }
