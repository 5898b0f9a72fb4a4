"""Loads the configuration that a command line asks for: `load_config`.

    defaults < -dev < files and directories, in order < -hcl < other flags

Each source is validated separately, so that an error names its file and line. Then the sources are
merged and the result is validated. A failed load changes nothing.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, Protocol, TypeVar

import msgspec
from msgspec.structs import replace

from registry.config.address_templates import HostInterfaces
from registry.config.definition_reader import read_check, read_service, read_watch
from registry.config.definition_rules import (
    DefinitionRefused,
    service_warnings,
    validate_check,
    validate_script_permission,
    validate_service,
    with_minimums,
)
from registry.config.definitions import CheckDefinition, ServiceDefinition, WatchDefinition
from registry.config.files import (
    ConfigSource,
    Load,
    Unreadable,
    read_paths,
    read_source,
)
from registry.config.flags import COMMAND_LINE, AgentFlags, parse_agent_flags
from registry.config.formats import FORMATS, load_hcl
from registry.config.host import validate_host
from registry.config.keys import KeyProblem
from registry.config.merging import flattened, merged, overlaid
from registry.config.mistakes import Mistakes
from registry.config.settling import HostFacts, settle
from registry.config.transforms import transformed_now
from registry.config.unsupported import keys_without_effect, refused_keys
from registry.config.values import DEV, AgentConfig
from registry.errors import ConfigError
from registry.hooks import CheckType, DefinitionSource, WatchHandler
from registry.plugins.guards import GuardedTransform
from registry.plugins.settings import PluginSelection

T = TypeVar("T")

#: Names of sources that are not files.
_DEV, _HCL = "-dev", "-hcl"

#: Used to validate definitions if the agent's own keys are invalid; it allows all definitions.
_ANY_DEFINITION = AgentConfig(enable_script_checks=True, enable_local_script_checks=True)


class ConfigurationHooks(Protocol):
    """What the plugins contribute to loading."""

    def definition_sources(self) -> Iterable[DefinitionSource]: ...
    def check_types(self) -> Iterable[CheckType]: ...
    def watch_handlers(self) -> Iterable[WatchHandler]: ...
    def service_transforms(self) -> Sequence[GuardedTransform]: ...
    def validated_settings(self, given: Mapping[str, Any]) -> dict[str, msgspec.Struct]: ...


class LoadedConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The validated configuration and definitions.

    `paths` are the given files and directories, `sources` the files that were read, in order, and
    `ignored` the keys that were accepted without effect, by path.
    """

    config: AgentConfig
    services: tuple[ServiceDefinition, ...] = ()
    checks: tuple[CheckDefinition, ...] = ()
    watches: tuple[WatchDefinition, ...] = ()
    warnings: tuple[str, ...] = ()
    sources: tuple[str, ...] = ()
    paths: tuple[str, ...] = ()
    ignored: dict[str, Any] = msgspec.field(default_factory=dict)
    #: The file that defines each service, by service id.
    service_files: dict[str, str] = msgspec.field(default_factory=dict)
    #: Settings by plugin, each of the type that the plugin declares.
    plugin_settings: dict[str, msgspec.Struct] = msgspec.field(default_factory=dict)


def load_config(
    arguments: Sequence[str],
    plugins: ConfigurationHooks | None = None,
    *,
    host: HostFacts | None = None,
) -> LoadedConfig:
    """Return the configuration for the arguments after `registry agent`.

    Only reads files. Raises `ConfigError` with one line that names file, line and key, or
    `registry.goflags.HelpWanted`.
    """
    return load_flags(parse_agent_flags(arguments), plugins, host=host)


def load_flags(
    flags: AgentFlags, plugins: ConfigurationHooks | None = None, *, host: HostFacts | None = None
) -> LoadedConfig:
    """Like `load_config`, for flags that were parsed before the plugins were loaded.

    Raises `ConfigErrors` with the errors of all files.
    """
    mistakes = Mistakes()
    sources = list(_sources(flags, file_formats(plugins), mistakes))
    config, warnings = _ANY_DEFINITION, list[str]()
    # The unreadable file may contain keys that the rules would report as missing.
    if not any(isinstance(problem, Unreadable) for problem in mistakes.found):
        config, warnings = _settled(sources, flags, host or this_host(), mistakes)
    plugin_settings: dict[str, msgspec.Struct] = {}
    with mistakes.collect():
        plugin_settings = with_source(sources, _plugin_settings, config, plugins)
    definitions = _Definitions(config, plugins, mistakes)
    for source in sources:
        definitions.take(source)
    mistakes.raise_any()
    return LoadedConfig(
        config=replace(config, plugin_dirs=flags.plugin_dirs),
        services=tuple(definitions.services.values()),
        checks=tuple(definitions.checks.values()),
        watches=tuple(definitions.watches),
        warnings=(*warnings, *definitions.warnings),
        sources=tuple(source.name for source in sources if source.text and _is_file(source)),
        paths=flags.paths,
        ignored={
            path: value for source in sources for path, value in source.decoded.ignored.items()
        },
        service_files=definitions.service_files,
        plugin_settings=plugin_settings,
    )


