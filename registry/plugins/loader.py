"""Loads the plugins that the configuration selects, and keeps them in their order."""

import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

import pluggy

from registry import __version__
from registry.errors import ConfigError, RegistryError
from registry.escapes import escape_bytes
from registry.plugins.discovery import OUR_PACKAGES, FoundPlugin, in_directories, installed
from registry.plugins.features import FeatureHook, implementations_in
from registry.plugins.hook_discovery import HOOK_NAMES, find_hooks
from registry.plugins.invoker import Bulkhead
from registry.plugins.record import BUILTIN, HookEvent, PluginRecord
from registry.plugins.settings import PluginSelection
from registry.plugins.threads import CLOSE_LIMIT_S
from registry.runtime.before_plugins import prepare_for_plugins
from registry.spelling import closest_name, did_you_mean
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.plugins")

#: The time limit for importing a plugin.
LOAD_LIMIT_S = 30.0


class LoadedPlugins:
    """The plugins of this process, each with its record and its hooks."""

    def __init__(self) -> None:
        #: Publishes hook calls and errors. The metrics subscribe later, because they are created
        #: after the plugins.
        self.events = Publisher[HookEvent]()
        # One manager per plugin: a call reaches only that plugin, and a registration that fails
        # half-way leaves nothing behind.
        self._managers: dict[str, pluggy.PluginManager] = {}
        self._records: dict[str, PluginRecord] = {}
        #: The modules of the built-in features, by name.
        self._features: dict[str, object] = {}
        #: Placeholder records for the features and plugins that the configuration turns off.
        self._disabled: dict[str, PluginRecord] = {}
        #: What the plugins contribute, by type. It is emptied when a plugin comes or goes.
        self._contributions: dict[type, list[Any]] = {}
        #: The names of plugins that the agent must not start without.
        self._required: Sequence[str] = ()
        #: The distribution of each installed plugin, by the plugin's name.
        self._packages: dict[str, str] = {}
        self._slow: set[Bulkhead] = set()

    @classmethod
    def load(
        cls,
        plugin_dirs: Sequence[Path] = (),
        selection: PluginSelection | None = None,
        *,
        builtins: Mapping[str, object],
    ) -> Self:
        """Find and load all plugins that `selection` wants. The others are not even imported.

        `builtins` are the built-in plugins by name. They are loaded first, and only
        `selection.disable` can exclude them.

        Raises `ConfigError` if a plugin directory does not exist, or if the selection names an
        unknown plugin. If a plugin fails to load, the error is only recorded.
        """
        prepare_for_plugins()
        plugins = cls()
        wanted = selection or PluginSelection()
        for name, plugin in builtins.items():
            if _wants_builtin(wanted, name):
                plugins.add(name, plugin, source=BUILTIN)
            else:
                plugins._note_disabled(name, BUILTIN, "")
        found = [*installed(), *in_directories([*plugin_dirs, *wanted.directories()])]
        plugins._packages = {each.name: each.package for each in found if each.package}
        names = [*(builtins.keys() - {BUILTIN}), *(each.name for each in found)]
        for key in ("enable", "require", "order"):
            for name in getattr(wanted, key):
                if name not in names:
                    raise plugins._unknown(name, names, f"plugins.{key}")
        plugins.load_found(found, wanted)
        return plugins

    def load_found(self, found: Iterable[FoundPlugin], selection: PluginSelection) -> None:
        """Load those of the plugins that `selection` wants. Errors are recorded, not raised."""
        for each in sorted(found, key=lambda each: selection.sort_key(each.name)):
            if selection.wants(each.name):
                self._load(each)
            else:
                self._note_disabled(each.name, each.source, each.version)

    def add(self, name: str, plugin: object, *, source: str = "", version: str = "") -> None:
        """Register a loaded module or object. Errors in its hooks are recorded, not raised."""
        record = self._record(name, source, version)
        self._register(record, plugin, find_hooks(plugin, record))

    def _register(
        self, record: PluginRecord, plugin: object, manager: pluggy.PluginManager | None
    ) -> None:
        if manager is None:
            return
        self._managers[record.name] = manager
        record.hooks = [hook for hook in HOOK_NAMES if hasattr(manager.hook, hook)]
        if record.source == BUILTIN:
            self._features[record.name] = plugin
            record.hooks += [each.hook.name for each in implementations_in(plugin)]
        self._contributions.clear()

    def narrow(self, selection: PluginSelection) -> None:
        """Remove the plugins that `selection` does not want, and sort the others in its order.

        `load` could not know the whole selection: part of it may be in a configuration file whose
        format only a plugin can read.
        """
        self._required = selection.require
        kept = {
            name: record
            for name, record in self._records.items()
            if record.source == BUILTIN and _wants_builtin(selection, name)
        }
        for name in sorted(self._records, key=selection.sort_key):
            if selection.wants(name):
                kept[name] = self._records[name]
            elif name not in kept:
                self._note_disabled(name, self._records[name].source, self._records[name].version)
        self._records = kept
        self._contributions.clear()

    def has(self, name: str) -> bool:
        """Whether this plugin was loaded, or has failed to load."""
        return name in self._records

    def disabled_features(self) -> list[str]:
        """The names of the built-in features that are turned off."""
        return [name for name, record in self._disabled.items() if record.source == BUILTIN]

    def selection_warnings(self, disable: Iterable[str]) -> Iterator[str]:
        """Yield a configuration warning for each name in `plugins.disable` that turns nothing off.

        It is no error: a plugin may be uninstalled before it is removed from the configuration.
        """
        known = sorted({*self._records, *self._disabled} - {BUILTIN})
        for name in disable:
            if name == BUILTIN:
                yield f"plugins.disable: {name!r} is the core and cannot be disabled"
            elif name not in known:
                hint = did_you_mean(closest_name(name, known)) or f"; available: {', '.join(known)}"
                yield f"plugins.disable: there is no feature or plugin {name!r}{hint}"

    def version_warnings(self) -> list[str]:
        """Return a sentence for each enabled plugin of ours whose version is not the agent's.

        Such a plugin stays loaded, because it may be the engine without which no server starts.
        """
        return [
            f"the plugin {name} has version {record.version}, but the agent has {__version__}"
            for name, record in self._records.items()
            if self._packages.get(name) in OUR_PACKAGES and record.version not in ("", __version__)
        ]

    def unmet_requirements(self) -> list[str]:
        """Return a sentence for each unmet requirement of the agent and its enabled plugins."""
        from registry.plugins import requirements  # imported here: most commands do not need it

        enabled = (package for name, package in self._packages.items() if self.has(name))
        return requirements.unmet_requirements(frozenset(enabled))

    def _unknown(self, name: str, names: Iterable[str], key: str) -> ConfigError:
        known = ", ".join(sorted(names)) or "none"
        return ConfigError(f"there is no plugin {name!r}; available: {known}", field=key)

    def close(self) -> None:
        """End the threads of all plugins. Waits at most `CLOSE_LIMIT_S` in total."""
        ending = [record.invoker.threads.begin_close() for record in self._records.values()]
        deadline = time.monotonic() + CLOSE_LIMIT_S
        for thread in ending:
            if thread is not None:
                thread.join(max(0.0, deadline - time.monotonic()))

    def records(self, hook: str) -> list[PluginRecord]:
        """The plugins that implement a hook, in order."""
        return [record for record in self._records.values() if hook in record.hooks]

    def hook_of(self, record: PluginRecord, hook: str) -> Callable[..., Any]:
        """The plugin's function for a hook that returns no list. It takes keyword arguments."""
        caller: Callable[..., list[Any]] = getattr(self._managers[record.name].hook, hook)

        def call(**arguments: Any) -> Any:
            results = caller(**arguments)
            return results[0] if results else None

        return call

    def from_features[**P, R](
        self, hook: FeatureHook[P, R], *args: P.args, **kwargs: P.kwargs
    ) -> list[R]:
        """Call a hook in each enabled feature that implements it, in order."""
        return [
            function(*args, **kwargs)
            for record in self.records(hook.name)
            for function in hook.functions_in(self._features[record.name])
        ]

    def _record(self, name: str, source: str, version: str) -> PluginRecord:
        unique = name
        number = 1
        while unique in self._records:
            number += 1
            unique = f"{name} ({number})"
        record = PluginRecord(
            unique, source, version, on_event=self.events.publish, slow=self._slow
        )
        self._records[unique] = record
        self._disabled.pop(unique, None)
        if number > 1:
            other = self._records[name].source
            logger.warning(
                "two plugins have the same name plugin=%s sources=%s, %s", name, other, source
            )
        return record

    def _note_disabled(self, name: str, source: str, version: str) -> None:
        logger.info("plugin disabled plugin=%s", name)
        self._disabled[name] = PluginRecord(name, source, version, on_event=self.events.publish)

    def _load(self, found: FoundPlugin) -> None:
        importing = PluginRecord(
            found.name, found.source, found.version, on_event=self.events.publish
        )
        record = self._record(found.name, found.source, found.version)

        def load() -> tuple[object, pluggy.PluginManager | None]:
            plugin = found.load()
            record.version = found.version or escape_bytes(str(getattr(plugin, "__version__", "")))
            return plugin, find_hooks(plugin, record)

        try:
            plugin, manager = importing.invoker.call_now("load", load, limit_s=LOAD_LIMIT_S)
        except RegistryError as error:
            if not importing.errors:  # the host has refused a thread
                importing.failed("load", str(error))
            record.error_times = importing.error_times
            record.errors_total = importing.errors_total
            record.load_errors["load"] = importing.errors[0].removeprefix("load: ")
            return
        finally:
            importing.invoker.threads.close()
        self._register(record, plugin, manager)
        logger.info(
            "plugin loaded plugin=%s version=%s source=%s", found.name, record.version, found.source
        )


def _wants_builtin(selection: PluginSelection, name: str) -> bool:
    return name == BUILTIN or name not in selection.disable
