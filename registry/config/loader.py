"""Loads the configuration that a command line asks for: `load_config`.

    defaults < -dev < files and directories, in order < -hcl < other flags

Each source is validated separately, so that an error names its file and line. Then the sources are
merged and the result is validated. A failed load changes nothing.
"""

import re
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import product
from pathlib import Path
from typing import Any, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from registry.config import auto_config
from registry.config.address_templates import HostInterfaces
from registry.config.definition_bodies import transformed_now
from registry.config.definition_reader import read_check, read_service, read_watch
from registry.config.definition_rules import (
    DefinitionRefused,
    ScriptRefused,
    service_warnings,
    validate_check,
    validate_script_permission,
    validate_service,
    with_minimums,
)
from registry.config.discovery import discovery_warnings
from registry.config.encryption import override_warning
from registry.config.error_collector import ErrorCollector, InvalidKey, MissingOnHost, ScriptsOff
from registry.config.file_rules import ERRORS_MAX, parse_new
from registry.config.files import (
    NONE_KNOWN,
    AppliedFiles,
    ConfigSource,
    Content,
    Unreadable,
    read_paths,
    read_source,
)
from registry.config.final_config import HostFacts, finalize
from registry.config.flags import COMMAND_LINE, AgentFlags, parse_agent_flags
from registry.config.formats import FORMATS, Load, load_hcl
from registry.config.former_names import spellings, with_new_names
from registry.config.merge import flattened, merged, overlaid
from registry.config.protections import (
    Protections,
    blocked_lists,
    count_offs,
    overruled_warnings,
    protection_keys,
)
from registry.config.rules import validate_host
from registry.config.skipped_files import files_without_plugin, unread_definitions
from registry.config.tls import certificate_paths
from registry.config.unloaded_plugins import has_missing_handler, missing_check_types
from registry.config.unsupported import no_effect_reason, refused_keys
from registry.config.validation_report import KeyReport, KeyStatus, of_warning, warning_lines
from registry.config.values import DEV, AgentConfig
from registry.config.watched_paths import FileVersion, file_versions
from registry.errors import ConfigError
from registry.hooks import CheckType
from registry.plugins import Plugins
from registry.plugins.collection import FORMATS_HOOK
from registry.plugins.hook_discovery import HOOK_NAMES
from registry.plugins.settings import PluginSelection
from registry.values.catalog import fold
from registry.values.definitions import CheckDefinition, ServiceDefinition, WatchDefinition

#: Names of sources that are not files.
_DEV, _HCL = "-dev", "-hcl"
#: The subject of a finding about an unmet requirement.
PACKAGES = "installed packages"

#: Files by name that need no parsing while their texts are the same.
Parsed = dict[str, ConfigSource]


class LoadedConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The validated configuration and definitions.

    `paths` are the given files and directories, `sources` the files that were read, in order, and
    `ignored` the keys that were accepted without effect, by path.
    """

    config: AgentConfig
    services: tuple[ServiceDefinition, ...] = ()
    #: Each service as its file has it, before the transforms of plugins, by its id in lower case.
    untransformed: dict[str, ServiceDefinition] = msgspec.field(default_factory=dict)
    checks: tuple[CheckDefinition, ...] = ()
    watches: tuple[WatchDefinition, ...] = ()
    key_findings: tuple[KeyReport, ...] = ()  # only for keys that need a remark
    definition_findings: tuple[KeyReport, ...] = ()
    sources: tuple[str, ...] = ()
    paths: tuple[str, ...] = ()
    ignored: dict[str, Any] = msgspec.field(default_factory=dict)
    #: Settings by plugin, each of the type that the plugin declares.
    plugin_settings: dict[str, msgspec.Struct] = msgspec.field(default_factory=dict)
    #: All settings except definitions, as text. A reload compares this text to see whether `config`
    #: has changed.
    keys_text: str = ""
    #: The `paths` whose edits cause a reload: none with `auto_reload_config = false`.
    watched: tuple[str, ...] = ()
    #: With `auto_reload_config`, the versions of the certificates and keys, by configured path.
    certificates: dict[str, frozenset[FileVersion]] = msgspec.field(default_factory=dict)
    #: `FILE:LINE` by ("service", id), ("check", id, service id) or ("watch", index).
    places: dict[tuple[str, ...], str] = msgspec.field(default_factory=dict)
    files: AppliedFiles = msgspec.field(default_factory=AppliedFiles)
    protections: Protections = msgspec.field(default_factory=Protections)

    @property
    def findings(self) -> tuple[KeyReport, ...]:
        return self.key_findings + self.definition_findings

    @property
    def warnings(self) -> tuple[str, ...]:
        return tuple(warning_lines(self.findings))


class Examination(NamedTuple):
    """A configuration that was loaded as far as its `errors` allow.

    Unless `is_finalized`, `loaded.config` is only what the sources say, and may be unusable.
    """

    loaded: LoadedConfig
    sources: list[ConfigSource]
    errors: ErrorCollector
    is_finalized: bool


def load_config(
    arguments: Sequence[str], plugins: Plugins | None = None, *, host: HostFacts | None = None
) -> LoadedConfig:
    """Return the configuration for the arguments after `registry agent`.

    Only reads files. Raises `ConfigError` with one line that names file, line and key, or
    `registry.values.text.goflags.HelpWanted`.
    """
    return load_flags(parse_agent_flags(arguments), plugins, host=host)


def load_flags(
    flags: AgentFlags, plugins: Plugins | None = None, *, host: HostFacts | None = None
) -> LoadedConfig:
    """Like `load_config`, for flags that were parsed before the plugins were loaded.

    Raises `ConfigErrors` with the errors of all files.
    """
    examination = examine_flags(flags, plugins, host=host)
    examination.errors.raise_any()
    return examination.loaded


def examine_flags(
    flags: AgentFlags, plugins: Plugins | None = None, *, host: HostFacts | None = None
) -> Examination:
    """Like `load_flags`, but returns the errors."""
    errors = ErrorCollector()
    sources = read_sources(flags, file_formats(plugins), errors)
    return examine_sources(flags, sources, errors, plugins, host=host)


def examine_sources(
    flags: AgentFlags,
    sources: list[ConfigSource],
    errors: ErrorCollector,
    plugins: Plugins | None = None,
    *,
    host: HostFacts | None = None,
) -> Examination:
    """Like `examine_flags`, for the result of `read_sources`. Adds to `errors`."""
    sources = [each for each in sources if each.content not in (Content.EMPTY, Content.UNREADABLE)]
    values = _merged_values(sources)
    config = overlaid(AgentConfig(), values)
    warnings = list[str | KeyReport]()
    is_finalized = False
    if any(isinstance(error, Unreadable) for error in errors.found):
        # The unreadable file might set required keys or allow scripts. To avoid misleading errors,
        # skip the validation of the merged settings, and assume that scripts are allowed.
        config = replace(config, enable_script_checks=True)
    else:
        host = host or HostFacts(socket.gethostname(), HostInterfaces())
        rules = ErrorCollector()
        with rules.collect():
            config, warnings = finalize(values, host=host, dev=flags.dev)
            is_finalized = True
            validate_host(config)
        _add_new(errors, [*rules.found, *refused_keys(_ignored(sources))], sources)
    plugin_settings: dict[str, msgspec.Struct] = {}
    try:
        plugin_settings = plugins.validated_settings(config.plugins.settings) if plugins else {}
    except ConfigError as error:
        is_finalized = False
        errors.add(located(sources, InvalidKey(error.field or "plugins", str(error))))
    if plugins and (service := config.secrets.key_service) != "file":
        known = sorted(each.name for each in plugins.key_services())
        if service not in known:
            text = f"there is no key service {service!r}; available: {', '.join(known)}"
            errors.add(located(sources, InvalidKey("secrets.key_service", text)))
    if plugins:
        warnings += plugins.selection_warnings(config.plugins.disable)
        warnings += (f"{each}: install the same version" for each in plugins.version_warnings())
        warnings += (
            KeyReport(KeyStatus.FAILS, PACKAGES, it) for it in plugins.unmet_requirements()
        )
        warnings += discovery_warnings(
            config, plugins, lambda error: errors.add(located(sources, error))
        )
    written_by = {
        each.name: protection_keys(_merged_values([each]))
        for each in sources
        if each.decoded.values
    }
    warnings += overruled_warnings(written_by)
    loaded = LoadedConfig(
        config=replace(config, plugin_dirs=flags.plugin_dirs),
        key_findings=tuple(_key_findings(sources, config, warnings)),
        paths=flags.paths,
        ignored=_ignored(sources),
        plugin_settings=plugin_settings,
        keys_text=_keys_text(sources),
        watched=flags.paths if values.get("auto_reload_config", True) else (),
        certificates=_certificate_versions(config) if is_finalized else {},
        protections=_protections(sources, values, count_offs(written_by)),
    )
    loaded = read_definitions(loaded, sources, errors, plugins)
    return Examination(loaded, sources, errors, is_finalized)


def _protections(
    sources: Sequence[ConfigSource], values: dict[str, Any], offs: dict[str, int]
) -> Protections:
    flags = [each for each in sources if each.name in (_HCL, COMMAND_LINE)]
    files = [each for each in sources if each.name not in (_HCL, COMMAND_LINE)]
    return Protections(
        written=protection_keys(values),
        of_flags=protection_keys(_merged_values(flags)),
        offs=offs,
        blocked_by_files=blocked_lists(each.decoded.values for each in files),
        blocked_by_flags=blocked_lists(each.decoded.values for each in flags),
    )


def has_same_settings(loaded: LoadedConfig, sources: Sequence[ConfigSource]) -> bool:
    """Whether the keys of `sources` and the watched certificates are those of `loaded`."""
    return (
        _keys_text(sources) == loaded.keys_text
        and _certificate_versions(loaded.config) == loaded.certificates
    )


def read_definitions(
    loaded: LoadedConfig,
    sources: Sequence[ConfigSource],
    errors: ErrorCollector,
    plugins: Plugins | None = None,
) -> LoadedConfig:
    """Return `loaded` with the valid definitions of `sources`. The others go to `errors`."""
    return _Definitions(loaded, plugins).read(sources, errors)


def file_formats(plugins: Plugins | None) -> dict[str, Load]:
    """Return file readers by suffix, built-in ones and those of plugins."""
    of_plugins = plugins.definition_sources() if plugins else []
    return FORMATS | {entry.suffix: entry.load for entry in of_plugins}


def plugin_selection(
    flags: AgentFlags, formats: Mapping[str, Load] = FORMATS, parsed: Parsed | None = None
) -> PluginSelection:
    """Return the plugins that the configuration files select.

    At the start no plugin is loaded yet, because plugins may add file formats. Files in such
    formats are skipped then. Errors in files are ignored here and reported when the configuration
    is loaded. This uses the files in `parsed`, and adds to them.
    """
    if flags.config_format and f".{flags.config_format}" not in formats:
        flags = replace(flags, paths=(), config_format="")
    sources = read_sources(flags, formats, ErrorCollector(), parsed or NONE_KNOWN)
    if parsed is not None:
        parsed |= in_builtin_formats(flags, {each.name: each for each in sources if each.is_clean})
    return selection_in(sources)


def in_builtin_formats(flags: AgentFlags, sources: Mapping[str, ConfigSource]) -> Parsed:
    """Return the files that depend only on their texts. A plugin's parser may depend on more."""
    if flags.config_format:
        return dict(sources) if f".{flags.config_format}" in FORMATS else {}
    suffixes = tuple(FORMATS)
    return {name: each for name, each in sources.items() if name.lower().endswith(suffixes)}


