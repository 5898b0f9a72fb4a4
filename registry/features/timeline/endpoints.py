"""`/v1/timeline`: the entries of the timeline, and the histories of checks."""

import re
from collections.abc import AsyncIterator
from functools import partial
from typing import Final, NamedTuple, cast

from msgspec.structs import replace

from registry.api_objects import level_3
from registry.api_objects.base import AuthorObject
from registry.api_objects.reasons import Cause, Reason
from registry.api_objects.rollouts import State
from registry.api_objects.timeline import CheckHistoryObject, TimelineEntryObject, TimelineObject
from registry.errors import PermissionDenied
from registry.features.timeline.queries import (
    KEY_KINDS,
    LAST,
    LIMIT_MAX,
    CheckRecord,
    CheckRecords,
    ReadTimeline,
    TimelinePage,
)
from registry.features.timeline.storage import Entry, Position
from registry.http import subjects
from registry.http.api import ApiRequest, ReadResponse, Routes, encode_json
from registry.http.endpoints.stream_topics import Item
from registry.http.operations import ErrorResponse, Parameter, Parsed, QueryFlag, one_of
from registry.http.reads import ask, read_response
from registry.http.requests.params import READ, parse_time, parse_uint
from registry.http.responses.long_responses import set_list
from registry.runtime.background import in_background
from registry.runtime.wall_clock import now_ms
from registry.values.catalog import PASSING
from registry.values.text.times import time_text

routes = Routes(is_namespaced=True)

KINDS: Final = (
    *("check", "service", "node", "maintenance", "drain", "weight", "key", "lock", "release"),
    *("commit", "member", "leader", "acl", "restore", "upgrade", "versions", "note"),
)
LIMIT: Final = 100

#: Pages with more entries than this are converted in a thread. Each entry takes about 30 µs.
_LOOP_ENTRIES_MAX: Final = 100

_PATH: Final = "/v1/timeline"
_STATES: Final = ("passing", "warning", "critical", "any")
_ID: Final = r"([0-9]{1,18})-([0-9]{1,9})"


_time_text = partial(time_text, digits_min=3)


def parse_id(text: str) -> Position:
    if (found := re.fullmatch(_ID, text)) is None:
        raise ValueError("not an ID")
    return int(found[1]), int(found[2])


def _parse_kinds(text: str) -> tuple[str, ...]:
    kinds = tuple(dict.fromkeys(text.split(",")))
    if not set(kinds) <= set(KINDS):
        raise ValueError("unknown")
    return kinds


def _parse_limit(text: str) -> int:
    if not 1 <= (limit := parse_uint(text)) <= LIMIT_MAX:
        raise ValueError("out of range")
    return limit


def _parse_state(text: str) -> str:
    if text not in _STATES:
        raise ValueError("unknown")
    return "" if text == "any" else text


def _invalid(name: str, remedy: str) -> ErrorResponse:
    return ErrorResponse(400, f'Invalid {name} "…": use {remedy}')


def _time_parameter(name: str, about: str) -> Parsed[int]:
    forms = "a duration such as 10m, or a time such as 2025-01-31T12:00:00Z"
    schema = {"type": "string", "examples": ["10m", "2025-01-31T12:00:00Z"]}
    invalid = _invalid(name, forms)
    return Parsed(name, f"{about}: {forms}.", schema, parse=parse_time, invalid=invalid)


def _id_parameter(name: str, about: str) -> Parsed[Position]:
    schema = {"type": "string", "pattern": f"^{_ID}$"}
    return Parsed(name, about, schema, parse=parse_id, invalid=_invalid(name, "an entry's ID"))


