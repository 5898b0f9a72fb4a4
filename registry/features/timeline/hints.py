"""The entries that concern a failure: its keys, its registration, its node, and overrides."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import takewhile
from typing import Final

from registry.acl.permissions import Permissions
from registry.features.timeline.queries import FIRST, LAST, may_list, shown_entry
from registry.features.timeline.storage import Entry, runs
from registry.state.catalog.records import fold, get_node, get_service
from registry.state.hints import Finder, FindHints, HintSource
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL, PASSING, WARNING
from registry.values.causes import WINDOW_MS, Failure, Hint
from registry.values.times import time_of
from registry.values.traffic import locality_of

_KINDS: Final = ("key", "service", "node", "maintenance", "override")

#: The service of a key, as in `web/…`, `config/web/…` and `config/web.yml`.
_OWNER: Final = re.compile(
    r"(?:(?:configs?|configuration|services?|apps?)/)?([^/]*?)(?:/|(?:\.(?:ya?ml|json|properties))?$)"
)

#: The service, instance, node and zone to which a change is limited, in lower case.
_Scope = tuple[str, str, str, str]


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


@HintSource
def recent_entries(query: FindHints, permissions: Permissions, reader: Reader) -> Finder:
    scopes = {each: _scopes_of(reader, each) for each in query.failures}
    wanted = {scope for each in scopes.values() for scope in each}
    since_ms = min(each.time_ms for each in scopes) - WINDOW_MS
    found = defaultdict[_Scope, list[Entry]](list)
    for run in runs(reader, _KINDS.__contains__, FIRST, LAST, reverse=True):
        for entry in takewhile(lambda each: each.time_ms >= since_ms, run):
            if not _is_suspect(entry) or (scope := _scope_of(entry)) not in wanted:
                continue
            is_listed = not query.only_listable or may_list(permissions, entry)
            if is_listed and shown_entry(permissions, entry):
                found[scope].append(entry)
    for entries in found.values():
        entries.sort(key=_moment)

    def find(failure: Failure) -> Iterator[Hint]:
        last = [
            found[scope][at - 1]
            for scope in scopes[failure]
            if (at := bisect_right(found[scope], _moment(failure), key=_moment))
        ]
        if last and (entry := max(last, key=_moment)).time_ms >= failure.time_ms - WINDOW_MS:
            key = entry.key.decode("utf-8", "replace")
            name = key or entry.name or entry.service_id or entry.node or entry.service
            yield Hint(entry.kind, entry.action, name, time_of(entry.time_ms), key)

    return find


def _moment(event: Entry | Failure) -> tuple[int, int]:
    return event.time_ms, event.index


def _is_suspect(entry: Entry) -> bool:
    """What changes all the time explains nothing, and neither does that a node exists."""
    is_new_node = entry.kind == "node" and entry.action != "changed"
    return entry.kind in _KINDS and entry.count <= 1 and not is_new_node


def _scope_of(entry: Entry) -> _Scope:
    if entry.kind == "key":
        owner = _OWNER.match(entry.key.decode("utf-8", "replace"))
        return fold(owner[1]) if owner else "", "", "", ""
    if entry.kind == "override" and entry.service:  # it also moves traffic to the other instances
        return fold(entry.service), "", "", ""
    if entry.kind == "override" and not entry.node:
        return "", "", "", fold(entry.name.partition(", ")[0])
    return fold(entry.service), fold(entry.service_id), fold(entry.node), ""


def _scopes_of(reader: Reader, failure: Failure) -> list[_Scope]:
    service, node = fold(failure.service), fold(failure.node)
    scopes = [("", "", node, "")] if node else []
    if service:
        scopes += [(service, "", "", ""), (service, fold(failure.service_id), node, "")]
        host, instance = get_node(reader, node), get_service(reader, node, failure.service_id)
        if host and instance and fold(instance.name) == service:
            scopes.append(("", "", "", fold(f"zone {locality_of(host, instance).zone}")))
    return scopes