def selection_in(sources: Sequence[ConfigSource]) -> PluginSelection:
    """Return the plugins that these sources select."""
    section: dict[str, Any] = {}
    for source in sources:
        section = merged(section, source.decoded.values.get("plugins", {}))
    return overlaid(PluginSelection(), section)


def preview_plugin_settings(
    flags: AgentFlags, plugins: Plugins, parsed: Parsed | None = None
) -> None:
    """Give the plugins their settings before they help to read the configuration.

    The settings can be in a file of a plugin's format. So this reads the built-in formats first,
    then adds the formats that need no settings, and then the others.
    """
    if not plugins.readers_of_settings(*HOOK_NAMES):
        return
    plugins.preview_settings(plugin_selection(flags, FORMATS, parsed).settings)
    formats = file_formats(plugins)
    dependent = {
        source.suffix
        for record in plugins.readers_of_settings(FORMATS_HOOK)
        for source in plugins.contributions_of(FORMATS_HOOK, record)
    }
    if dependent:
        independent = {suffix: load for suffix, load in formats.items() if suffix not in dependent}
        plugins.preview_settings(plugin_selection(flags, independent, parsed).settings)
    plugins.preview_settings(plugin_selection(flags, formats, parsed).settings)


def read_sources(
    flags: AgentFlags,
    formats: Mapping[str, Load],
    errors: ErrorCollector,
    known: Mapping[str, ConfigSource] = NONE_KNOWN,
) -> list[ConfigSource]:
    """Return all sources. Later ones win. See `read_paths` for `known`."""
    given = list(_given_sources(flags, formats, errors, known))
    received = auto_config.received_settings(given, errors)
    return [received, *given] if received else given