_SINCE: Final = _time_parameter("since", "Only changes since this time")
_UNTIL: Final = _time_parameter("until", "Only changes up to this time")
_BEFORE: Final = _id_parameter("before", "Only entries before the one with this `ID`.")
_AFTER: Final = _id_parameter("after", "The first entries after the one with this `ID`.")
_SERVICE: Final = Parameter(
    "service",
    "Only those of this service, and of its nodes and its application.",
)
_NODE: Final = Parameter("node", "Only those of this node.")
_PREFIX: Final = Parameter(
    "prefix",
    "Only keys, locks and releases with this prefix, which may be empty; with `service` or `node`, "
    "those in addition.",
)
_KIND: Final = Parsed(
    "kind",
    f"Only these kinds, separated by commas: {', '.join(KINDS)}.",
    {"type": "string", "examples": ["check,key"]},
    parse=_parse_kinds,
    invalid=_invalid("kind", f"some of {', '.join(KINDS)}"),
)
_LIMIT: Final = Parsed(
    "limit",
    f"Maximum number of entries to return, {LIMIT} by default.",
    {"type": "integer", "minimum": 1, "maximum": LIMIT_MAX},
    parse=_parse_limit,
    invalid=_invalid("limit", f"1 to {LIMIT_MAX}"),
)
_STATE: Final = Parsed(
    "state",
    "Only checks with this status.",
    one_of(*_STATES),
    parse=_parse_state,
    invalid=_invalid("state", f"one of {', '.join(_STATES)}"),
)
_NOTABLE: Final = QueryFlag("notable", "Only checks that are not passing, or are flapping.")


class Meaning(NamedTuple):
    """What users see of an entry's stored action and reason."""

    action: str
    reason: str
    application: str = ""
    is_held: bool = False  # whether the entry is about a release whose files wait


def meaning_of(entry: Entry) -> Meaning:
    """Make the sentence for the new state of a release, whose stored action is "STATE:CAUSE"."""
    if entry.kind not in ("release", "commit"):
        return Meaning(entry.action, entry.reason)
    app = entry.key.decode("utf-8", "surrogateescape").removeprefix("config/").rstrip("/")
    if entry.kind == "commit":
        return Meaning(entry.action, level_3.checked_advice(entry.reason, app), app)
    action, has_cause, cause = entry.action.partition(":")
    if action not in tuple(State):
        return Meaning(action, entry.reason, app)
    state = State(action)
    why = Reason(cast("Cause", cause), entry.reason)
    if not has_cause:
        why = level_3.reason_of_entry(state, entry.reason, app, entry.sequence, bool(entry.author))
    action = "rejected" if why.cause == "rejected" else why.shown_state(state).value
    return Meaning(action, why.text(app), app, why.holds_files(state))


def _entry_object(entry: Entry) -> TimelineEntryObject:
    meaning = meaning_of(entry)
    is_folded = entry.count > 1
    return TimelineEntryObject.of(
        entry,
        id=f"{entry.index}-{entry.sequence}",
        time=_time_text(entry.time_ms),
        action=meaning.action,
        reason=meaning.reason,
        key=entry.key.decode("utf-8", "replace"),
        prefix=entry.is_prefix,
        author=AuthorObject.of(entry.author) if entry.author else None,
        count=entry.count if is_folded else 0,
        first_time=_time_text(entry.first_ms) if is_folded else "",
    )


async def _objects(request: ApiRequest, page: TimelinePage) -> list[TimelineEntryObject]:
    """Convert a page to API objects, omitting entries about paths in `block_endpoints`."""
    paths = request.subjects
    entries = page.entries
    objects = (
        _entry_object(each) for each in entries if not paths or paths.allows(_subjects(each))
    )
    if len(entries) <= _LOOP_ENTRIES_MAX:
        return list(objects)
    return await in_background(lambda throttle: list(throttle.through(objects)))


def _subjects(entry: Entry) -> list[subjects.Subject]:
    """Return the API paths that show the objects which this entry is about."""
    if entry.kind in KEY_KINDS:
        return subjects.of_key(entry.key)
    if entry.kind == "acl":
        return [subjects.Subject("/v1/acl/", is_prefix=True)]
    return _catalog_subjects(entry.service, entry.node)


