"""The first step of an agent's start: reads arguments, files and plugins, and validates them.

`registry validate` runs only this step (`registry.app.validation`).
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from registry.agent.consul_import import consul_import
from registry.agent.data_directory import validate_data_directory
from registry.agent.files.definition_validator import DefinitionValidator
from registry.agent.files.selection import FileSelection
from registry.agent.process.host import host_errors
from registry.agent.storage_engine import validate_storage_engine
from registry.config.error_collector import ErrorCollector
from registry.config.files import NONE_KNOWN, ConfigSource
from registry.config.flags import AgentFlags, parse_agent_flags
from registry.config.formats import FORMATS, Load
from registry.config.loader import (
    LoadedConfig,
    Parsed,
    file_formats,
    load_flags,
    plugin_selection,
    preview_plugin_settings,
)
from registry.errors import ConfigError
from registry.plugins import Plugins
from registry.plugins.discovery import in_directories
from registry.plugins.log_engines import log_opener
from registry.plugins.settings import PluginSelection

#: Begins the line with the result of a dry-run start. Other versions read it, so it must not
#: change.
DRY_RUN_REPORT = "\ntrial start: "
#: Begins a result of a dry-run start in which only a plugin has failed.
BROKEN_PLUGIN = "the plugin "


class AgentStartup(NamedTuple):
    """The flags, plugins and configuration of an agent that has not started yet."""

    flags: AgentFlags
    plugins: Plugins
    loaded: LoadedConfig
    #: The arguments after `registry agent`; None if the agent is a part of another program.
    arguments: Sequence[str] | None = None


def read_startup(arguments: Sequence[str], builtins: Mapping[str, object]) -> AgentStartup:
    """Load the plugins and the configuration for the arguments after `registry agent`.

    Raises `ConfigError` with all errors, or `registry.values.text.goflags.HelpWanted`.
    """
    flags = parse_agent_flags(arguments)
    parsed: Parsed = {}
    plugins = load_plugins(flags, builtins, parsed=parsed)
    loaded = prepare(flags, plugins, parsed)
    return AgentStartup(flags, plugins, loaded)


def load_plugins(
    flags: AgentFlags,
    builtins: Mapping[str, object],
    *,
    skips_absent: bool = False,
    parsed: Parsed | None = None,
) -> Plugins:
    """Load the plugins that the flags and the configuration files select.

    With `skips_absent`, it is no error if this host lacks one of `plugins.dirs`. The files that
    this has parsed are added to `parsed`.
    """

    def selection(formats: Mapping[str, Load]) -> PluginSelection:
        selected = plugin_selection(flags, formats, parsed)
        return selected.without_absent_dirs() if skips_absent else selected

    directories = [Path(path) for path in flags.plugin_dirs]
    first = selection(FORMATS)
    plugins = Plugins.load(directories, first, builtins=builtins)
    preview_plugin_settings(flags, plugins, parsed)
    # A file that only a plugin can read, such as YAML, may name further directories.
    formats = file_formats(plugins)
    whole = first if formats == FORMATS else selection(formats)
    if whole.dirs != first.dirs:
        directories += first.directories()
        known = len(in_directories(directories))
        plugins.load_found(in_directories([*directories, *whole.directories()])[known:], whole)
        preview_plugin_settings(flags, plugins, parsed)
    return plugins


def prepare(
    flags: AgentFlags, plugins: Plugins, known: Mapping[str, ConfigSource] = NONE_KNOWN
) -> LoadedConfig:
    """Return the configuration, and apply the plugins' settings.

    Raises `ConfigError`, or `ConfigErrors` for several, for everything that would keep this agent
    from starting, as far as this can be checked without opening ports and stores. Raises
    `OtherFormat` for a data directory that this version must not touch.
    """
    selection = FileSelection(flags, plugins, known=known)
    try:
        settings = selection.settings()
        if settings.config.data_dir and not settings.config.dev_mode:
            validate_data_directory(Path(settings.config.data_dir))
        start_errors(settings, plugins).raise_any()
    except ConfigError:
        if selection.is_strict:  # list the errors of the definitions too
            start_errors(load_flags(flags, plugins), plugins).raise_any()
        raise
    return selection.definitions(settings, DefinitionValidator.for_start(settings.config, plugins))


def start_errors(loaded: LoadedConfig, plugins: Plugins) -> ErrorCollector:
    """Configure the plugins. Return the errors that only the plugins or this host can reveal."""
    plugins.narrow(loaded.config.plugins)
    plugins.configure(loaded.plugin_settings)
    errors = host_errors(loaded.config)
    with errors.collect():
        validate_storage_engine(loaded.config, plugins)
    if engine := loaded.config.first_engine:
        try:
            log_opener(plugins, engine)
        except ConfigError as missing:
            errors.add(ConfigError(str(missing), field="log_engine"))
    if refusal := consul_import(plugins).directory_error(loaded.config):
        errors.add(refusal)
        # Do not validate checks and watches: a check may belong to a service that is stored in the
        # unusable data directory.
        return errors
    for error in DefinitionValidator.for_start(loaded.config, plugins).errors(loaded):
        errors.add(error)
    return errors


def error_places(error: ConfigError) -> str:
    """Name only the fields and files of the errors, because their texts may quote a secret."""
    places = (" in ".join(filter(None, (each.field, each.file))) for each in error.errors)
    return ", ".join(dict.fromkeys(place or "its files" for place in places))
