"""Selects the version of each configuration file to apply: the current one, or the last good."""

import os
import re
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from registry.agent.files.definition_validator import DefinitionValidator, Problem, lost_checks
from registry.agent.files.last_good import (
    lost_settings,
    stored_versions,
    take_unclear_that_ran,
    warning_of_unclear,
)
from registry.agent.files.protections import stored_protections
from registry.agent.files.rewrites import returns_soon
from registry.config.error_collector import ErrorCollector
from registry.config.files import (
    NONE_KNOWN,
    AppliedFiles,
    ConfigSource,
    Content,
    FileFault,
    placeholder,
)
from registry.config.flags import AgentFlags
from registry.config.loader import (
    LoadedConfig,
    examine_sources,
    file_formats,
    has_same_settings,
    read_definitions,
    read_sources,
    selection_in,
)
from registry.config.protections import Protections, lost_protections, protections_error
from registry.config.reload_plan import TurnsOffTls
from registry.config.validation_report import file_and_line, of_warning
from registry.errors import ConfigError
from registry.escapes import escape_bytes
from registry.plugins import Plugins
from registry.plugins.settings import PluginSelection

#: An emptied file of definitions counts as half written for this long, and then as deleted.
HALF_WRITTEN_S = 30.0

#: The most readings of the files while a tool keeps deleting and writing them.
_READINGS_MAX = 20

#: Finds the name of a service in a file that cannot be parsed.
_NAME = re.compile(r'\bname"?\s*[:=]\s*"([\w.-]+)"', re.IGNORECASE)


class _Reading(NamedTuple):
    """The definitions in one choice of versions, and what is wrong with them."""

    sources: Sequence[ConfigSource]
    loaded: LoadedConfig
    errors: list[ConfigError]
    unusable_checks: list[Problem]  # the agent would run a critical placeholder for each
    can_run: bool