def _given_sources(
    flags: AgentFlags,
    formats: Mapping[str, Load],
    errors: ErrorCollector,
    known: Mapping[str, ConfigSource],
) -> Iterator[ConfigSource]:
    if flags.dev:
        yield _dev_source()
    yield from read_paths(flags.paths, flags.config_format, formats, errors, known)
    for fragment in flags.fragments:
        with errors.collect(Unreadable.from_error):
            yield read_source(_HCL, fragment, parse_new(Path(_HCL), fragment, load_hcl), errors)
    yield read_source(COMMAND_LINE, "", flags.values, errors)


@cache
def _dev_source() -> ConfigSource:
    """The keys of `-dev`. They are constants, so they are valid and need to be read only once."""
    return read_source(_DEV, "", DEV, ErrorCollector())


def _merged_values(sources: Sequence[ConfigSource]) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for source in (each for each in sources if each.decoded.values):
        values = merged(values, with_new_names(source.decoded.values))
    return values


def _certificate_versions(config: AgentConfig) -> dict[str, frozenset[FileVersion]]:
    paths = certificate_paths(config) if config.auto_reload_config else []
    return {path: file_versions(path) for path in paths}


def _keys_text(sources: Sequence[ConfigSource]) -> str:
    """Return the settings of all sources as text, so that a reload can detect changes.

    Comparing the values would miss a change from `1` to `true`, which are equal in Python.
    """
    keys = ((each.name, each.decoded.values, each.decoded.ignored) for each in sources)
    return repr([(name, values, ignored) for name, values, ignored in keys if values or ignored])


def _ignored(sources: Sequence[ConfigSource]) -> dict[str, Any]:
    ignored = {path: value for each in sources for path, value in each.decoded.ignored.items()}
    if ignored.get(auto_config.SWITCH) and isinstance(sources[0], auto_config.ReceivedSettings):
        del ignored[auto_config.SWITCH]  # `auto_config.enabled` took effect, so it is not ignored
    return ignored


def _add_new(
    errors: ErrorCollector, candidates: Sequence[ConfigError], sources: Sequence[ConfigSource]
) -> None:
    """Add the errors of keys that are not in `errors` yet."""
    known = {error.field for error in errors.found}
    new = (located(sources, each) for each in candidates if each.field not in known)
    # Drop duplicates: listeners that inherit the same wrong value report the same error.
    errors.found += {str(each): each for each in new}.values()


def _key_findings(
    sources: Sequence[ConfigSource], config: AgentConfig, warnings: Sequence[str | KeyReport]
) -> Iterator[KeyReport]:
    for source in sources:
        for path, value in source.written().items():
            if reason := no_effect_reason(path, value, config):
                yield KeyReport(KeyStatus.NO_EFFECT, path, reason, source.locate(path))
            if warning := override_warning(path, value, config):
                yield of_warning(warning, path, source.locate(path))
    for finding in map(of_warning, warnings):
        if finding.subject.startswith("tls."):  # name the key as written, e.g. in tls.defaults
            written = located(sources, InvalidKey(finding.subject, "")).field
            yield finding._replace(subject=written or finding.subject)
        else:
            yield finding


