"""Applies a new configuration to a running agent, after all of it was validated.

`registry reload`, SIGHUP, `PUT /v1/agent/reload` and edited files all use this. Reading and
validating run in a thread; `registry.agent.files` decides what applies if a file is faulty.
"""

import asyncio
import logging
import time
from asyncio import sleep
from base64 import b64decode
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from registry.agent.facade import AgentFacade
from registry.agent.files.definition_validator import DefinitionValidator
from registry.agent.files.last_good import store_versions
from registry.agent.files.protections import store_protections
from registry.agent.files.reports import (
    blocked_files,
    broken_plugins,
    failing_watches,
    watch_places,
)
from registry.agent.files.selection import FileSelection
from registry.agent.local.anti_entropy import AntiEntropy
from registry.agent.local.definition_records import service_checks
from registry.agent.process.host import host_errors
from registry.agent.process.logs import set_level
from registry.agent.process.startup import AgentStartup
from registry.agent.process.systemd import Systemd
from registry.agent.records import FROM_FILE
from registry.agent.storage_engine import validate_storage_engine
from registry.agent.watches.manager import Watches
from registry.config.definition_bodies import transformed
from registry.config.definition_rules import with_minimums
from registry.config.edits import edits
from registry.config.error_collector import ErrorCollector, MissingOnHost
from registry.config.files import ConfigSource, FileFault, Unreadable
from registry.config.loader import (
    LoadedConfig,
    file_formats,
    in_builtin_formats,
)
from registry.config.log_levels import level_of
from registry.config.protections import Protections
from registry.config.reload_plan import (
    ReloadItem,
    ReloadReport,
    plan_reload,
    reloaded_config,
    validate_automatic_reload,
)
from registry.config.skipped_files import PLUGIN_SUFFIXES
from registry.config.values import AgentConfig
from registry.errors import ConfigError, RegistryError, Rejected
from registry.plugins.collection import FORMATS_HOOK
from registry.plugins.discovery import in_directories
from registry.plugins.lifecycle import Lifecycle
from registry.plugins.settings import PluginSelection
from registry.runtime.keyed_tasks import KeyedTasks
from registry.values.catalog import fold
from registry.values.definitions import ServiceDefinition
from registry.values.text.durations import SECOND
from registry.values.text.quote import quote

logger = logging.getLogger("registry.agent")

#: Limits the retries if the reload that should remove an empty file's definitions fails.
_DELETION_PAUSE_S_MIN = 1.0
#: The beginnings of the keys that may name a plugin, or something that a plugin adds.
_KEYS_FOR_PLUGINS = (
    *("plugins", "storage_engine", "secrets.key_service", "retry_join"),
    *("service", "check", "watch"),
)


