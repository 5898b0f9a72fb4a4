"""Loads the plugins, and collects what their hooks contribute: check types, routes and so on."""

import difflib
import inspect
import logging
import time
from annotationlib import Format
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import GenericAlias, MethodType, ModuleType
from typing import Any, cast, override

import msgspec
import pluggy

from registry import __version__, hooks
from registry.acl.permissions import Permissions
from registry.acl.rules import NAMED, AclRule
from registry.errors import (
    ConfigError,
    PluginError,
    RegistryError,
    closest_name,
    did_you_mean,
    escape_bytes,
)
from registry.hooks.markers import PROJECT
from registry.plugin_api import Rule
from registry.plugins import isolation
from registry.plugins.applications import IsolatedRoute
from registry.plugins.calls import IsolatedCallHandler
from registry.plugins.discovery import OUR_PACKAGES, FoundPlugin, in_directories, installed
from registry.plugins.features import FeatureHook, implementations_in
from registry.plugins.fields import functions_error
from registry.plugins.front_ends import IsolatedFrontEnd
from registry.plugins.hook_options import options_error
from registry.plugins.invoker import Bulkhead
from registry.plugins.record import BUILTIN, HookEvent, PluginRecord
from registry.plugins.redacted_settings import redacted_settings
from registry.plugins.results import checked
from registry.plugins.self_checks import missing_self_check
from registry.plugins.server_protocols import IsolatedServerProtocol
from registry.plugins.service_sources import IsolatedSource
from registry.plugins.settings import SETTINGS_KEY, PluginSelection, read_settings
from registry.plugins.threads import CLOSE_LIMIT_S
from registry.values.reporting.publisher import Publisher

logger = logging.getLogger("registry.plugins")

#: Time limits at the start: for importing a plugin, and for asking it for a contribution.
LOAD_LIMIT_S = 30.0
COLLECT_LIMIT_S = 10.0

#: Hooks whose contributions are used only at the start of an agent. Contributions to all other
#: hooks are used as soon as their plugin is configured.
AT_START = frozenset({"registry_storage_engines"})

#: The hook whose contributions read the files that hold the settings.
FORMATS_HOOK = "registry_definition_sources"

HOOK_NAMES = [name for name in hooks.__all__ if name.startswith("registry_")]
_DECLARATIONS = {name: getattr(hooks, name) for name in HOOK_NAMES}
_LIST_HOOKS = {"registry_permissions", *(rule.hook for rule in isolation.RULES.values())}