def file_formats(plugins: ConfigurationHooks | None) -> dict[str, Load]:
    """Return file readers by suffix, built-in ones and those of plugins."""
    formats: dict[str, Load] = dict(FORMATS)
    if plugins:
        formats |= {entry.suffix: entry.load for entry in plugins.definition_sources()}
    return formats


def plugin_selection(flags: AgentFlags, formats: Mapping[str, Load] = FORMATS) -> PluginSelection:
    """Return the plugins that the configuration files select.

    At the start no plugin is loaded yet, because plugins may add file formats. Files in such
    formats are skipped then. Errors in files are ignored here and reported when the configuration
    is loaded.
    """
    if flags.config_format and f".{flags.config_format}" not in formats:
        flags = replace(flags, paths=(), config_format="")
    section: dict[str, Any] = {}
    for source in _sources(flags, formats, Mistakes()):
        section = merged(section, source.decoded.values.get("plugins", {}))
    return overlaid(PluginSelection(), section)


def selection_of(config: AgentConfig) -> PluginSelection:
    """Return the plugins that the complete configuration selects."""
    section = config.plugins
    return PluginSelection(
        enable=section.enable,
        disable=section.disable,
        require=section.require,
        order=section.order,
        settings=section.settings,
    )


def _plugin_settings(
    config: AgentConfig, plugins: ConfigurationHooks | None
) -> dict[str, msgspec.Struct]:
    if plugins is None:
        return {}
    try:
        return plugins.validated_settings(config.plugins.settings)
    except KeyProblem:
        raise
    except ConfigError as problem:
        raise KeyProblem(problem.field or "plugins", str(problem)) from problem


def this_host() -> HostFacts:
    return HostFacts(socket.gethostname(), HostInterfaces())


def with_source(
    sources: Sequence[ConfigSource], call: Callable[..., T], *arguments: Any, **named: Any
) -> T:
    """Return `call(...)`. Each `KeyProblem` that it raises gets the file and line of its key.

    If several sources set the key, this is the last one.
    """
    mistakes = Mistakes()
    try:
        return call(*arguments, **named)
    except ConfigError as problem:
        mistakes.add(problem, lambda each: _located(sources, each))
    raise mistakes.error


def _located(sources: Sequence[ConfigSource], problem: ConfigError) -> ConfigError:
    for source in reversed(sources):
        if isinstance(problem, KeyProblem) and _mentions(source, problem.field or ""):
            return source.problem(problem)
    return problem


def _sources(
    flags: AgentFlags, formats: Mapping[str, Load], mistakes: Mistakes
) -> Iterator[ConfigSource]:
    if flags.dev:
        yield read_source(_DEV, "", DEV, mistakes)
    yield from read_paths(flags.paths, flags.config_format, formats, mistakes)
    for fragment in flags.fragments:
        with mistakes.collect(Unreadable.from_error):
            yield read_source(_HCL, fragment, load_hcl(Path(_HCL), fragment), mistakes)
    yield read_source(COMMAND_LINE, "", flags.values, mistakes)


def _is_file(source: ConfigSource) -> bool:
    return source.name not in (_DEV, _HCL, COMMAND_LINE)