def located(sources: Sequence[ConfigSource], error: ConfigError) -> ConfigError:
    """Return `error` with the file and line of the last source that sets its key.

    If the error's text begins with the key, the key is spelled as in that source.
    """
    path = error.field or ""
    for names in spellings(path):
        for source, name in product(reversed(sources), names):
            leaves = (*flattened(source.decoded.values), *source.decoded.ignored)
            if not any(f"{leaf}.".startswith(f"{name}.") for leaf in leaves):
                continue
            if name == path:
                return source.located(error)
            reason = re.sub(rf"^{re.escape(path)}\b", name, error.reason)
            kind = MissingOnHost if isinstance(error, MissingOnHost) else InvalidKey
            return source.located(kind(name, reason))
    return error


def _valid_service(
    source: ConfigSource, where: str, mapping: Mapping[str, Any], types: list[CheckType]
) -> ServiceDefinition:
    """Return a service of `source` as it is written. Raises `ConfigError`."""

    def read() -> ServiceDefinition:
        service = read_service(mapping, source="file", where=where, check_types=types)
        validate_service(service)
        return service

    return source.result("read", where, types, read)


def _valid_check(where: str, mapping: Mapping[str, Any], types: list[CheckType]) -> CheckDefinition:
    check = read_check(mapping, source="file", where=where, check_types=types)
    # In a file, a check without a name is named after its id.
    check = replace(check, name=check.name or check.id)
    validate_check(check)
    return check


def _with_key(error: ConfigError, where: str) -> ConfigError:
    """Return the error of the definition at `where`, so that it names a key."""
    if isinstance(error, DefinitionRefused):
        invalid = ScriptsOff if isinstance(error, ScriptRefused) else InvalidKey
        return invalid(where, f"{where}: {error.reason_for_files}")
    if error.field or error.file or len(error.errors) > 1:
        return error
    return InvalidKey(where, error.reason)


