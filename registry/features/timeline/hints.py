"""The entries that concern a failure: its keys, registration, maintenance, drains and weights."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import product, takewhile
from typing import Final, NamedTuple

from registry.acl.permissions import Permissions
from registry.features.timeline.queries import FIRST, LAST, STEERING_KINDS, may_list, shown_entry
from registry.features.timeline.restarts import backdate
from registry.features.timeline.storage import Entry, runs
from registry.state.catalog.records import fold, get_node, get_service
from registry.state.hints import Finder, FindHints, HintSource
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL, PASSING, WARNING
from registry.values.causes import WINDOW_MS, Failure, Hint
from registry.values.times import time_of
from registry.values.traffic import locality_of

_KINDS: Final = ("key", "service", "maintenance", *STEERING_KINDS)

#: The service of a key, as in `web/…`, `config/web/…`, `config/web,prod/…` and `config/web.yml`.
_OWNER: Final = re.compile(
    r"(?:(?:configs?|configuration|services?|apps?)/)?([^/]*?)(?:[/,]|(?:\.(?:ya?ml|json|properties))?$)"
)

#: So many changes of one thing within this time are routine, such as a heartbeat.
_ROUTINE_CHANGES: Final = 5
_ROUTINE_MS: Final = 4 * WINDOW_MS

#: The service, instance, node and zone to which a change is limited, in lower case.
_Scope = tuple[str, str, str, str]


class _Verdict(NamedTuple):
    """What the entries of a scope up to `moment` suggest. Later ones never change it."""

    moment: tuple[int, int]
    suspect: Entry | None  # the last change that is not routine
    #: When a key last began to change often. That may be the cause, so nothing older is a hint.
    burst_ms: int


def failure_in(entry: Entry) -> Failure | None:
    """None unless the entry says that something got worse. A check without a result has not."""
    if entry.kind == "check" and entry.action == CRITICAL:
        is_worse = bool(entry.previous or entry.output)
    else:
        change = entry.kind, entry.previous, entry.action
        is_worse = change in (("check", PASSING, WARNING), ("member", "", "failed"))
    if not is_worse or entry.count > 1:
        return None
    return Failure(entry.time_ms, entry.index, entry.node, entry.service, entry.service_id)


def _recent_entries(query: FindHints, permissions: Permissions, reader: Reader) -> Finder:
    scopes = {each: _scopes_of(reader, each) for each in query.failures}
    wanted = {scope for each in scopes.values() for scope in each}
    since_ms = min(each.time_ms for each in scopes) - WINDOW_MS - _ROUTINE_MS
    found = defaultdict[_Scope, list[Entry]](list)
    for run in runs(reader, _KINDS.__contains__, FIRST, LAST, reverse=True):
        for entry in takewhile(lambda each: each.time_ms >= since_ms, run):
            if entry.kind not in _KINDS or (scope := _scope_of(entry)) not in wanted:
                continue
            is_listed = not query.only_listable or may_list(permissions, entry)
            if is_listed and shown_entry(permissions, entry):
                found[scope].append(entry)
    verdicts = {scope: list(_verdicts(found[scope])) for scope in wanted}

    def find(failure: Failure) -> Iterator[Hint]:
        last = [
            verdicts[scope][at - 1]
            for scope in scopes[failure]
            if (at := bisect_right(verdicts[scope], _moment(failure), key=lambda it: it.moment))
        ]
        entry = max((each.suspect for each in last if each.suspect), key=_moment, default=None)
        oldest_ms = max([failure.time_ms - WINDOW_MS, *(each.burst_ms for each in last)])
        if entry and entry.time_ms >= oldest_ms:
            key = entry.key.decode("utf-8", "replace")
            name = key + "*" * entry.is_prefix or _name_of(entry)
            yield Hint(entry.kind, entry.action, name, time_of(entry.time_ms), key)

    return find


recent_entries: Final = HintSource(_recent_entries, backdate)


def _moment(event: Entry | Failure) -> tuple[int, int]:
    return event.time_ms, event.index


def _verdicts(entries: list[Entry]) -> Iterator[_Verdict]:
    """One after each entry of a scope. What changes all the time explains nothing."""
    changes_ms = defaultdict[tuple[str, bytes], list[int]](list)
    suspects, burst_ms = dict[tuple[str, bytes], Entry](), 0
    for entry in sorted(entries, key=_moment):
        subject, since_ms = (entry.kind, entry.key), entry.time_ms - _ROUTINE_MS
        times = changes_ms[subject]
        if times and times[-1] < since_ms:
            times.clear()
        times += [entry.first_ms or entry.time_ms] * min(entry.count or 1, _ROUTINE_CHANGES)
        is_routine = len(times) >= _ROUTINE_CHANGES and times[-_ROUTINE_CHANGES] >= since_ms
        suspects.pop(subject, None)
        if entry.count <= 1 and not is_routine:
            suspects[subject] = entry
        elif entry.kind == "key":
            burst_ms = max(burst_ms, times[0])
        yield _Verdict(_moment(entry), next(reversed(suspects.values()), None), burst_ms)


def _zone_of(entry: Entry) -> str:
    """Such as "zone a", for a drain or a weight that is limited to it."""
    is_limited = entry.kind in STEERING_KINDS and entry.name.startswith("zone ")
    return entry.name.partition(", ")[0] if is_limited else ""


def _name_of(entry: Entry) -> str:
    place = entry.node or _zone_of(entry)
    if entry.service and place and not entry.service_id:
        return f"{entry.service} ({place})"
    return entry.service_id or entry.service or place


def _scope_of(entry: Entry) -> _Scope:
    if entry.kind == "key":
        owner = _OWNER.match(entry.key.decode("utf-8", "replace"))
        return fold(owner[1]) if owner else "", "", "", ""
    return fold(entry.service), fold(entry.service_id), fold(entry.node), fold(_zone_of(entry))


def _scopes_of(reader: Reader, failure: Failure) -> list[_Scope]:
    """All scopes that include what has failed."""
    service, node, zone = fold(failure.service), fold(failure.node), ""
    scopes: list[_Scope] = []
    host, instance = get_node(reader, node), get_service(reader, node, failure.service_id)
    if host and instance and fold(instance.name) == service:
        zone = fold(f"zone {locality_of(host, instance).zone}")
        if "secure" in (instance.meta or ()):  # Spring Cloud sets it, and also reads these keys
            scopes.append(("application", "", "", ""))
    scopes += product({service, ""}, {fold(failure.service_id), ""}, {node, ""}, {zone, ""})
    return sorted(filter(any, scopes))
