"""An instance that replaces a failing one, and fails from the start, continues that failure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain, takewhile

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.timeline.queries import FIRST, LAST, shown_entry
from registry.features.timeline.storage import Entry, runs
from registry.storage.store import Reader
from registry.storage.throttled import through
from registry.values.catalog import CRITICAL, fold
from registry.values.causes import WINDOW_MS, Failure

#: The node and id of an instance, in lower case.
_Place = tuple[str, str]


def backdate(
    failures: list[Failure], permissions: Permissions, reader: Reader
) -> dict[Failure, Failure]:
    """The failures that began before a restart, each with the time of that beginning."""
    since_ms = min(each.time_ms for each in failures) - WINDOW_MS
    restarted = {each.service for each in failures} & {
        entry.service
        for run in _runs(reader, "service")
        for entry in takewhile(lambda each: each.time_ms >= since_ms, run)
        if entry.kind == "service" and (entry.action == "deregistered" or entry.count > 1)
    }
    by_service = defaultdict[str, list[Entry]](list)
    for entry in chain(*_runs(reader, "service", "check")) if restarted else ():
        if entry.service in restarted and shown_entry(permissions, entry):
            by_service[entry.service].append(entry)
    onsets = {
        (service, _place(entry), entry.time_ms): onset
        for service, entries in by_service.items()
        for entry, onset in _continued(through(reader, sorted(entries, key=lambda it: it.position)))
    }
    return {
        each: replace(each, time_ms=first.time_ms, index=first.index)
        for each in failures
        if (first := onsets.get((each.service, _place(each), each.time_ms)))
    }


def _runs(reader: Reader, *kinds: str) -> Iterator[Iterator[Entry]]:
    return runs(reader, kinds.__contains__, FIRST, LAST, reverse=True)


def _place(event: Entry | Failure) -> _Place:
    return fold(event.node), fold(event.service_id)


def _continued(entries: Iterable[Entry]) -> Iterator[tuple[Entry, Entry]]:
    """Each new critical check of a service that continues a failure, and the start of that."""
    failing = defaultdict[_Place, dict[str, Entry]](dict)  # the starts, by the id of the check
    removed = dict[_Place, tuple[int, Entry]]()  # when it left, and the start
    for entry in entries:
        checks = failing[place := _place(entry)]
        onset = next(iter(checks.values()), None)
        if (entry.kind, entry.action) == ("service", "deregistered"):
            checks.clear()
            removed.pop(place, None)
            if onset:
                removed[place] = entry.time_ms, onset
        elif entry.kind == "check" and entry.action != CRITICAL:
            checks.pop(entry.check_id, None)
        elif entry.kind == "check" and entry.previous:
            checks[entry.check_id] = entry
        elif entry.kind == "check":
            if removed and not onset:
                left_ms, first = removed.pop(place) if place in removed else removed.popitem()[1]
                onset = first if entry.time_ms - left_ms <= WINDOW_MS else None
            checks[entry.check_id] = onset or entry
            if onset:
                yield entry, onset
