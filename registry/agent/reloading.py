"""Applies a new configuration to a running agent, after all of it was validated.

`registry reload`, SIGHUP, `PUT /v1/agent/reload` and edited files all use this. Reading and
validating run in a thread; an error there changes nothing. Source: compatibility.md, section 4.3.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from registry.agent.anti_entropy import AntiEntropy, NodeFacts
from registry.agent.facade import AgentFacade
from registry.agent.local.settings import LocalSettings
from registry.agent.local.state import LocalState
from registry.agent.plugin_life import PluginLife
from registry.agent.process.logs import LogTap, set_level
from registry.agent.watches.runner import Watches
from registry.config.flags import AgentFlags
from registry.config.loading import (
    LoadedConfig,
    file_formats,
    load_flags,
    plugin_selection,
    reload_definitions,
)
from registry.config.log_levels import level_of
from registry.config.reload_plan import ReloadItem, ReloadReport, plan_reload, reloaded_config
from registry.config.values import AgentConfig
from registry.errors import ConfigError
from registry.plugins import Plugins

logger = logging.getLogger("registry.agent")


class Reloader:
    """Holds the current configuration and replaces it. Reloads run one at a time."""

    def __init__(
        self,
        loaded: LoadedConfig,
        *,
        flags: AgentFlags,
        plugins: Plugins,
        local: LocalState,
        sync: AntiEntropy,
        watches: Watches,
        facade: AgentFacade,
        facts: Callable[[AgentConfig], NodeFacts],
        reconfigure: Sequence[Callable[[AgentFacade], None]],
        tap: LogTap,
        plugin_life: PluginLife,
    ) -> None:
        self.loaded = self._started = loaded
        self._flags = flags
        self._plugins = plugins
        self._local = local
        self._sync = sync
        self._watches = watches
        self._facade = facade
        self._facts = facts
        self._reconfigure = reconfigure
        self._tap = tap
        self._plugin_life = plugin_life
        self._reloading = asyncio.Lock()
        #: Hooks that wait for a restart, by plugin, as last reported.
        self._reported: dict[str, list[str]] = {}

    async def reload(self, *, only_if_changed: bool = False) -> ReloadReport:
        """Read the configuration again and apply the changes that need no restart.

        A requested reload runs every watch handler again. A reload after an edit
        (`only_if_changed`) does nothing if no value changed. Raises `ConfigError` that names file,
        line and key; then nothing has changed.
        """
        async with self._reloading:
            before = self._plugins.settings
            try:
                new = await asyncio.to_thread(self._read, only_if_changed)
                report = plan_reload(self.loaded, new)
                if only_if_changed and not report.items:
                    return report
                for warning in new.warnings:
                    logger.warning("%s", warning)
                in_force = reloaded_config(self._facade.config, new.config)
                await self._plugin_life.apply_settings(new.plugin_settings)
                await self._apply(in_force, new)
            except BaseException:
                await self._plugin_life.apply_settings(before)
                raise
            await self._plugin_life.notify(before)
            report = replace(report, items=(*report.items, *self._plugins_needing_restart()))
            # Reports compare with the configuration that was read last, so that a change that needs
            # a restart is reported once.
            self.loaded = new
            self._facade.pending_restart = self._needing_restart()
        for line in report.lines():
            logger.info("reload: %s", line)
        return report

    def _read(self, after_edit: bool) -> LoadedConfig:
        """Read and validate the configuration files.

        After an edit of definitions only, the other keys are not settled and validated again.
        """
        if after_edit and (same := reload_definitions(self.loaded, self._flags, self._plugins)):
            return same
        # Plugins that now have their required settings are enabled first, because the same files
        # may contain keys that only these plugins know.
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

    async def _apply(self, config: AgentConfig, loaded: LoadedConfig) -> None:
        # The steps that can fail come first.
        self._watches.prepare(loaded.watches)
        await self._local.apply_definitions(loaded.services, loaded.checks)
        self._sync.trigger_full()
        self._local.reconfigure(LocalSettings.from_config(config))
        self._facade.config = config
        self._sync.set_facts(self._facts(config))
        set_level(level_of(config.log_level), self._tap)
        for configure in self._reconfigure:
            configure(self._facade)
        self._watches.replace(loaded.watches)