class FileSelection:
    """One reading of the files. Call `settings`, configure the plugins, then call `definitions`.

    `before` is the state of a running agent. Without it, the last good versions come from the data
    directory, as for a start. The files in `known` are parsed only if their texts have changed.
    All methods block, and none changes the agent.
    """

    def __init__(
        self,
        flags: AgentFlags,
        plugins: Plugins,
        before: AppliedFiles | None = None,
        known: Mapping[str, ConfigSource] = NONE_KNOWN,
    ) -> None:
        self._flags = flags
        self._plugins = plugins
        formats = file_formats(plugins)
        for _ in range(_READINGS_MAX):
            read_at_s = time.time()
            errors = ErrorCollector()
            sources = read_sources(flags, formats, errors, known)
            missing = (before.versions.keys() if before else set()) - {it.name for it in sources}
            if not returns_soon(missing, read_at_s):
                break
        last_good = before.versions if before else stored_versions(flags, formats, sources)
        #: Whether this is the first start in its data directory, which any faulty file stops.
        self.is_strict = last_good is None
        self._is_start = before is None
        self._last_good = last_good or {}
        self._sources = list(self._with_unlisted(sources))
        lost = lost_settings(flags.paths, self._sources, self._last_good)
        skipped = sorted(lost.keys() - {each.name for each in self._sources})
        self._sources += (placeholder(name, Content.UNREADABLE) for name in skipped)
        self._by_name = {escape_bytes(each.name): each for each in self._sources}
        self._unclear = take_unclear_that_ran(errors, sources, self._last_good)
        self._errors = errors.found
        self._half_written: dict[str, float] = {}
        if not self.is_strict:
            self._note_empty_files(before.half_written if before else {})
        self._errors += lost.values()

    def plugin_selection(self) -> PluginSelection:
        return selection_in(self._sources)

    def has_settings_of(self, loaded: LoadedConfig) -> bool:
        """Whether the files have the same settings as `loaded`, so that `settings` is needless."""
        are_known = all(map(self._stands_alone, self._errors))
        return are_known and has_same_settings(loaded, self._sources)

    def settings(self, active: Protections | None = None) -> LoadedConfig:
        """Return the agent's settings, without definitions. Raises `ConfigError`.

        `active` has the protections of a running agent. The default is the stored ones.
        """
        errors = ErrorCollector([each for each in self._errors if not self._stands_alone(each)])
        sources = [
            replace(each, decoded=replace(each.decoded, definitions={})) for each in self._sources
        ]
        loaded = examine_sources(self._flags, sources, errors, self._plugins).loaded
        errors.raise_any()
        before = active or stored_protections(loaded.config)
        if lost := lost_protections(before, loaded.protections):
            raise protections_error(lost)
        return loaded

    def definitions(
        self,
        settings: LoadedConfig,
        validator: DefinitionValidator,
        settings_error: ConfigError | None = None,
    ) -> LoadedConfig:
        """Return `settings` with the definitions that are in effect, and the faults of the files.

        Raises `ConfigError` if a faulty file may have settings. A running agent then calls again
        with its old settings and that `settings_error`. A last good version may have become
        invalid, for example because its plugin was removed. A start then uses its valid part. For
        a running agent this raises too, so that its services stay.
        """
        errors = [*self._errors, *(settings_error.errors if settings_error else ())]
        reading = self._read_without_faulty_files(settings, validator, errors)
        while self._is_start and (invalid := self._invalid_last_good(reading)):
            for version in invalid:
                self._last_good[version.name] = self._valid_part(version, settings, validator)
            reading = self._read_without_faulty_files(settings, validator, errors)
        if settings_error is None:
            ErrorCollector([each for each in errors if not self._stands_alone(each)]).raise_any()
        if not reading.can_run:
            raise ErrorCollector(reading.errors).error
        loaded = reading.loaded
        lost = list(lost_checks(loaded))
        names = {each.id or each.name: each.name for each in loaded.services}
        files = AppliedFiles(
            versions={each.name: each for each in reading.sources if _has_content(each)},
            half_written=self._half_written,
            faults=(*self._faults(errors, names), *(_conflict(each, names) for each in lost)),
            unclear=tuple(self._unclear_faults(names)),
            placeholder_checks=tuple(
                each.placeholder for each in (*reading.unusable_checks, *lost) if each.placeholder
            ),
        )
        text = f"the file is empty, so its last version stays for up to {HALF_WRITTEN_S:g} s"
        waiting = (of_warning(text, "file", escape_bytes(name)) for name in self._half_written)
        findings = (*loaded.definition_findings, *waiting, *map(warning_of_unclear, self._unclear))
        return replace(loaded, files=files, definition_findings=findings)

    def _read_without_faulty_files(
        self, settings: LoadedConfig, validator: DefinitionValidator, errors: list[ConfigError]
    ) -> _Reading:
        """Read the definitions, with the last good version in place of each faulty file.

        A file is faulty if it has one of the `errors`, to which this adds those that it finds. It
        reads again after each find, because a check in one file may need a service of another.
        """
        while True:
            reading = self._read(settings, list(self._versions(errors)), validator)
            current = {escape_bytes(each.name) for each in reading.sources if not each.is_last_good}
            if not (new := [each for each in reading.errors if _file_of(each) in current]):
                return reading
            errors += new

    def _read(
        self,
        settings: LoadedConfig,
        sources: Sequence[ConfigSource],
        validator: DefinitionValidator,
    ) -> _Reading:
        errors = ErrorCollector()
        loaded = read_definitions(settings, sources, errors, self._plugins)
        if errors.found:  # stop here: the checks of an invalid service would look like orphans
            return _Reading(sources, loaded, errors.found, [], can_run=False)
        loaded, orphans = validator.without_orphans(loaded)
        unusable = list(validator.unusable_checks(loaded))
        of_watches = list(validator.watch_errors(loaded))
        found = [*orphans, *(each.error for each in unusable if each.is_of_file), *of_watches]
        return _Reading(sources, loaded, found, unusable, can_run=not of_watches)

    def _invalid_last_good(self, reading: _Reading) -> list[ConfigSource]:
        """Return the last good versions that keep the agent from running, and are still whole."""
        faulty = set() if reading.can_run else set(map(_file_of, reading.errors))
        whole = (each for each in self._last_good.values() if not each.is_partial)
        return [each for each in whole if escape_bytes(each.name) in faulty]

    def _valid_part(
        self, version: ConfigSource, settings: LoadedConfig, validator: DefinitionValidator
    ) -> ConfigSource:
        """Return `version` without the definitions that this agent cannot load."""
        valid = replace(version.decoded, definitions={})
        for kind, entries in version.decoded.definitions.items():
            valid.definitions[kind] = []
            for where, mapping in entries:
                decoded = replace(valid, definitions={kind: [(where, mapping)]})
                alone = replace(version, decoded=decoded, is_last_good=True)
                if self._read(settings, [alone], validator).can_run:
                    valid.definitions[kind].append((where, mapping))
                elif kind == "checks":  # without it, its service would count as healthy
                    valid.definitions[kind].append((where, _critical(mapping, version, where)))
        return replace(version, decoded=valid, is_partial=True, is_clean=False, results={})

    def _versions(self, errors: Iterable[ConfigError]) -> Iterator[ConfigSource]:
        """Yield the sources, with the last good version in place of each faulty file."""
        faulty = set(map(_file_of, errors))
        for source in self._sources:
            is_faulty = source.content is Content.UNREADABLE or escape_bytes(source.name) in faulty
            if not is_faulty and source.name not in self._half_written:
                yield source
            elif not source.is_file:  # flags do not change, so they are their own last version
                yield replace(source, is_last_good=True)
            elif last_good := self._last_good.get(source.name):
                yield replace(last_good, is_last_good=True)

    def _stands_alone(self, error: ConfigError) -> bool:
        """Whether `error` is in a file that is known to have no settings of the agent."""
        source = self._by_name.get(_file_of(error))
        if self.is_strict or source is None or not source.is_file:
            return False
        contents = {source.content, self._last_good.get(source.name, source).content}
        return Content.DEFINITIONS in contents and Content.SETTINGS not in contents

    def _with_unlisted(self, sources: Iterable[ConfigSource]) -> Iterator[ConfigSource]:
        """Yield the sources, and the known files of each directory that cannot be listed."""
        for source in sources:
            yield source
            if source.content is Content.UNREADABLE and source.name in self._flags.paths:
                names = (name for name in self._last_good if Path(name).parent == Path(source.name))
                yield from (placeholder(name, Content.UNREADABLE) for name in names)

    def _note_empty_files(self, known: dict[str, float]) -> None:
        empty = [each.name for each in self._sources if each.content is Content.EMPTY]
        names = set(map(escape_bytes, empty))  # a lone newline is invalid JSON, but no fault
        self._errors = [each for each in self._errors if _file_of(each) not in names]
        for name in filter(self._last_good.__contains__, empty):
            until_s = known.get(name) or time.monotonic() + HALF_WRITTEN_S - _age_s(name)
            if self._last_good[name].content is Content.DEFINITIONS and until_s > time.monotonic():
                self._half_written[name] = until_s

    def _unclear_faults(self, names: dict[str, str]) -> Iterator[FileFault]:
        for error in self._unclear:
            services = dict.fromkeys(_service_names(self._by_name[_file_of(error)], names))
            yield FileFault((error,), "it loads only until it is edited", tuple(services))

    def _faults(self, errors: Iterable[ConfigError], names: dict[str, str]) -> Iterator[FileFault]:
        """Yield one fault for each file. `names` has the names of the services by id."""
        by_file: dict[str, dict[str, ConfigError]] = {}
        for error in errors:
            by_file.setdefault(_file_of(error), {})[str(error)] = error
        for file, by_text in by_file.items():
            found = tuple(by_text.values())
            source = self._by_name.get(file)
            last_good = source and self._last_good.get(source.name)
            effect = "its last good version stays in effect" if last_good else "it is not applied"
            if last_good and last_good.is_partial:
                effect = "only what is still valid of its last good version runs"
            stops_start = not self._stands_alone(found[0])
            if isinstance(found[0], TurnsOffTls):
                effect = found[0].reason
                stops_start = False
            versions = filter(None, (source, last_good))
            services = [name for each in versions for name in _service_names(each, names)]
            if source and not any(source.decoded.definitions.values()):
                services += _guessed_services(source, last_good)
            yield FileFault(found, effect, tuple(dict.fromkeys(services)), stops_start)


