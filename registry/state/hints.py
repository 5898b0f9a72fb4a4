"""Finds the change that may have caused a failure. Features know the changes, as a `HintSource`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Annotated, Final, NamedTuple

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Query
from registry.state.catalog.history import history_of
from registry.state.catalog.records import node_level_checks
from registry.storage.store import Reader
from registry.values.bounds import Bound
from registry.values.catalog import CRITICAL, is_maintenance_id
from registry.values.causes import NODE_LAG_MS, Failure, Hint

FAILURES_MAX: Final = 2000

#: Returns changes that concern a failure, came shortly before it, and are visible to the token.
Finder = Callable[[Failure], Iterable[Hint]]


class HintSource(NamedTuple):
    """The decorator of a function that prepares a `Finder` for the failures of one query."""

    prepare: Callable[[FindHints, Permissions, Reader], Finder]
    #: Finds the failures that only continue an earlier one, and gives them its time.
    backdate: Callable[[list[Failure], Permissions, Reader], dict[Failure, Failure]] | None = None


#: Those of the schema, which fills this list.
HINT_SOURCES: Final[list[HintSource]] = []


class FindHints(Query, tag="find-hints", frozen=True, kw_only=True):
    """For each failure, the last change that concerns it, or None. It does not block."""

    failures: Annotated[tuple[Failure, ...], Bound(max_length=FAILURES_MAX)] = ()
    #: Omit the keys that the token may read but not list.
    only_listable: bool = False

    is_slow = True
    authorize = any_token
    visible = unfiltered

    def under_key_list_policy(self) -> FindHints:
        return replace(self, only_listable=True)

    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return any(map(permissions.hides_some, ("key", "node", "service")))

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[Hint | None]]:
        onsets = {each: each for each in self.failures if _may_read(permissions, each)}
        for source in HINT_SOURCES:
            if onsets and source.backdate:
                onsets |= source.backdate(list(onsets), permissions, reader)
        doubtful = {each for each in onsets.values() if _is_of_failed_node(reader, each)}
        services = {each.service for each in onsets.values() if each not in doubtful}
        failures = tuple(each for each in onsets.values() if each.service in services)
        asked = replace(self, failures=failures)
        finders = [each.prepare(asked, permissions, reader) for each in HINT_SOURCES if failures]
        found = {}
        for failure in failures:
            if hint := _likeliest([each for find in finders for each in find(failure)]):
                found[failure] = hint
        # A failed node clears a change, unless the service has failed after it elsewhere too.
        suspects = {_suspect(each, hint) for each, hint in found.items() if each not in doubtful}
        found = {each: hint for each, hint in found.items() if _suspect(each, hint) in suspects}
        return 0, [found.get(onsets[each]) if each in onsets else None for each in self.failures]


def _suspect(failure: Failure, hint: Hint) -> tuple[str, str, str, int]:
    return failure.service, hint.kind, hint.key, hint.release


def _likeliest(hints: list[Hint]) -> Hint | None:
    """The last one. But a release outranks keys, and the registrations that restarts bring."""
    if any(each.release for each in hints):
        hints = [each for each in hints if each.kind != "key" and each.action != "registered"]
    return max(hints, key=lambda it: (it.time, it.release), default=None)


def _is_of_failed_node(reader: Reader, failure: Failure) -> bool:
    """Whether an instance has failed because its node was down, or was about to be found down."""
    for check in node_level_checks(reader, failure.node) if failure.service else ():
        if not is_maintenance_id(check.check_id) and (past := history_of(reader, check)):
            until_ms = failure.time_ms + NODE_LAG_MS
            steps = [
                *past.critical_shares(past.since_ms),
                (past.since_ms, check.status == CRITICAL),
            ]
            before = [share for at_ms, share in steps if at_ms <= failure.time_ms]
            after = [share for at_ms, share in steps if failure.time_ms < at_ms <= until_ms]
            if any(before[-1:] + after):
                return True
    return False


def _may_read(permissions: Permissions, failure: Failure) -> bool:
    return permissions.allows("node", failure.node, "read") and (
        not failure.service or permissions.allows("service", failure.service, "read")
    )
