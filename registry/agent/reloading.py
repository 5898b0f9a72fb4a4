"""Applies a new configuration to a running agent, after all of it was validated.

`registry reload`, SIGHUP, `PUT /v1/agent/reload` and edited files all use this. Reading and
validating run in a thread; an error there changes nothing. Source: compatibility.md, section 4.3.
"""

from __future__ import annotations

import asyncio
import logging
from asyncio import sleep
from base64 import b64decode
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext, suppress

import msgspec
from msgspec.structs import replace

from registry.agent.facade import AgentFacade
from registry.agent.local.anti_entropy import AntiEntropy
from registry.agent.process.host import host_errors
from registry.agent.process.logs import set_level
from registry.agent.process.startup import AgentStartup
from registry.agent.process.systemd import Systemd
from registry.agent.storage_engine import validate_storage_engine
from registry.agent.watches.runner import Watches
from registry.config.edits import edits
from registry.config.loading import (
    LoadedConfig,
    file_formats,
    load_flags,
    plugin_selection,
    reload_definitions,
)
from registry.config.log_levels import level_of
from registry.config.reload_plan import ReloadItem, ReloadReport, plan_reload, reloaded_config
from registry.config.skipped_files import PLUGIN_SUFFIXES
from registry.errors import ConfigError, RegistryError
from registry.plugins.lifecycle import Lifecycle
from registry.runtime.keyed_tasks import KeyedTasks
from registry.values.durations import SECOND

logger = logging.getLogger("registry.agent")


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
    ) -> None:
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
        self._on_config, self._on_plugins = on_config, on_plugins
        self._plugin_generation = self._plugins.generation
        self._reloading = asyncio.Lock()
        self._watching = KeyedTasks(self._follow_edits)
        self._edited = asyncio.Event()
        #: The hooks of each plugin that need a restart, as reported by the last reload.
        self._reported: dict[str, list[str]] = {}

    async def run(self, wanted: asyncio.Event) -> None:
        """Reload after each edit, and each time that `wanted` is set, until cancelled."""
        self._watch_files()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watching.run())
            group.create_task(self._reload_after_edits())
            while True:
                await wanted.wait()
                wanted.clear()
                await self._try_reload(only_if_changed=False)

    def _watch_files(self) -> None:
        paths, certificates = self.loaded.watched, tuple(self.loaded.certificates)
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
        """Include formats without their plugin, so that a new file gets its warning at once."""
        return {*file_formats(self._plugins), *PLUGIN_SUFFIXES}

    async def _reload_after_edits(self) -> None:
        while True:
            await self._edited.wait()
            if (config := self._facade.config).auto_reload_config:
                # Wait a moment, so that related edits, like a certificate and its key, are loaded
                # together.
                await sleep(config.auto_reload_config_coalesce_interval_ns / SECOND)
            self._edited.clear()
            await self._try_reload(only_if_changed=True)

    async def _try_reload(self, *, only_if_changed: bool) -> None:
        try:
            await self.reload(only_if_changed=only_if_changed)
        except RegistryError as error:
            logger.error("reload failed, nothing was changed: error=%s", error)

    async def reload(self, *, only_if_changed: bool = False) -> ReloadReport:
        """Read the configuration again and apply the changes that need no restart.

        A requested reload always reads the certificates again. An automatic reload after an edit
        (`only_if_changed`) reads them only if they are watched and have changed. Raises
        `ConfigError` that names file, line and key; then nothing has changed.
        """
        async with self._reloading:
            with nullcontext() if only_if_changed else self._systemd.reloading():
                report = await self._reload(only_if_changed)
            self._facade.has_failed_reload = False
            return report

    async def _reload(self, only_if_changed: bool) -> ReloadReport:
        before = self._plugins.settings
        try:
            new = await asyncio.to_thread(self._read, only_if_changed)
            self._accept_rotated(new.config.encrypt)
            report = plan_reload(self.loaded, new)
            has_news = report.items or new.warnings != self.loaded.warnings
            if only_if_changed and not has_news and new.watched == self.loaded.watched:
                return report
            for warning in new.warnings:
                logger.warning("%s", warning)
            await self._configure_plugins(new.plugin_settings)
            is_renewal = new.certificates != self.loaded.certificates
            await self._apply(new, all_parts=is_renewal or not only_if_changed)
        except BaseException:
            self._facade.has_failed_reload = True
            await self._configure_plugins(before)
            raise
        after = new.plugin_settings
        if after != before:
            changed = {name for name in after if after[name] != before.get(name)}
            await self._lifecycle.settings_changed(changed)
        report = replace(report, items=(*report.items, *self._plugins_needing_restart()))
        # The next reload compares with this configuration, so a change that needs a restart is
        # reported only once.
        self.loaded = new
        self._watch_files()
        if (pending := self._needing_restart()) != self._facade.pending_restart:
            self._facade.pending_restart = pending
            self._facade.fields_changed()
        waiting = {item.text() for item in report.items if item.outcome == "needs restart"}
        for line in report.lines():
            logger.log(logging.WARNING if line in waiting else logging.INFO, "reload: %s", line)
        if pending:
            logger.warning("reload: a restart is pending for: %s", ", ".join(pending))
        return replace(report, pending_restart=pending)

    def validate_files(self) -> None:
        """Raise `ConfigError` if the files or the host would fail a start. It changes nothing."""
        config = load_flags(self._flags, self._plugins).config
        host_errors(config).raise_any()
        validate_storage_engine(config, self._plugins)

    def _accept_rotated(self, key: str) -> None:
        """Do not report a changed `encrypt` as needing a restart if the keyring has that key."""
        if key != self._started.config.encrypt and b64decode(key) in self._gossip_keys():
            self._started, self.loaded = (
                replace(each, config=replace(each.config, encrypt=key))
                for each in (self._started, self.loaded)
            )

    def _read(self, after_edit: bool) -> LoadedConfig:
        """Read and validate the configuration files.

        After an edit of definitions only, the other keys are not finalized and validated again.
        """
        if after_edit and (same := reload_definitions(self.loaded, self._flags, self._plugins)):
            return same
        # First enable the plugins whose required settings have just been added. The files may
        # contain keys that only these plugins know.
        selection = plugin_selection(self._flags, file_formats(self._plugins))
        in_force = self._plugins.settings
        with suppress(ConfigError):  # reported in full by load_flags
            judged = self._plugins.validated_settings(selection.settings)
            if new := {name: each for name, each in judged.items() if name not in in_force}:
                self._plugins.configure(in_force | new)
        return load_flags(self._flags, self._plugins)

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

    async def _apply(self, new: LoadedConfig, *, all_parts: bool) -> None:
        old, facade = self.loaded, self._facade
        # The handler of a watch may belong to a plugin.
        watches_differ = (new.watches, new.plugin_settings) != (old.watches, old.plugin_settings)
        # The steps that can fail come first.
        watches = await self._watches.prepare(new.watches) if all_parts or watches_differ else None
        await facade.local.apply_definitions(new.services, new.checks)
        self._sync.files_edited()
        if all_parts or new.config != old.config:
            config = facade.config = reloaded_config(facade.config, new.config)
            facade.tokens.configure(config.acl)
            facade.fields_changed()
            facade.local.reconfigure(config)
            self._sync.reconfigure(config)
            set_level(level_of(config.log_level), facade.log_tap)
            telemetry = config.telemetry
            facade.metrics.set_filters(telemetry.prefix_filter, telemetry.filter_default)
            self._on_config()
        if watches is not None:
            self._watches.replace(watches)