def _settled(
    sources: Sequence[ConfigSource], flags: AgentFlags, host: HostFacts, mistakes: Mistakes
) -> tuple[AgentConfig, list[str]]:
    """Return the configuration and warnings. Keys that are already in `mistakes` get no second
    error."""
    values: dict[str, Any] = {}
    written: dict[str, Any] = {}
    warnings = []
    for source in sources:
        values = merged(values, source.decoded.values)
        if source.name != _DEV:
            written |= flattened(source.decoded.values) | source.decoded.ignored
        warnings += [f"{source.name}: {line}" for line in source.decoded.warnings()]
    # Lets plugin settings be validated even if a rule is broken.
    config = overlaid(_ANY_DEFINITION, {"plugins": values.get("plugins", {})})
    rules = Mistakes()
    with rules.collect():
        config, more = with_source(sources, settle, values, host=host, dev=flags.dev)
        warnings += more + keys_without_effect(written, config)
        with_source(sources, validate_host, config)
    for problem in refused_keys(written):
        rules.add(_located(sources, problem))
    known = {problem.field for problem in mistakes.found}
    mistakes.found += [problem for problem in rules.found if problem.field not in known]
    return config, warnings


def _mentions(source: ConfigSource, path: str) -> bool:
    if any(
        leaf == path or leaf.startswith(f"{path}.")
        for leaf in (*flattened(source.decoded.values), *source.decoded.ignored)
    ):
        return True
    # The path of a definition contains its position in this file.
    return any(
        path == where or path.startswith(f"{where}.")
        for entries in source.decoded.definitions.values()
        for where, _ in entries
    )


class _Definitions:
    """The validated definitions of all sources. If two have the same id, the later wins, with a
    warning."""

    def __init__(
        self, config: AgentConfig, plugins: ConfigurationHooks | None, mistakes: Mistakes
    ) -> None:
        self._config = config
        self._mistakes = mistakes
        self._check_types = list(plugins.check_types()) if plugins else []
        self._transforms = plugins.service_transforms() if plugins else ()
        self._handlers = [kind.key for kind in plugins.watch_handlers()] if plugins else []
        self._origins: dict[tuple[str, str], str] = {}
        self.services: dict[str, ServiceDefinition] = {}
        self.service_files: dict[str, str] = {}
        self.checks: dict[str, CheckDefinition] = {}
        self.watches: list[WatchDefinition] = []
        self.warnings: list[str] = []

    def take(self, source: ConfigSource) -> None:
        read: Mapping[str, Any] = {
            "services": self._service,
            "checks": self._check,
            "watches": self._watch,
        }
        for kind, entries in source.decoded.definitions.items():
            for where, mapping in entries:
                with self._mistakes.collect():
                    try:
                        with_source([source], read[kind], source, where, mapping)
                    except DefinitionRefused as refused:
                        raise ConfigError(
                            refused.reason, file=source.locate(where), field=where
                        ) from None

    def _service(self, source: ConfigSource, where: str, mapping: Mapping[str, Any]) -> None:
        service = read_service(mapping, source="file", where=where, check_types=self._check_types)
        validate_service(service)
        service = transformed_now(self._transforms, service, "file", self._check_types)
        place = source.locate(where)
        service = replace(
            service,
            checks=tuple(
                self._settled_check(check, f"{place}: check of service {service.name!r}")
                for check in service.checks
            ),
        )
        self.warnings += [f"{place}: {line}" for line in service_warnings(service)]
        service_id = service.id or service.name
        self._warn_if_replaced("service", service_id, place)
        self.services[service_id] = service
        self.service_files[service_id] = source.name

    def _check(self, source: ConfigSource, where: str, mapping: Mapping[str, Any]) -> None:
        check = read_check(mapping, source="file", where=where, check_types=self._check_types)
        # In files the id can replace the name.
        check = replace(check, name=check.name or check.id)
        validate_check(check)
        check_id, place = check.id or check.name, source.locate(where)
        self._warn_if_replaced("check", check_id, place)
        self.checks[check_id] = self._settled_check(check, f"{place}: check {check_id!r}")

    def _watch(self, source: ConfigSource, where: str, mapping: Mapping[str, Any]) -> None:
        self.watches.append(read_watch(mapping, where=where, handlers=self._handlers))

    def _settled_check(self, check: CheckDefinition, name: str) -> CheckDefinition:
        validate_script_permission(
            check,
            source="file",
            enable_script_checks=self._config.enable_script_checks,
            enable_local_script_checks=self._config.enable_local_script_checks,
        )
        check, warnings = with_minimums(check, name)
        self.warnings += warnings
        return check

    def _warn_if_replaced(self, kind: Literal["service", "check"], name: str, place: str) -> None:
        earlier = self._origins.get((kind, name))
        if earlier:
            self.warnings.append(f"{place}: {kind} {name!r} replaces the one of {earlier}")
        self._origins[kind, name] = place