class Plugins:
    """All plugins of this process. Create it with `load`. Contributions are cached."""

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
        self._contributions: dict[type, list[Any]] = {}
        #: The types of contributions that were requested so far. `configure` collects them again.
        self._used_kinds: list[type] = []
        #: (hook, plugin) -> what the hook returned, wrapped by `isolation` unless it is built in.
        self._isolated_items: dict[tuple[str, str], list[Any]] = {}
        #: Increases when contributions change because settings were added or removed.
        self.generation = 0
        #: The names of plugins that the agent must not start without.
        self._required: Sequence[str] = ()
        #: Each plugin's settings, by plugin name. None until the configuration has been read.
        self._settings: dict[str, msgspec.Struct] | None = None
        #: `plugins.settings` as written, for `get_settings` while the configuration is being read.
        self._previewed: Mapping[str, Any] = {}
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
    ) -> Plugins:
        """Find and load all plugins that `selection` wants. The others are not even imported.

        `builtins` are the built-in plugins by name. They are loaded first, and only
        `selection.disable` can exclude them.

        Raises `ConfigError` if a plugin directory does not exist, or if the selection names an
        unknown plugin. If a plugin fails to load, the error is only recorded.
        """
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
        self._register(record, plugin, _find_hooks(plugin, record))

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

    def running_names(self) -> list[str]:
        """The names of the plugins that are loaded and configured, except built-in ones."""
        return [
            name
            for name, record in self._records.items()
            if record.source != BUILTIN and name in self._managers and self.is_configured(record)
        ]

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

    # -- settings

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
            settings: T = self._records[name].invoker.call_now(
                "registry_settings",
                read_settings,
                name,
                kind,
                given,
                limit_s=COLLECT_LIMIT_S,
                allowed_errors=(ConfigError,),
            )
        except PluginError as error:
            raise ConfigError(error.reason, field=f"{SETTINGS_KEY}.{name}") from error
        return settings

    def configure(self, settings: Mapping[str, msgspec.Struct]) -> None:
        """Use the settings that `validated_settings` returned.

        Contributions of plugins that lost their settings are removed. Contributions of plugins that
        now have their settings are added. This calls plugins, so it may take a while. Until it
        returns, other threads see the old contributions.

        Raises `ConfigError` at the first call if a required plugin has failed.
        """
        is_running = self._settings is not None
        self._replace_settings(settings, is_running=is_running)
        self._collect_permissions()
        if self._required and not is_running:
            self._validate_required()

    def _collect_permissions(self) -> None:
        hook = "registry_permissions"
        for record in self.records(hook):
            rules = []
            if self.is_configured(record):
                rules = self._contribution(
                    hook, Rule, record, settings=self.settings_of(record.name)
                )
            record.permissions = Permissions(
                _acl_rule(rule, f"plugin {record.name}") for rule in rules
            )

    def declared_permissions(self, name: str) -> Permissions:
        """The permissions that a plugin declares with its current settings."""
        return self._records[name].permissions

    def _validate_required(self) -> None:
        self.collect_all()
        for name in self._required:
            record = self._records.get(name)
            if record is None:
                reason = "is not installed or is disabled"
            elif record.errors:
                reason = f"failed: {record.errors[0]}"
            elif not self.is_configured(record):
                reason = f"lacks settings: plugins.settings.{name}"
            else:
                continue
            raise ConfigError(f"the required plugin {name!r} {reason}", field="plugins.require")

    def _replace_settings(
        self, settings: Mapping[str, msgspec.Struct], *, is_running: bool
    ) -> None:
        before = self._configured_names()
        self._settings = dict(settings)
        after = self._configured_names()
        if before == after:
            return
        for record in self._records.values():
            if is_running and record.name in after - before:
                record.needs_restart = [hook for hook in record.hooks if hook in AT_START]
                if record.needs_restart:
                    text = "plugin needs a restart for some hooks plugin=%s hooks=%s"
                    logger.warning(text, record.name, ",".join(record.needs_restart))
            elif record.name not in after:
                record.needs_restart = []
        for hook, name in list(self._isolated_items):
            if name not in after:
                del self._isolated_items[hook, name]
        self._contributions = {kind: self._gather(kind) for kind in self._used_kinds}
        self.generation += 1

    @property
    def settings(self) -> dict[str, msgspec.Struct]:
        """All settings in use, by plugin."""
        return dict(self._settings or {})

    def needing_restart(self) -> dict[str, list[str]]:
        """By plugin, the hooks that need a restart because a reload added their settings."""
        records = self._records.values()
        return {each.name: list(each.needs_restart) for each in records if each.needs_restart}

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

    # -- life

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

    def contributions_of(self, hook: str, record: PluginRecord) -> list[Any]:
        """Return one plugin's contributions to a hook, which must have been collected already."""
        return list(self._isolated_items.get((hook, record.name), ()))

    def refuse(self, hook: str, contribution: object, reason: str) -> None:
        """Record that a contribution to a hook cannot be used."""
        for record in self.records(hook):
            if any(each is contribution for each in self.contributions_of(hook, record)):
                record.failed(hook, reason)

    # -- contributions

    def collect_all(self) -> None:
        """Collect the contributions to every hook. Errors are recorded."""
        for kind in isolation.RULES:
            self._collect(kind)

    def storage_engine(self, name: str) -> hooks.StorageEngine:
        """The engine with this name. Raises `ConfigError` with the known names if there is none."""
        engines = {engine.name: engine for engine in self.storage_engines()}
        if name not in engines:
            known = ", ".join(sorted(engines))
            raise ConfigError(
                f"there is no storage engine {name!r}; available: {known}", field="storage_engine"
            )
        return engines[name]

    def storage_engines(self) -> list[hooks.StorageEngine]:
        return self._collect(hooks.StorageEngine)

    def log_engines(self) -> list[hooks.LogEngine]:
        return self._collect(hooks.LogEngine)

    def check_type(self, key: str) -> hooks.CheckType | None:
        """The check type for the field `key` of a check definition."""
        return next((kind for kind in self.check_types() if kind.key == key), None)

    def check_types(self) -> list[hooks.CheckType]:
        return self._collect(hooks.CheckType)

    def definition_sources(self) -> list[hooks.DefinitionSource]:
        return self._collect(hooks.DefinitionSource)

    def service_transforms(self) -> list[isolation.IsolatedTransform]:
        return cast("list[isolation.IsolatedTransform]", self._collect(hooks.ServiceTransform))

    def service_sources(self) -> list[IsolatedSource]:
        return cast("list[IsolatedSource]", self._collect(hooks.ServiceSource))

    def watch_handler(self, key: str) -> hooks.WatchHandler | None:
        """The handler for the field `key` of a watch definition."""
        return next((handler for handler in self.watch_handlers() if handler.key == key), None)

    def watch_handlers(self) -> list[hooks.WatchHandler]:
        return self._collect(hooks.WatchHandler)

    def change_sinks(self) -> list[hooks.ChangeSink]:
        return self._collect(hooks.ChangeSink)

    def kv_validators(self) -> list[isolation.IsolatedValidator]:
        return cast("list[isolation.IsolatedValidator]", self._collect(hooks.KvValidator))

    def key_services(self) -> list[hooks.KeyService]:
        return self._collect(hooks.KeyService)

    def http_routes(self) -> list[IsolatedRoute]:
        return cast("list[IsolatedRoute]", self._collect(hooks.HttpRoute))

    def login_types(self) -> list[hooks.LoginType]:
        return self._collect(hooks.LoginType)

    def discovery_providers(self) -> list[hooks.DiscoveryProvider]:
        return self._collect(hooks.DiscoveryProvider)

    def ui_panels(self) -> list[isolation.IsolatedPanel]:
        """The UI panels of all plugins. Slugs must be unique only within one plugin."""
        return cast("list[isolation.IsolatedPanel]", self._collect(hooks.UiPanel))

    def front_ends(self) -> list[hooks.FrontEnd]:
        """The front ends of the built-in features."""
        found = self._collect(hooks.FrontEnd)
        return [each for each in found if not isinstance(each, IsolatedFrontEnd)]

    def isolated_front_ends(self) -> list[IsolatedFrontEnd]:
        """The front ends of all other plugins."""
        return [
            each for each in self._collect(hooks.FrontEnd) if isinstance(each, IsolatedFrontEnd)
        ]

    def leader_tasks(self) -> list[hooks.LeaderTask]:
        return self._collect(hooks.LeaderTask)

    def rollout_judges(self) -> list[hooks.RolloutJudge]:
        return self._collect(hooks.RolloutJudge)

    def self_checks(self) -> list[hooks.SelfCheck]:
        """The self-checks of all plugins. If a plugin's hook has failed, a check reports that."""
        hook = "registry_self_checks"
        found = self._collect(hooks.SelfCheck)
        for record in filter(self.is_configured, self.records(hook)):
            has_failed = any(
                each.startswith(hook) for each in (*record.load_errors, *record.errors)
            )
            if has_failed and not self.contributions_of(hook, record):
                found.append(missing_self_check(record.name, hook))
        return found

    def server_protocols(self) -> list[IsolatedServerProtocol]:
        return cast("list[IsolatedServerProtocol]", self._collect(hooks.ServerProtocol))

    def call_handlers(self) -> list[hooks.CallHandler]:
        """The call handlers of the built-in features."""
        found = self._collect(hooks.CallHandler)
        return [each for each in found if not isinstance(each, IsolatedCallHandler)]

    def isolated_call_handler(self, plugin: str, name: str) -> IsolatedCallHandler | None:
        """Return a third-party plugin's call handler, or None if it has no such handler."""
        for each in self._collect(hooks.CallHandler):
            if isinstance(each, IsolatedCallHandler) and (each.record.name, each.name) == (
                plugin,
                name,
            ):
                return each
        return None

    def cli_commands(self) -> list[hooks.CliCommand]:
        return self._collect(hooks.CliCommand)

    def report(self, *, with_disabled: bool = False) -> list[dict[str, Any]]:
        """All plugins as JSON data for `GET /v1/agent/plugins`, in the order of loading.

        `Settings` is null if a plugin has no settings, or if it lacks settings that it needs. In
        the second case `Configured` is false. Disabled plugins come last, and only with
        `with_disabled`.
        """
        redacted = self.redacted_settings()
        records = self._records | self._disabled if with_disabled else self._records
        return [
            {
                **record.report(),
                "Configured": self.is_configured(record),
                "Settings": redacted.get(record.name),
                "Disabled": record.name in self._disabled,
            }
            for record in records.values()
        ]

    # -- internals

    def _collect[T: msgspec.Struct](self, kind: type[T]) -> list[T]:
        """The contributions of this type by all plugins, in order."""
        if kind not in self._contributions:
            if kind not in self._used_kinds:
                self._used_kinds.append(kind)
            self._contributions[kind] = self._gather(kind)
        return list(self._contributions[kind])

    def _gather[T: msgspec.Struct](self, kind: type[T]) -> list[T]:
        """Collect all plugins' contributions of one type, wrap them, and reject duplicate names.

        A plugin's hook is called again only after its settings were removed and added back.
        """
        hook, isolate, name_format = isolation.RULES[kind]
        owners: dict[str, str] = {}
        collected: list[T] = []
        for record in filter(self.is_configured, self.records(hook)):
            if (hook, record.name) not in self._isolated_items:
                get_settings = partial(self._get_settings, record)
                given = self._contribution(hook, kind, record, get_settings=get_settings)
                if record.source != BUILTIN:
                    given = [isolate(each, record, hook) for each in given]
                self._isolated_items[hook, record.name] = given
            for item in self.contributions_of(hook, record):
                name = name_format.format(item=item, plugin=record.name)
                if name in owners:
                    record.failed(hook, f"{name!r} is already defined by {owners[name]}")
                else:
                    owners[name] = record.name
                    collected.append(item)
        return collected

    def _contribution[T: msgspec.Struct](
        self, hook: str, kind: type[T], record: PluginRecord, **arguments: Any
    ) -> list[T]:
        """Ask one plugin for its contributions. Empty if it fails or returns wrong types."""

        def items() -> list[Any]:
            # Consume the result within the call: it may be a generator, which runs plugin code.
            caller = getattr(self._managers[record.name].hook, hook)
            results = caller(**arguments)
            results += [None] * (len(caller.get_hookimpls()) - len(results))  # pluggy omits None
            return [item for each in results for item in checked(each, GenericAlias(list, kind))]

        try:
            given = record.invoker.call_now(
                hook, items, limit_s=COLLECT_LIMIT_S, allowed_errors=(ConfigError,)
            )
        except RegistryError as raised:
            record.load_errors[hook] = getattr(raised, "reason", str(raised))
            return []
        for item in given:
            # Features have other signatures.
            if record.source != BUILTIN and (error := functions_error(item)):
                record.failed_to_load(hook, error)
                return []
        record.load_errors.pop(hook, None)
        return list(given)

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
            return plugin, _find_hooks(plugin, record)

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


