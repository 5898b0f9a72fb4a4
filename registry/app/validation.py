"""Finds out what an agent would do with configuration files, for `registry validate`."""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from registry import builtins
from registry.agent.consul_import import consul_import
from registry.agent.files.definition_validator import DefinitionValidator, lost_checks
from registry.agent.files.last_good import (
    lost_settings,
    stored_versions,
    take_unclear_that_ran,
    warning_of_unclear,
)
from registry.agent.files.protections import stored_protections
from registry.agent.process.startup import load_plugins, start_errors
from registry.app.lint import Linter
from registry.config.check_types import check_key
from registry.config.definition_schema import Schema, definition_schema
from registry.config.error_collector import ErrorCollector, MissingOnHost
from registry.config.files import ConfigSource, Content, Unreadable, read_paths
from registry.config.flags import COMMAND_LINE, AgentFlags
from registry.config.loader import (
    PACKAGES,
    Examination,
    LoadedConfig,
    Parsed,
    examine_sources,
    file_formats,
    located,
    read_sources,
)
from registry.config.protections import lost_protections, protections_error
from registry.config.validation_report import KeyReport, KeyStatus, of_warning
from registry.errors import ConfigError, StorageError
from registry.escapes import escape_bytes
from registry.http.watch_filters import filter_error
from registry.plugins import Plugins
from registry.plugins.isolation import IsolatedCheckType

#: Files that set any of these keys are taken for a whole agent's configuration, which must be
#: complete.
_KEYS_OF_AN_AGENT = {"data_dir", "server", "datacenter", "node_name", "bind_addr", "retry_join"}
#: Settings that are assumed if the files are only a part of an agent's configuration.
_REST = {"data_dir": "/nonexistent", "bind_addr": "127.0.0.1", "enable_local_script_checks": True}
_EMPTY = "the file is empty; write it again, or delete it"


class Validation(NamedTuple):
    """The result of `registry validate`.

    `errors` omits problems that exist only on this host. `findings` includes them.
    """

    findings: list[KeyReport]
    errors: ErrorCollector


def validate_paths(
    paths: Sequence[str | Path],
    config_format: str = "",
    plugin_dirs: Sequence[str] = (),
) -> Validation:
    """Examine files and directories as one configuration.

    Raises `ConfigError` only if `config_format` is unknown.
    """
    flags = AgentFlags(
        values={},
        paths=tuple(map(str, paths)),
        config_format=config_format,
        plugin_dirs=tuple(plugin_dirs),
    )
    parsed: Parsed = {}
    try:
        plugins = load_plugins(flags, builtins.load(), skips_absent=True, parsed=parsed)
        with closing(plugins):
            formats = file_formats(plugins)
            rejected = ErrorCollector()
            read = list(read_paths(flags.paths, config_format, formats, rejected, parsed))
            last_good = stored_versions(flags, formats, read) or {}
            lost = lost_settings(flags.paths, read, last_good)
            ErrorCollector(list(lost.values())).raise_any()
            empty = _empty_files(read)
            if _is_only_a_part(flags, read, rejected):
                flags = replace(flags, values=_REST)
            errors = ErrorCollector()
            sources = read_sources(flags, formats, errors, {each.name: each for each in read})
            examination = examine_sources(flags, sources, errors, plugins)
            unclear = take_unclear_that_ran(examination.errors, read, last_good)
            _add_start_errors(examination, plugins)
            unprotected = _examine_protections(examination, _omits_files(flags, read, last_good))
            of_plugins = _examine_plugins(examination, plugins)
            imported = _previewed_import(examination, plugins)
            stored = list(_stored_checks(examination, plugins))
            mistakes = list(_mistakes(examination, plugins))
    except ConfigError as error:  # usually a plugin that cannot be loaded
        if error.field == "config-format":
            raise
        return Validation(list(map(_failure, error.errors)), ErrorCollector(list(error.errors)))
    loaded, sources, errors, _ = examination
    key_findings = loaded.key_findings
    if not any(map(os.path.isdir, flags.paths)):  # the installation is no fault of a single file
        key_findings = tuple(
            each._replace(verdict=KeyStatus.WARNING) if each.subject == PACKAGES else each
            for each in key_findings
        )
    settings = [*key_findings, *_keys(sources)]
    if any(isinstance(error, Unreadable) for error in errors.found):
        settings = []  # that file may change the effect of any setting, so none was examined
    findings = [*map(_failure, errors.found), *settings, *loaded.definition_findings, *imported]
    findings += [*_invalid_filters(loaded), *mistakes, *empty, *of_plugins, *stored, *unprotected]
    findings += map(warning_of_unclear, unclear)
    findings = [each._replace(place=each.place or _place(sources, each)) for each in findings]
    # An agent starts in spite of these, so that an upgrade does not stop it.
    errors.found += (
        located(sources, ConfigError(each.reason, field=each.subject))
        for each in key_findings
        if each.verdict is KeyStatus.FAILS
    )
    return Validation(
        [each for each in _without_disproved(findings) if each.place != COMMAND_LINE],
        ErrorCollector([each for each in errors.found if not isinstance(each, MissingOnHost)]),
    )


