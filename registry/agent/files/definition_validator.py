"""Finds the errors in definitions that only the plugins or other definitions can reveal."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from typing import NamedTuple

from msgspec.structs import replace

from registry.agent.consul_import import consul_import
from registry.agent.local.definition_records import (
    complete_check,
    critical_placeholder,
    prepare_check,
    service_checks,
    stored_readings,
)
from registry.agent.local.persistence import stored_checks, stored_services
from registry.agent.records import FROM_API, FROM_FILE
from registry.agent.watches.handlers import make_handler
from registry.config.definition_rules import ScriptRefused, validate_script_permission
from registry.config.error_collector import ScriptsOff
from registry.config.loader import LoadedConfig
from registry.config.values import AgentConfig
from registry.errors import ConfigError, Rejected
from registry.plugins import Plugins
from registry.values.catalog import fold
from registry.values.definitions import CheckDefinition, WatchDefinition


class Problem(NamedTuple):
    """An error with its file and line, and the critical check that shows it on a service."""

    error: ConfigError
    placeholder: CheckDefinition | None = None
    #: False if the cause is a plugin that cannot be loaded.
    is_of_file: bool = True


@dataclass(frozen=True)
class DefinitionValidator:
    """Validates definitions for an agent that runs with `config`. Plugins may block its methods."""

    config: AgentConfig
    plugins: Plugins
    #: Whether a service with this id exists that no file defines.
    is_registered: Callable[[str], bool]
    #: The definitions that already run. Their plugins are not asked again.
    running_checks: Mapping[str, CheckDefinition] = field(default_factory=dict)
    running_watches: Sequence[WatchDefinition] = ()

    @classmethod
    def for_start(cls, config: AgentConfig, plugins: Plugins) -> DefinitionValidator:
        is_stored = stored_services(config.data_dir)
        of_consul = cache(
            partial(consul_import(plugins).service_ids, config.data_dir, plugins.check_types())
        )
        return cls(config, plugins, lambda owner: is_stored(owner) or owner in of_consul())

    def unusable_checks(self, loaded: LoadedConfig) -> Iterator[Problem]:
        """Yield a problem for each check that this agent cannot or must not run."""
        broken = ", ".join(self.plugins.load_errors())
        for given, place in _placed_checks(loaded):
            check = complete_check(given, self.config)
            if broken and check.plugin_type and not self.plugins.check_type(check.plugin_type):
                reason = f'there is no check type "{check.plugin_type}", and the plugin {broken}'
                error = ConfigError(f"{reason} cannot be loaded", file=place)
                yield Problem(error, critical_placeholder(check, error), is_of_file=False)
                continue
            try:
                validate_script_permission(check, "file", self.config)
                if self.running_checks.get(check.id) != check:
                    prepare_check(check, FROM_FILE, self.config, self.plugins.check_type)
            except (Rejected, ConfigError) as cause:
                field = f"check {check.id}"
                error = ConfigError(str(cause), file=place, field=field)
                if isinstance(cause, ScriptRefused):
                    error = ScriptsOff(field, f"{field}: {cause}", file=place)
                yield Problem(error, critical_placeholder(check, error))

    def unusable_stored_checks(
        self, loaded: LoadedConfig
    ) -> Iterator[tuple[CheckDefinition, Exception]]:
        """Yield each check from the HTTP API that a start would make critical, with the cause.

        Raises `StorageError`.
        """
        filed = {fold(check.id) for check, _ in _placed_checks(loaded)}
        for stored in stored_checks(self.config.data_dir):
            if stored.type or fold(stored.check.id) in filed:
                continue
            errors = []
            for check in stored_readings(stored.check):
                try:
                    prepare_check(check, FROM_API, self.config, self.plugins.check_type)
                    break
                except (Rejected, ConfigError) as error:
                    errors.append(error)
            else:
                yield stored.check, errors[0]

    def watch_errors(self, loaded: LoadedConfig) -> Iterator[ConfigError]:
        # Definitions are not hashable. Those of an unchanged file are the same objects.
        same = set(map(id, self.running_watches)).intersection(map(id, loaded.watches))
        others = {repr(each) for each in self.running_watches if id(each) not in same}
        for number, watch in enumerate(loaded.watches):
            try:
                if id(watch) not in same and repr(watch) not in others:
                    make_handler(watch, self.plugins)
            except ConfigError as error:
                place = loaded.places["watch", str(number)]
                yield ConfigError(error.reason, file=place, field=error.field)

    def without_orphans(self, loaded: LoadedConfig) -> tuple[LoadedConfig, list[ConfigError]]:
        """Return `loaded` without the checks whose service is missing, and an error for each."""
        owners = {"", *(fold(each.id or each.name) for each in loaded.services)}
        checks = []
        errors = []
        for check in loaded.checks:
            if fold(check.service_id) in owners or self.is_registered(check.service_id):
                checks.append(check)
                continue
            check_id = check.id or check.name
            reason = f'ServiceID "{check.service_id}" does not exist'
            place = loaded.places["check", check_id, check.service_id]
            errors.append(ConfigError(reason, file=place, field=f"check {check_id}"))
        return replace(loaded, checks=tuple(checks)), errors

    def errors(self, loaded: LoadedConfig) -> Iterator[ConfigError]:
        """Yield the errors that stop the start of a new agent."""
        loaded, orphans = self.without_orphans(loaded)
        yield from orphans
        yield from (each.error for each in self.unusable_checks(loaded) if each.is_of_file)
        yield from self.watch_errors(loaded)


def lost_checks(loaded: LoadedConfig) -> Iterator[Problem]:
    """Yield a problem for each check that does not run because a later check has its id."""
    placed = list(_placed_checks(loaded))
    winners = {fold(check.id): (check, place) for check, place in placed}
    for check, place in placed:
        winner, winner_place = winners[fold(check.id)]
        if winner == check:
            continue
        reason = f"a check in {winner_place} has the same id; give each check its own id"
        error = ConfigError(reason, file=place, field=f"check {check.id}")
        critical = replace(
            critical_placeholder(check, error), id=f"_conflict:{check.service_id}:{check.id}"
        )
        # A critical check of the node would take all of its services out of discovery.
        yield Problem(error, critical if check.service_id else None)


def _placed_checks(loaded: LoadedConfig) -> Iterator[tuple[CheckDefinition, str]]:
    """Yield each check with its id and its `FILE:LINE`, in the order in which they are applied."""
    for service in loaded.services:
        place = loaded.places["service", service.id or service.name]
        yield from ((check, place) for check in service_checks(service))
    for check in loaded.checks:
        check_id = check.id or check.name
        yield replace(check, id=check_id), loaded.places["check", check_id, check.service_id]