class Reloader:
    """Holds the current configuration and replaces it. Reloads run one at a time.

    `on_config` and `on_plugins` update the other parts of the agent, after the keys or the
    contributions of plugins have changed.
    """

    def __init__(
        self,
        startup: AgentStartup,
        facade: AgentFacade,
        sync: AntiEntropy,
        watches: Watches,
        lifecycle: Lifecycle,
        systemd: Systemd,
        on_config: Callable[[], None],
        on_plugins: Callable[[], None],
        gossip_keys: Callable[[], Sequence[bytes]],
        data_dir: Path | None,
    ) -> None:
        self._data_dir = data_dir
        self._gossip_keys = gossip_keys
        self._flags = startup.flags
        self._plugins = startup.plugins
        self._started = startup.loaded
        self.loaded = self._started
        self._facade = facade
        self._sync = sync
        self._watches = watches
        self._lifecycle = lifecycle
        self._systemd = systemd
        self._on_config = on_config
        self._on_plugins = on_plugins
        self._plugin_generation = self._plugins.generation
        self._reloading = asyncio.Lock()
        self._watching = KeyedTasks(self._follow_edits)
        self._edited = asyncio.Event()
        #: The hooks of each plugin that need a restart, as reported by the last reload.
        self._reported: dict[str, list[str]] = {}
        self._logged_faults: set[str] = set()
        self._faults: Sequence[FileFault] = ()
        watches.failing_changed.subscribe(lambda _: self._tell_leader())

    async def start(self) -> None:
        """Store and report the state of the files with which the agent has started."""
        await self._note_files(self.loaded)

    async def run(self, wanted: asyncio.Event) -> None:
        """Reload after each edit, and each time that `wanted` is set, until cancelled."""
        self._watch_files()
        self._tell_leader()  # the start has called further hooks of the plugins
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watching.run())
            group.create_task(self._reload_after_edits())
            while True:
                await wanted.wait()
                wanted.clear()
                await self._try_reload(only_if_changed=False)

    def _watch_files(self) -> None:
        paths = self.loaded.watched
        certificates = tuple(self.loaded.certificates)
        files = ((), paths + certificates) if self._flags.config_format else (paths, certificates)
        self._watching.replace({"files": files} if any(files) else {})

    async def _follow_edits(self, files: tuple[Sequence[str], Sequence[str]]) -> None:
        paths, any_suffix = files
        # Request one reload, to catch edits made before the watcher starts. That reload runs only
        # once `edits` below is watching, so no edit is missed.
        self._edited.set()
        async for names in edits(paths, self._watched_suffixes, any_suffix):
            logger.info("configuration was edited: files=[%s]", " ".join(sorted(names)))
            self._edited.set()

    def _watched_suffixes(self) -> set[str]:
        """Include likely suffixes without a reader, so that a new file gets its warning at once."""
        return {*file_formats(self._plugins), *PLUGIN_SUFFIXES, ".conf", ".txt"}

    async def _reload_after_edits(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._until_deletion_s()):
                    await self._edited.wait()
            if (config := self._facade.config).auto_reload_config:
                # Wait a moment, so that related edits, like a certificate and its key, are loaded
                # together.
                await sleep(config.auto_reload_config_coalesce_interval_ns / SECOND)
            self._edited.clear()
            await self._try_reload(only_if_changed=True)

    def _until_deletion_s(self) -> float | None:
        """Return the time until an empty file counts as deleted, or None if there is none."""
        times_s = self.loaded.files.half_written.values()
        if not times_s or not self.loaded.watched:
            return None
        return max(min(times_s) - time.monotonic(), _DELETION_PAUSE_S_MIN)

    async def _try_reload(self, *, only_if_changed: bool) -> None:
        try:
            await self.reload(only_if_changed=only_if_changed)
        except ConfigError:
            pass  # `_report` has logged it
        except RegistryError as error:
            logger.error("reload failed, nothing was changed: error=%s", error)

    async def reload(self, *, only_if_changed: bool = False) -> ReloadReport:
        """Read the configuration again and apply the changes that need no restart.

        A requested reload always reads the certificates again. An automatic reload after an edit
        (`only_if_changed`) reads them only if they are watched and have changed. Raises
        `ConfigError` that names file, line and key; the other files' definitions still apply.
        """
        async with self._reloading:
            with nullcontext() if only_if_changed else self._systemd.reloading():
                if not only_if_changed:
                    self._logged_faults.clear()
                report = await self._reload(only_if_changed)
                ErrorCollector(self.loaded.files.errors).raise_any()
            return report

    async def _reload(self, only_if_changed: bool) -> ReloadReport:
        before = self._plugins.settings
        try:
            new, has_valid_settings = await self._read(only_if_changed)
            self._accept_rotated(new.config.encrypt)
            report = plan_reload(self.loaded, new)
            if only_if_changed and not report.items and _runs_alike(new, self.loaded):
                self.loaded = new
                await self._note_files(new)
                return report
            for warning in new.warnings:
                if warning not in self.loaded.warnings:
                    logger.warning("%s", warning)
            is_renewal = new.certificates != self.loaded.certificates
            all_parts = has_valid_settings and (is_renewal or not only_if_changed)
            await self._apply(new, all_parts=all_parts, is_requested=not only_if_changed)
        except BaseException as error:
            self._facade.reloads.has_failed = True
            if isinstance(error, ConfigError):
                stops_start = await asyncio.to_thread(self._would_fail_to_start)
                fault = FileFault(tuple(error.errors), "no edit is applied", (), stops_start)
                self._report([fault])
            await self._configure_plugins(before)
            raise
        if not only_if_changed:
            self._watches.rerun_failed()
        after = new.plugin_settings
        if after != before:
            changed = {name for name in after if after[name] != before.get(name)}
            await self._lifecycle.settings_changed(changed)
        report = replace(report, items=(*report.items, *self._plugins_needing_restart()))
        # The next reload compares with this configuration, so a change that needs a restart is
        # reported only once.
        self.loaded = new
        self._watch_files()
        await self._note_files(new)
        self._facade.reloads.pending_restart = pending = self._needing_restart()
        self._sync.report_pending_restart(pending)
        waiting = {item.text() for item in report.items if item.outcome == "needs restart"}
        for line in report.lines():
            logger.log(logging.WARNING if line in waiting else logging.INFO, "reload: %s", line)
        if pending:
            logger.warning("reload: a restart is pending for: %s", ", ".join(pending))
        return replace(report, pending_restart=pending)

    async def rerun_transforms(self, service_id: str) -> bool:
        """See `registry.plugin_api.LocalServices.rerun_transforms`."""
        local = self._facade.local
        async with self._reloading:
            loaded = self.loaded
            given = loaded.untransformed.get(key := fold(service_id))
            if given is None or not local.is_from_file(service_id):
                return False
            new = await self._transformed(given, service_id)
            services = tuple(new if fold(it.id or it.name) == key else it for it in loaded.services)
            try:
                await local.files.apply(
                    services, loaded.checks, loaded.files.placeholder_checks, only=service_id
                )
            except ConfigError as error:
                raise Rejected(f"the transformed service is not valid: {error}") from error
            self.loaded = replace(loaded, services=services)
            return True

    async def _transformed(self, given: ServiceDefinition, service_id: str) -> ServiceDefinition:
        """Raises `Rejected` if a transform fails, or if its result would touch another service."""
        transforms, types = self._plugins.service_transforms(), self._plugins.check_types()
        new = await transformed(transforms, given, "file", types, skips_failed=False)
        if fold(new.id or new.name) != fold(service_id):
            raise Rejected(f"a transform has changed the id of the service {quote(service_id)}")
        for check in service_checks(new):
            other = self._facade.local.check(check.id)
            if other and fold(other.service_id) != fold(service_id):
                raise Rejected(f"the id of its check {quote(check.id)} is in use")
        checks = (with_minimums(each, self._facade.config)[0] for each in new.checks)
        return replace(new, checks=tuple(checks))

    async def _note_files(self, loaded: LoadedConfig) -> None:
        faults = loaded.files.faults
        # The next start may accept what this process cannot: scripts, or the keys of a new plugin.
        may_start = any(each.stops_start for each in faults)
        if may_start and not await asyncio.to_thread(self._would_fail_to_start):
            faults = tuple(
                replace(it, stops_start=False, awaits_restart=it.stops_start) for it in faults
            )
        self._report(faults)
        if self._data_dir and self._flags.paths:
            await asyncio.to_thread(self._store, self._data_dir, loaded)

    def _store(self, data_dir: Path, loaded: LoadedConfig) -> None:
        store_protections(data_dir, self._protections())
        store_versions(data_dir, loaded.files.versions)

    def _protections(self) -> Protections:
        """Return the protections that are in effect."""
        return self._started.protections.after_reload(self.loaded.protections)

    def _report(self, faults: Sequence[FileFault]) -> None:
        """Tell the leader of the faulty files, and log the errors that are new."""
        self._facade.reloads.has_failed = bool(faults)
        self._faults = faults
        self._tell_leader()
        errors = [str(error) for fault in faults for error in fault.errors]
        for error in errors:
            if error not in self._logged_faults:
                logger.error("reload failed for a faulty file: error=%s", error)
        self._logged_faults = set(errors)

    def _tell_leader(self) -> None:
        plugins = broken_plugins(self._plugins.load_errors())
        watches = failing_watches(self._watches.failing, self.loaded)
        files = blocked_files((*self._faults, *self.loaded.files.unclear))
        self._sync.report_files((*plugins, *files, *watches))
        self._sync.report_failed_watches(watch_places(self._watches.failed, self.loaded))

    def validate_files(self) -> None:
        """Raise `ConfigError` if the files or the host would fail a start. It changes nothing."""
        selection = FileSelection(self._flags, self._plugins, known=self._known(after_edit=False))
        has_new_plugins = self._has_new_plugins(selection.plugin_selection())
        try:
            settings = selection.settings()
            config = settings.config
            selection.definitions(settings, self._validator(config))
            host_errors(config).raise_any()
            validate_storage_engine(config, self._plugins)
        except ConfigError as error:
            # Only a new process knows a new plugin's keys. `ok-to-stop` tries a server's start.
            if not (has_new_plugins and all(map(_may_need_plugin, error.errors))):
                raise

    def _has_new_plugins(self, wanted: PluginSelection) -> bool:
        """Whether a start would load further plugins from directories. Raises `ConfigError`."""
        found = in_directories([*map(Path, self._flags.plugin_dirs), *wanted.directories()])
        return any(wanted.wants(it.name) and not self._plugins.has(it.name) for it in found)

    def _would_fail_to_start(self) -> bool:
        try:
            self.validate_files()
        except ConfigError:
            return True
        return False

    def _accept_rotated(self, key: str) -> None:
        """Do not report a changed `encrypt` as needing a restart if the keyring has that key."""
        if key != self._started.config.encrypt and b64decode(key) in self._gossip_keys():
            self._started, self.loaded = (
                replace(each, config=replace(each.config, encrypt=key))
                for each in (self._started, self.loaded)
            )

    async def _read(self, after_edit: bool) -> tuple[LoadedConfig, bool]:
        """Read the files and configure the plugins. Also returns whether the settings are valid.

        If they are not, the result has the old settings with the definitions of the good files.
        """
        before = self._plugins.settings
        files = await asyncio.to_thread(self._select, after_edit)
        try:
            # After an edit of definitions only, the other keys are not validated again.
            settings = self.loaded
            if not (after_edit and await asyncio.to_thread(files.has_settings_of, settings)):
                if await asyncio.to_thread(self._enable_plugins, files):
                    files = await asyncio.to_thread(self._select)
                settings = await asyncio.to_thread(files.settings, self._protections())
                if after_edit:
                    validate_automatic_reload(self._facade.config, settings.config)
                await self._configure_plugins(settings.plugin_settings)
            validator = self._validator(reloaded_config(self._facade.config, settings.config))
            return await asyncio.to_thread(files.definitions, settings, validator), True
        except ConfigError as error:
            await self._configure_plugins(before)
            if self._plugins.readers_of_settings(FORMATS_HOOK):  # they saw the refused settings
                files = await asyncio.to_thread(self._select)
            validator = self._validator(self._facade.config)
            return await asyncio.to_thread(files.definitions, self.loaded, validator, error), False

    def _select(self, after_edit: bool = False) -> FileSelection:
        known = self._known(after_edit=after_edit)
        return FileSelection(self._flags, self._plugins, self.loaded.files, known)

    def _known(self, *, after_edit: bool) -> Mapping[str, ConfigSource]:
        """Return the files that need no parsing while their texts are the same.

        A plugin's parser may depend on more than the text, so only an automatic reload skips it.
        """
        versions = self.loaded.files.versions
        return versions if after_edit else in_builtin_formats(self._flags, versions)

    def _validator(self, config: AgentConfig) -> DefinitionValidator:
        # Copy the records first, because `validate_files` calls this outside the event loop.
        services = self._facade.local.services.copy()
        checks = self._facade.local.checks.copy()
        registered = {fold(key) for key, each in services.items() if each.source != FROM_FILE}
        return DefinitionValidator(
            config,
            self._plugins,
            lambda service_id: fold(service_id) in registered,
            {key: each.definition for key, each in checks.items()},
            self.loaded.watches,
        )

    def _enable_plugins(self, files: FileSelection) -> bool:
        """Return whether plugins have got settings, so that the files must be read again."""
        # Enable the plugins whose required settings have just been added. The files may
        # contain keys that only these plugins know. File formats need their new settings now too.
        selection = files.plugin_selection()
        active = self._plugins.settings
        formats = {each.name for each in self._plugins.readers_of_settings(FORMATS_HOOK)}
        kept = active.keys() - formats
        with suppress(ConfigError):  # reported in full with the settings
            judged = self._plugins.validated_settings(selection.settings)
            if new := {name: each for name, each in judged.items() if name not in kept}:
                self._plugins.configure(active | new)
                return True
        return False

    def _needing_restart(self) -> tuple[str, ...]:
        """Return all changes since the start that need a restart."""
        items = plan_reload(self._started, self.loaded).items
        keys = (item.name for item in items if item.outcome == "needs restart")
        return (*keys, *(f"plugin {name}" for name in sorted(self._reported)))

    def _plugins_needing_restart(self) -> list[ReloadItem]:
        """Return newly enabled plugins with hooks that need a restart; each is reported once."""
        reported, self._reported = self._reported, self._plugins.needing_restart()
        return [
            ReloadItem("plugin", name, "added", "needs restart", ", ".join(hooks))
            for name, hooks in self._reported.items()
            if name not in reported
        ]

    async def _configure_plugins(self, settings: Mapping[str, msgspec.Struct]) -> None:
        """Apply settings. A plugin is enabled if it has the settings that it requires."""
        await asyncio.to_thread(self._plugins.configure, settings)  # in a thread: plugins may block
        if self._plugins.generation != self._plugin_generation:
            self._plugin_generation = self._plugins.generation
            self._on_plugins()

    async def _apply(self, new: LoadedConfig, *, all_parts: bool, is_requested: bool) -> None:
        old = self.loaded
        facade = self._facade
        # A plugin's handler depends on the plugin's settings, and on files that only it knows.
        keeps_handlers = not is_requested and new.plugin_settings == old.plugin_settings
        # The steps that can fail come first.
        watches = None
        if all_parts or new.watches != old.watches or not keeps_handlers:
            watches = await self._watches.prepare(new.watches, keeps_handlers=keeps_handlers)
        await facade.local.files.apply(new.services, new.checks, new.files.placeholder_checks)
        self._sync.files_edited()
        if all_parts or new.config != old.config:
            config = facade.config = reloaded_config(facade.config, new.config)
            facade.acl.tokens.configure(config.acl)
            facade.local.reconfigure(config)
            self._sync.reconfigure(config)
            set_level(level_of(config.log_level), facade.process.log_tap)
            telemetry = config.telemetry
            facade.metrics.set_filters(telemetry.prefix_filter, telemetry.filter_default)
            self._on_config()
        if watches is not None:
            self._watches.replace(watches)


def _may_need_plugin(error: ConfigError) -> bool:
    """Whether a plugin that is not loaded yet could remove this error."""
    if isinstance(error, Unreadable | MissingOnHost):
        return False
    return (error.field or "").startswith(_KEYS_FOR_PLUGINS)


def _runs_alike(new: LoadedConfig, old: LoadedConfig) -> bool:
    """Whether the parts that `plan_reload` does not fully compare are equal."""
    return (
        new.watched == old.watched
        and new.plugin_settings == old.plugin_settings
        and new.warnings == old.warnings
        and new.checks == old.checks
        and new.files.placeholder_checks == old.files.placeholder_checks
    )
