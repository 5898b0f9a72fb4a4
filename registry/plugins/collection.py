"""Collects what the hooks of the plugins contribute: check types, routes and so on."""

import logging
from collections.abc import Mapping
from functools import partial
from types import GenericAlias
from typing import Any, cast

import msgspec

from registry import hooks
from registry.acl.permissions import Permissions
from registry.acl.rules import NAMED, AclRule
from registry.errors import (
    ConfigError,
    RegistryError,
)
from registry.plugin_api import Rule
from registry.plugins import isolation
from registry.plugins.applications import IsolatedRoute
from registry.plugins.calls import IsolatedCallHandler
from registry.plugins.configured import ConfiguredPlugins, ask
from registry.plugins.fields import functions_error
from registry.plugins.front_ends import IsolatedFrontEnd
from registry.plugins.record import BUILTIN, PluginRecord
from registry.plugins.results import checked
from registry.plugins.self_checks import missing_self_check
from registry.plugins.server_protocols import IsolatedServerProtocol
from registry.plugins.service_sources import IsolatedSource

logger = logging.getLogger("registry.plugins")


#: Hooks whose contributions are used only at the start of an agent. Contributions to all other
#: hooks are used as soon as their plugin is configured.
AT_START = frozenset({"registry_storage_engines"})

#: The hook whose contributions read the files that hold the settings.
FORMATS_HOOK = "registry_definition_sources"


class Plugins(ConfiguredPlugins):
    """All plugins of this process. Create it with `load`. Contributions are cached."""

    def __init__(self) -> None:
        super().__init__()
        #: The types of contributions that were requested so far. `configure` collects them again.
        self._used_kinds: list[type] = []
        #: (hook, plugin) -> what the hook returned, wrapped by `isolation` unless it is built in.
        self._isolated_items: dict[tuple[str, str], list[Any]] = {}
        #: Increases when contributions change because settings were added or removed.
        self.generation = 0

    # -- settings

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

    def needing_restart(self) -> dict[str, list[str]]:
        """By plugin, the hooks that need a restart because a reload added their settings."""
        records = self._records.values()
        return {each.name: list(each.needs_restart) for each in records if each.needs_restart}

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

    def collect_of_third_parties(self) -> None:
        """Like `collect_all`, but skips the hooks that only built-in plugins implement.

        It finds the same errors of other plugins, and spares the imports of most features.
        """
        for kind, (hook, _, _) in isolation.RULES.items():
            if any(each.source != BUILTIN for each in self.records(hook)):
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
            given = ask(record, hook, items)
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


def _acl_rule(rule: Rule, policy: str) -> AclRule:
    is_prefix = rule.name is None and rule.resource in (*NAMED, "secret")
    return AclRule(rule.resource, rule.name or rule.prefix, is_prefix, rule.access, policy)
