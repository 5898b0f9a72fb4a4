"""Finds the log engines of the plugins by name, and opens their logs."""

import logging
from collections.abc import Awaitable, Callable
from functools import partial

from registry.errors import ConfigError
from registry.hooks import ExternalLog
from registry.plugins.collection import Plugins
from registry.plugins.settings import SETTINGS_KEY

logger = logging.getLogger("registry.plugins")

_HOOK = "registry_log_engines"


def log_opener(plugins: Plugins, engine: str) -> Callable[[str], Awaitable[ExternalLog]]:
    """The function that opens a log of this engine, with the plugin's present settings.

    Raises `ConfigError` with the remedy if no plugin provides the engine.
    """
    known = ["raft", *(each.name for each in plugins.log_engines())]
    for record in plugins.records(_HOOK):
        for each in plugins.contributions_of(_HOOK, record):
            if each.name == engine:
                return partial(each.open, plugins.settings_of(record.name))
    # A broken plugin cannot list its engines, so look for a plugin that is named like the engine.
    report = next((each for each in plugins.report() if each["Name"] == engine), None)
    if report and report["Errors"]:
        raise ConfigError(f"the plugin {engine!r} failed: {report['Errors'][0]}")
    if report and not report["Configured"]:
        raise ConfigError(f"the plugin {engine!r} lacks settings: {SETTINGS_KEY}.{engine}")
    raise ConfigError(
        f"there is no log engine {engine!r}; available: {', '.join(sorted(known))}; another "
        "engine needs its plugin installed, enabled and configured"
    )


def log_mismatch(plugins: Plugins, configured: str, in_use: str) -> None:
    """Log it if this server is not configured for the engine that its cluster uses.

    A server without the plugin still runs: a reload may add the settings, or the cluster may have
    left the engine while this server was stopped.
    """
    try:
        if in_use != "raft":
            log_opener(plugins, in_use)
    except ConfigError as missing:
        text = "the cluster keeps its log on %s, which this server cannot follow: %s"
        logger.error(text, in_use, missing)
        return
    if configured not in ("raft", in_use):
        logger.warning(
            "the cluster keeps its log on %s, and log_engine applies only to a new cluster: set "
            'log_engine to "%s", or move the log with: registry operator migrate -to=%s',
            in_use,
            in_use,
            configured,
        )