def installed_schema(plugin_dirs: Sequence[str] = ()) -> Schema:
    """Return the JSON Schema of a file of definitions, with the checks and handlers of plugins.

    Raises `ConfigError` if a plugin cannot be loaded.
    """
    flags = AgentFlags(values={}, plugin_dirs=tuple(plugin_dirs))
    with closing(load_plugins(flags, builtins.load())) as plugins:
        handlers = [kind.key for kind in plugins.watch_handlers()]
        return definition_schema(plugins.check_types(), handlers)


def _mistakes(examination: Examination, plugins: Plugins) -> Iterator[KeyReport]:
    """Report what the agent would accept, but drop or never make work."""
    loaded = examination.loaded
    linter = Linter(plugins, loaded.services)
    for source in examination.sources:
        yield from linter.findings(source)


def _empty_files(read: Sequence[ConfigSource]) -> list[KeyReport]:
    """Warn of each empty file. Raises `ConfigError` if there is no other file."""
    names = [source.name for source in read if source.content is Content.EMPTY]
    if len(names) == len(read):
        ErrorCollector([ConfigError(_EMPTY, file=name) for name in names]).raise_any()
    return [KeyReport(KeyStatus.WARNING, "file", _EMPTY, escape_bytes(name)) for name in names]


def _is_only_a_part(
    flags: AgentFlags, read: Sequence[ConfigSource], rejected: ErrorCollector
) -> bool:
    """Whether the files are only a part of a configuration, such as service definitions.

    Files in which every key is `rejected` count as a part: nothing shows that they are more.
    """
    keys = {path for source in read for path in source.written()}
    if keys:
        return _are_files(flags, read) and keys.isdisjoint(_KEYS_OF_AN_AGENT)
    has_definitions = any(any(source.decoded.definitions.values()) for source in read)
    return has_definitions or bool(rejected.found)


def _are_files(flags: AgentFlags, read: Sequence[ConfigSource]) -> bool:
    """Whether each path names a file, and not a directory."""
    return [source.name for source in read] == [str(Path(path)) for path in flags.paths]


def _omits_files(
    flags: AgentFlags, read: Sequence[ConfigSource], last_good: Mapping[str, ConfigSource]
) -> bool:
    """Whether single files were given, and the agent has further files of settings."""
    others = last_good.keys() - {source.name for source in read}
    return _are_files(flags, read) and any(map(os.path.exists, others))


def _examine_protections(examination: Examination, omits_files: bool) -> list[KeyReport]:
    """Add an error for missing protections, or return warnings if other files may have them."""
    loaded, _, errors, is_finalized = examination
    if not is_finalized:
        return []
    stored = stored_protections(loaded.config)
    lost = lost_protections(stored, loaded.protections.with_flags_of(stored))
    if lost and not omits_files:
        errors.add(protections_error(lost))
        return []
    text = "is missing in these files, so the agent will start only if another file sets it"
    return [of_warning(f"{key} {text}") for key in lost]


def _add_start_errors(examination: Examination, plugins: Plugins) -> None:
    loaded, sources, errors, is_finalized = examination
    if not is_finalized:
        return
    more = ErrorCollector()
    with more.collect():
        start_errors(loaded, plugins).raise_any()
    for error in more.found:
        errors.add(located(sources, error))
    errors.found += (each.error for each in lost_checks(loaded))