class _Manager(pluggy.PluginManager):
    @override
    def parse_hookimpl_opts(self, plugin: object, name: str) -> pluggy.HookimplOpts | None:
        """Look only at functions. pluggy would evaluate lazy objects such as Django's settings."""
        kind = type(inspect.getattr_static(plugin, name, None))
        may_be_function = kind is MethodType or hasattr(kind, "__get__")
        return super().parse_hookimpl_opts(plugin, name) if may_be_function else None


def _find_hooks(plugin: object, record: PluginRecord) -> pluggy.PluginManager | None:
    """Return a manager with the plugin's hooks, or record why there is none. May run its code."""
    manager = _Manager(PROJECT)
    manager.register(plugin, name=record.name)
    marked = {caller.name: caller for caller in manager.get_hookcallers(plugin) or ()}
    if isinstance(plugin, type) and any(map(_needs_instance, marked.values())):
        text = f"the entry point names the class {plugin.__name__}; name a module or an instance"
        record.failed_to_load("load", text)
        return None
    _record_hook_errors(plugin, marked, record)
    declared = [hook for hook in HOOK_NAMES if hook in marked]
    for hook in declared:
        if reason := options_error(marked[hook], returns_list=hook in _LIST_HOOKS):
            record.failed_to_load("load", reason)
            return None
    # Declare only the hooks that this plugin implements. Declaring all takes milliseconds.
    if declared:
        module = ModuleType(hooks.__name__)
        vars(module).update({hook: _DECLARATIONS[hook] for hook in declared})
        try:
            manager.add_hookspecs(module)  # compares the plugin's arguments with the hooks'
        except pluggy.PluginValidationError as error:
            record.failed_to_load("load", _last_line(error))
            return None
    return manager