class _Definitions:
    """Reads the definitions of all sources. If an id repeats, the later one wins with a warning."""

    def __init__(self, loaded: LoadedConfig, plugins: Plugins | None) -> None:
        self._loaded = loaded
        self._formats = file_formats(plugins)
        self._check_types = plugins.check_types() if plugins else []
        self._transforms = plugins.service_transforms() if plugins else []
        self._handlers = [kind.key for kind in plugins.watch_handlers()] if plugins else []
        self._has_broken_plugin = bool(plugins and plugins.load_errors())
        self._places: dict[tuple[str, ...], str] = {}
        self._services: dict[str, ServiceDefinition] = {}
        self._untransformed: dict[str, ServiceDefinition] = {}
        self._checks: dict[tuple[str, str], CheckDefinition] = {}  # by id and service id
        self._watches: list[WatchDefinition] = []
        self._findings: list[KeyReport] = []

    def read(self, sources: Sequence[ConfigSource], errors: ErrorCollector) -> LoadedConfig:
        """Return the configuration with the valid definitions. The others go to `errors`."""
        add = {"services": self._service, "checks": self._check, "watches": self._watch}
        for source in sources:
            self._add(source, add, errors)
        names = {source.name for source in sources}
        self._findings += files_without_plugin(self._loaded.paths, self._formats, names)
        self._findings += unread_definitions(self._loaded.paths, self._formats, names)
        return replace(
            self._loaded,
            services=tuple(self._services.values()),
            untransformed=self._untransformed,
            checks=tuple(self._checks.values()),
            watches=tuple(self._watches),
            places=self._places,
            definition_findings=tuple(self._findings),
            sources=tuple(each.name for each in sources if each.text and each.name != _HCL),
        )

    def _add(
        self, source: ConfigSource, add: Mapping[str, Callable[..., None]], errors: ErrorCollector
    ) -> None:
        before = len(errors.found)
        for kind, entries in source.decoded.definitions.items():
            for where, mapping in entries:
                if len(errors.found) - before >= ERRORS_MAX:
                    return
                try:
                    add[kind](source, where, mapping)
                except ConfigError as error:
                    errors.found += map(source.located, _with_key(error, where).errors)

    def _types_for(self, mapping: Mapping[str, Any]) -> list[CheckType]:
        known = self._check_types
        return known + missing_check_types(mapping, known) if self._has_broken_plugin else known

    def _service(self, source: ConfigSource, where: str, mapping: Mapping[str, Any]) -> None:
        types = self._types_for(mapping)
        given = _valid_service(source, where, mapping, types)
        changed = transformed_now(self._transforms, given, "file", types)
        inputs = changed, self._loaded.config, source.is_last_good
        place = source.locate(where)
        service, warnings = source.result(
            "finalize", where, inputs, lambda: self._finalize_service(source, changed, place)
        )
        service_id = service.id or service.name
        self._findings += warnings
        self._note("service", service_id, place)
        self._services[fold(service_id)] = service
        self._untransformed[fold(service_id)] = given

    def _finalize_service(
        self, source: ConfigSource, service: ServiceDefinition, place: str
    ) -> tuple[ServiceDefinition, tuple[KeyReport, ...]]:
        name = f"check of service {service.name!r}"
        finalized = [self._finalize_check(source, check, name, place) for check in service.checks]
        warnings = [each for _, of_check in finalized for each in of_check]
        subject = f"service {service.id or service.name}"
        warnings += (of_warning(each, subject, place) for each in service_warnings(service))
        return replace(service, checks=tuple(check for check, _ in finalized)), tuple(warnings)

    def _check(self, source: ConfigSource, where: str, mapping: Mapping[str, Any]) -> None:
        types = self._types_for(mapping)
        check = source.result("read", where, types, lambda: _valid_check(where, mapping, types))
        check_id = check.id or check.name
        place = source.locate(where)
        check, warnings = self._finalize_check(source, check, f"check {check_id!r}", place)
        self._findings += warnings
        self._checks[check_id, check.service_id] = check
        self._note("check", check_id, place, check.service_id)

    def _watch(self, source: ConfigSource, where: str, mapping: Mapping[str, Any]) -> None:
        if self._has_broken_plugin and has_missing_handler(mapping, self._handlers):
            text = "this watch does not run: its handler is unknown, and a plugin cannot be loaded"
            self._warn([text], where, source.locate(where))
            return
        read = partial(read_watch, mapping, where=where, handlers=self._handlers)
        watch = source.result("read", where, self._handlers, read)
        place = self._places["watch", str(len(self._watches))] = source.locate(where)
        self._watches.append(watch)
        self._findings.append(KeyReport(KeyStatus.WORKS, f"watch {watch.type}", "", place))

    def _finalize_check(
        self, source: ConfigSource, check: CheckDefinition, name: str, place: str
    ) -> tuple[CheckDefinition, list[KeyReport]]:
        if not source.is_last_good:  # there, `DefinitionValidator` replaces a forbidden check
            validate_script_permission(check, "file", self._loaded.config)
        check, warnings = with_minimums(check, self._loaded.config, name)
        return check, [of_warning(each, name, place) for each in warnings]

    def _note(self, kind: Literal["service", "check"], name: str, place: str, *owner: str) -> None:
        """Record a valid definition, and warn if it replaces another."""
        subject = f"{kind} {name}"
        replaced = self._services.get(fold(name)) if kind == "service" else None
        earlier_name = (replaced.id or replaced.name) if replaced else name
        if earlier := self._places.get((kind, earlier_name, *owner)):
            remedy = 'to keep both, give each its own "id"'
            text = f"{kind} {name!r} replaces the one from {earlier}; {remedy}"
            self._warn([text], subject, place)
        self._places[kind, name, *owner] = place
        self._findings.append(KeyReport(KeyStatus.WORKS, subject, "", place))

    def _warn(self, warnings: Sequence[str | KeyReport], subject: str, place: str) -> None:
        self._findings += [of_warning(each, subject, place) for each in warnings]