def _examine_plugins(examination: Examination, plugins: Plugins) -> list[KeyReport]:
    """Add an error for each plugin that cannot be loaded. Return their other faults as warnings."""
    if examination.is_finalized:  # otherwise the plugins have not got their settings
        plugins.collect_of_third_parties()
    broken = plugins.load_errors()
    examination.errors.found += broken.values()
    return [
        KeyReport(KeyStatus.WARNING, "plugins", f"plugin {each['Name']}: {error}")
        for each in plugins.report()
        if each["Name"] not in broken and each["Configured"]
        for error in each["Errors"]
    ]


def _previewed_import(examination: Examination, plugins: Plugins) -> list[KeyReport]:
    """Report what importing the data directory of a Consul client would do.

    Failures are added to `examination.errors`. The other findings are returned.
    """
    loaded, _, errors, is_finalized = examination
    findings = consul_import(plugins).preview(loaded, plugins) if is_finalized else []
    for each in findings:
        if each.verdict is KeyStatus.FAILS:
            errors.add(ConfigError(each.reason, file=each.place))
    return [each for each in findings if each.verdict is not KeyStatus.FAILS]


def _stored_checks(examination: Examination, plugins: Plugins) -> Iterator[KeyReport]:
    """Report each check in the data directory that would be critical after a restart.

    If the check's plugin is loaded, this is a failure, which is added to `examination.errors`. The
    others are warnings, because a flag of the agent is their usual explanation.
    """
    loaded, _, errors, is_finalized = examination
    config = loaded.config
    if not is_finalized or not config.data_dir or config.dev_mode:
        return
    validator = DefinitionValidator.for_start(config, plugins)
    try:
        unusable = list(validator.unusable_stored_checks(loaded))
    except (StorageError, ValueError) as error:  # ValueError: no valid path
        yield KeyReport(
            KeyStatus.WARNING, "data_dir", f"the stored checks are not examined: {error}"
        )
        return
    for check, cause in unusable:
        owner = f'the service "{check.service_id}"' if check.service_id else "the node"
        text = (
            f'the stored check "{check.id}" of {owner} would be critical after a restart: {cause}'
        )
        kind = plugins.check_type(check_key(check))
        if isinstance(kind, IsolatedCheckType):
            errors.add(ConfigError(text, file=config.data_dir))
            continue
        if kind is None:
            text += "; if the agent has the flag -plugin-dir, give it to validate too"
        yield KeyReport(KeyStatus.WARNING, f"check {check.id}", text, config.data_dir)


def _invalid_filters(loaded: LoadedConfig) -> Iterator[KeyReport]:
    """Report watches with an invalid filter. As in Consul, the agent starts in spite of them."""
    findings = (each for each in loaded.definition_findings if each.subject.startswith("watch "))
    for watch, finding in zip(loaded.watches, findings, strict=True):
        if watch.filter and (reason := filter_error(watch)):
            yield finding._replace(verdict=KeyStatus.NO_EFFECT, reason=reason)


def _failure(error: ConfigError) -> KeyReport:
    verdict = KeyStatus.FAILS_HERE if isinstance(error, MissingOnHost) else KeyStatus.FAILS
    reason = str(error).removeprefix(f"{error.file}: ")
    return KeyReport(verdict, error.field or "", reason, error.file or "")


def _place(sources: Sequence[ConfigSource], finding: KeyReport) -> str:
    return located(sources, ConfigError("", field=finding.subject)).file or ""


def _without_disproved(findings: Sequence[KeyReport]) -> list[KeyReport]:
    """Drop the finding "works" for each subject that another finding shows not to work."""
    harmless = (KeyStatus.WORKS, KeyStatus.WARNING)
    judged = {(each.subject, each.place) for each in findings if each.verdict not in harmless}
    return [
        each
        for each in findings
        if each.verdict is not KeyStatus.WORKS or (each.subject, each.place) not in judged
    ]


def _keys(sources: Sequence[ConfigSource]) -> Iterator[KeyReport]:
    for source in sources:
        for path in source.written():
            yield KeyReport(KeyStatus.WORKS, path, place=source.locate(path))