def _critical(check: Mapping[str, object], source: ConfigSource, where: str) -> dict[str, object]:
    """Return a TTL check that nothing renews, with the identity of `check`."""
    keys = ("id", "name", "service_id", "serviceid", "token")
    identity = {key: value for key, value in check.items() if key.casefold() in keys}
    notes = f"The check in {source.locate(where)} cannot run. `registry reload` shows why."
    return identity | {"ttl": "1s", "notes": notes}


def _conflict(problem: Problem, names: dict[str, str]) -> FileFault:
    owner = problem.placeholder.service_id if problem.placeholder else ""
    services = (names.get(owner, owner),) if owner else ()
    return FileFault((problem.error,), problem.error.reason, services)


def _service_names(source: ConfigSource, names: dict[str, str]) -> Iterator[str]:
    """Yield the services that a file is about, as far as a faulty file tells."""
    for kind, keys in (("services", {"name"}), ("checks", {"service_id", "serviceid"})):
        for _, mapping in source.decoded.definitions.get(kind, ()):
            for key, value in mapping.items():
                if key.casefold() in keys and isinstance(value, str):
                    yield names.get(value, value) if kind == "checks" else value


def _guessed_services(source: ConfigSource, last_good: ConfigSource | None) -> list[str]:
    """Guess the services of a file in which no definition was found. "" stands for any service."""
    written = _NAME.findall(source.text)
    return written if last_good else [*written, Path(escape_bytes(source.name)).stem, ""]


def _has_content(source: ConfigSource) -> bool:
    return source.is_file and source.content is not Content.EMPTY


def _file_of(error: ConfigError) -> str:
    return file_and_line(error.file or "")[0]


def _age_s(path: str) -> float:
    """Return the time since the file was changed, which may have been before the agent started."""
    with suppress(OSError):
        return max(0.0, time.time() - os.stat(path).st_ctime)
    return 0.0