def _needs_instance(caller: pluggy.HookCaller) -> bool:
    functions = (each.function for each in caller.get_hookimpls())
    return any(
        "self" in inspect.signature(each, annotation_format=Format.STRING).parameters
        for each in functions
    )


def _record_hook_errors(
    plugin: object, marked: Mapping[str, pluggy.HookCaller], record: PluginRecord
) -> None:
    """Record likely mistakes: unknown hook names, and hook functions without the decorator."""
    functions = [each.function for caller in marked.values() for each in caller.get_hookimpls()]
    for name, caller in marked.items():
        if name not in HOOK_NAMES and not all(each.optionalhook for each in caller.get_hookimpls()):
            near = difflib.get_close_matches(name, HOOK_NAMES, 1)
            hint = f"; did you mean {near[0]}?" if near else ""
            record.failed_to_load(name, f"there is no hook of this name{hint}")
    of_features = [each.hook.name for each in implementations_in(plugin)]
    if record.source != BUILTIN:
        for name in of_features:
            record.failed(name, "only built-in features may implement this hook")
    else:
        for name in set(dir(plugin)) - {*HOOK_NAMES, *marked}:
            if name.startswith("registry_") and callable(getattr(plugin, name)):
                record.failed(name, "lacks the decorator of its hook, so never called")
    for name in HOOK_NAMES:
        function = getattr(plugin, name, None)
        # An imported declaration is not an implementation: `from registry.hooks import *`.
        if callable(function) and function not in (*functions, getattr(hooks, name)):
            record.failed_to_load(name, "not marked with @hookimpl, so never called")
    if not (marked or of_features or record.load_errors):
        record.failed_to_load("load", f"implements no hook; {_advice_without_hooks(plugin)}")


def _advice_without_hooks(plugin: object) -> str:
    for name in dir(plugin):
        value = inspect.getattr_static(plugin, name, None)
        # Not `isinstance`, which would evaluate a lazy object.
        kind = cast("type", value) if issubclass(type(value), type) else type(value)
        if any(hook in vars(base) for base in kind.__mro__ for hook in HOOK_NAMES):
            return f"move the hooks out of the class {kind.__name__}, and make them plain functions"
    return "a helper module needs a leading _"


def _last_line(error: Exception) -> str:
    """The last line of a pluggy error, which says what is wrong."""
    return " ".join(str(error).split("\n")[-1].split())


def _acl_rule(rule: Rule, policy: str) -> AclRule:
    is_prefix = rule.name is None and rule.resource in (*NAMED, "secret")
    return AclRule(rule.resource, rule.name or rule.prefix, is_prefix, rule.access, policy)