def _catalog_subjects(service: str, node: str) -> list[subjects.Subject]:
    of_service = subjects.of_service(service) if service else []
    return of_service + (subjects.of_node(node) if node else [])


@routes.get(_PATH, *READ, _SINCE, _UNTIL, _SERVICE, _NODE, _PREFIX, _KIND, _LIMIT, _BEFORE, _AFTER)
async def timeline(request: ApiRequest) -> ReadResponse[TimelineObject]:
    """List what has changed, when, and who changed it.

    The oldest entry comes first. By default these are the newest entries, and `More` means that
    older entries exist. With `after`, `More` means that newer entries exist; fetch them without
    `index`, so that the request does not block.

    The token sees only entries about objects that it may read. `Author` needs acl read, except for
    the token's own changes. The topic `timeline` of `/v1/stream` sends the same entries.
    """
    until_ms = _UNTIL.of(request)
    query = ReadTimeline(
        limit=_LIMIT.of(request) or LIMIT,
        after=_AFTER.of(request),
        before=_BEFORE.of(request) or LAST,
        since_ms=_SINCE.of(request) or 0,
        until_ms=LAST[0] if until_ms is None else until_ms,
        kinds=_KIND.of(request) or (),
        service=_SERVICE.of(request),
        node=_NODE.of(request),
        prefix=_PREFIX.bytes_of(request) if _PREFIX.is_in(request) else None,
    )
    request.declare(_catalog_subjects(query.service, query.node))
    request.declare(subjects.of_key(query.prefix) if query.prefix else ())
    meta = await ask(request, query)
    page = meta.value
    found = TimelineObject(await _objects(request, page), page.has_more)
    return read_response(query, meta, found)


async def feed(request: ApiRequest, after: int | None) -> AsyncIterator[tuple[int, Item]]:
    """The topic `timeline` of `/v1/stream`. The key of an item is the `ID` of its entry."""
    if request.subjects is not None and not request.subjects.allows(subjects.of_paths(_PATH)):
        raise PermissionDenied
    query = ReadTimeline(limit=LIMIT, after=None if after is None else (after, LAST[1]))
    while True:
        page = (await ask(request, query, at_once=True)).value
        for shown in await _objects(request, page):
            yield shown.index, (encode_json(shown.id), encode_json(shown))
        if after is None or not page.has_more:
            return
        query = replace(query, after=page.entries[-1].position)


def _history_object(record: CheckRecord) -> CheckHistoryObject:
    past = record.past
    return CheckHistoryObject.of(
        record,
        service=record.service_name,
        flapping=past.flapping,
        since=_time_text(round(past.since.timestamp() * 1000)) if past.since else "",
        availability=past.availability,
        downtime_s=past.downtime_s,
        recovered=past.recovered,
    )


def _is_notable(history: CheckHistoryObject) -> bool:
    return history.status != PASSING or history.flapping


@routes.get("/v1/timeline/checks", *READ, _SERVICE, _NODE, _STATE, _NOTABLE)
async def checks(request: ApiRequest) -> ReadResponse[list[CheckHistoryObject]]:
    """List checks with the time of their last change of status, and their availability.

    `Availability` is the fraction of the last day in which the check was not critical. `DowntimeS`
    is how many seconds it was critical. `Changes` counts the status changes in the last hour, up to
    50. `Flapping` means at least four changes in ten minutes. `Recovered` means that the check
    began to pass again within the last hour.

    The checks of a service include those of its nodes. Blocking queries are not supported.
    """
    service = _SERVICE.of(request)
    node = _NODE.of(request)
    state = _STATE.of(request) or ""
    request.declare(_catalog_subjects(service, node) or subjects.of_paths("/v1/health/state/any"))
    query = CheckRecords(now_ms=now_ms(), service=service, node=node, state=state)
    meta = await ask(request, query, at_once=True, takes_pages=True)
    response = read_response(query, meta, list[CheckHistoryObject]())
    fits = _is_notable if _NOTABLE.of(request) else None
    await set_list(response, meta.value, _history_object, fits)
    return response
