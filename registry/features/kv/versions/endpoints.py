"""`/v1/history` and `/v1/history-rollback`."""

import re
from typing import Any, Final

from msgspec.structs import replace

from registry.api_objects.base import AuthorObject
from registry.api_objects.kv_versions import (
    KeyHistoryObject,
    KeyRollbackObject,
    KeyVersionObject,
    LeftKeyObject,
    PurgeObject,
    RollbackStepObject,
)
from registry.features.kv.versions import rollback
from registry.features.kv.versions.commands import PurgeVersions
from registry.features.kv.versions.queries import (
    LIMIT_MAX,
    CompareVersions,
    Difference,
    FindVersion,
    ListVersions,
    Revision,
)
from registry.features.kv.versions.storage import PRESENT, Point
from registry.http import subjects
from registry.http.api import ApiRequest, ApiResponse, Routes, json_response
from registry.http.endpoints.kv import RAW_HEADERS
from registry.http.operations import (
    BYTES,
    BYTES_MEDIA,
    ErrorResponse,
    Parameter,
    Parsed,
    QueryFlag,
    SuccessResponse,
    argument,
    indexed,
)
from registry.http.reads import ask, read_response
from registry.http.requests.params import (
    CAS,
    CONSISTENCY,
    DATACENTER,
    REASON,
    REASON_CHARACTERS_MAX,
    parse_time,
    parse_uint,
)
from registry.http.requests.targets import origin_of, with_origin, write
from registry.http.responses.errors import accepted
from registry.values.text.times import time_text

routes = Routes(is_namespaced=True)

LIMIT: Final = 50


def _parse_point(text: str) -> Point:
    if re.fullmatch(r"[0-9]{1,18}", text):
        return Point(index=int(text))
    return Point(time_ms=parse_time(text))


def _point(name: str, about: str, *, is_required: bool = False) -> Parsed[Point]:
    forms = "an index, a duration before now such as 10m, or a time such as 2025-01-31T12:00:00Z"
    return Parsed(
        name,
        f"{about}: {forms}.",
        {"type": "string", "examples": ["42", "10m", "2025-01-31T12:00:00Z"]},
        parse=_parse_point,
        invalid=ErrorResponse(400, f'Invalid {name} "…": use {forms}'),
        missing=ErrorResponse(400, f"Missing {name}: give {forms}") if is_required else None,
    )


def _parse_limit(text: str) -> int:
    if not 1 <= (number := parse_uint(text)) <= LIMIT_MAX:
        raise ValueError("out of range")
    return number


_NO_KEY: Final = ErrorResponse(400, "Missing key name")
_KEY: Final = argument("key", "The key, or the prefix of `recurse`.")
_RECURSE: Final = QueryFlag("recurse", "All keys with this prefix.", is_strict=True)
_SINCE: Final = _point("from", "Only versions since this point")
_UNTIL: Final = _point("to", "Only versions up to this point")
_AT: Final = _point("at", "Only the version of the key that was current then")
_TARGET: Final = _point("to", "The point to restore", is_required=True)
_START: Final = Parameter("start", "The key at which the page begins.")
_LIMIT: Final = Parsed(
    "limit",
    f"Maximum number of items per page, {LIMIT} by default.",
    {"type": "integer", "minimum": 1, "maximum": LIMIT_MAX},
    parse=_parse_limit,
    invalid=ErrorResponse(400, f'Invalid limit "…": use 1 to {LIMIT_MAX}'),
)
_RAW: Final = QueryFlag("raw", "Only the bytes of one value.")
_DRY_RUN: Final = QueryFlag("dry-run", "Only show what would change.", is_strict=True)
_PARTIAL: Final = QueryFlag(
    "partial", "Leave the keys that cannot be restored as they are.", is_strict=True
)
_ONE_KEY: Final = ErrorResponse(400, "at and raw need one key: leave out recurse")
_ONE_INDEX: Final = ErrorResponse(400, "cas needs one key: leave out recurse")
_ABSENT: Final = ErrorResponse(404, 'key "…" did not exist then')
_ERASED: Final = ErrorResponse(404, 'that value of "…" is erased')
#: Errors from the servers, for example for a point in time that is older than all versions.
_REFUSALS: Final = (ErrorResponse(400, "…"), ErrorResponse(404, "…"), ErrorResponse(409, "…"))
_READ: Final = (_KEY, _RECURSE, DATACENTER, *CONSISTENCY, _NO_KEY, *_REFUSALS)


def _text(key: bytes) -> str:
    return key.decode("utf-8", "replace")


def _time(time_ms: int) -> str | None:
    return time_text(time_ms, digits_min=3) if time_ms else None


def _keys(request: ApiRequest) -> dict[str, Any]:
    """Parse `key` and `is_prefix` from a request. Raises if `block_endpoints` forbids the keys."""
    key = _KEY.bytes_of(request)
    is_prefix = _RECURSE.of(request)
    if not key and not is_prefix:
        raise _NO_KEY.error()
    request.declare(subjects.of_key(key, is_prefix=is_prefix))
    return {"key": key, "is_prefix": is_prefix}


def _version_object(found: Revision) -> KeyVersionObject:
    version = found.version
    has_value = not (version.is_deletion or found.is_erased)
    return KeyVersionObject.of(
        version,
        key=_text(found.key),
        time=_time(version.time_ms),
        deleted=version.is_deletion,
        erased=found.is_erased and not found.is_hidden,
        hidden=found.is_hidden,
        value=found.value if has_value else None,
        author=AuthorObject.of(version.author) if version.author else None,
    )


@routes.get(
    "/v1/history/",
    *_READ,
    *(_SINCE, _UNTIL, _START, _LIMIT, _AT, _RAW),
    _ONE_KEY,
    indexed(KeyHistoryObject, "The versions"),
    SuccessResponse(KeyVersionObject, "With `at`"),
    SuccessResponse(BYTES, "With `raw`", media=(BYTES_MEDIA,)),
)
async def history(request: ApiRequest) -> ApiResponse:
    """List the versions of a key, or of the keys with a prefix, newest first.

    The token sees the versions of the keys that it may read now. An earlier value needs write on
    its key. Blocking queries are not supported.
    """
    keys = _keys(request)
    at = _AT.of(request)
    if at is not None or _RAW.of(request):
        if keys["is_prefix"]:
            raise _ONE_KEY.error()
        return await _one_version(request, keys["key"], at or PRESENT)
    query = ListVersions(
        **keys,
        since=_SINCE.of(request),
        until=_UNTIL.of(request) or PRESENT,
        start=_START.bytes_of(request),
        limit=_LIMIT.of(request) or LIMIT,
    )
    meta = await ask(request, query)
    page = accepted(meta.value)
    index, key = (page.following[0], _text(page.following[1])) if page.following else (None, None)
    versions = list(map(_version_object, page.revisions))
    found = KeyHistoryObject(_text(query.key), page.is_kept, versions, index, key)
    return read_response(query, meta, found)


async def _one_version(request: ApiRequest, key: bytes, at: Point) -> ApiResponse:
    found = accepted((await ask(request, FindVersion(key=key, at=at))).value)
    if found is None:
        raise _ABSENT.error(key)
    if not _RAW.of(request):
        return json_response(_version_object(found))
    if found.is_hidden:
        (await request.caller.permissions()).validate("key", key, "write")
    if found.is_erased:
        raise _ERASED.error(key)
    return ApiResponse(200, found.value, BYTES_MEDIA, list(RAW_HEADERS))


@routes.delete("/v1/history/", _KEY, _RECURSE, DATACENTER, REASON, _NO_KEY, *_REFUSALS)
async def purge(request: ApiRequest) -> PurgeObject:
    """Erase all but the current value of a key, or of the keys with a prefix.

    The versions stay, with their authors and reasons. It needs write on the key or the tree.
    """
    command = with_origin(request, PurgeVersions(**_keys(request)))
    count = 0
    while True:
        purged = await write(request, command)
        count += purged.count
        if purged.next_key is None:
            return PurgeObject(count)
        command = replace(command, start=purged.next_key)


@routes.put(
    "/v1/history-rollback/",
    *(_KEY, _RECURSE, DATACENTER, _TARGET, REASON, _DRY_RUN, _PARTIAL, CAS, _ONE_INDEX),
    *(_NO_KEY, rollback.LOST, rollback.TOO_MANY, rollback.OVERTAKEN, *_REFUSALS),
)
async def roll_back(request: ApiRequest) -> KeyRollbackObject:
    """Restore a key, or the keys with a prefix, to their values and flags at an earlier point.

    Keys that did not exist then are deleted, but the keys of locks and semaphores stay. It is one
    transaction of at most 1000 keys. It needs write on the key or the tree, also for a dry run.
    """
    keys = _keys(request)
    to = _TARGET.of(request) or PRESENT
    if (cas := CAS.of(request)) is not None and keys["is_prefix"]:
        raise _ONE_INDEX.error()
    permissions = await request.caller.permissions()
    # Write on a tree implies read, so ACLs hide no key from the plan.
    permissions.validate("key", keys["key"], "write-tree" if keys["is_prefix"] else "write")
    reason = ": ".join(filter(None, (f"rollback to {_point_text(to)}", REASON.of(request))))
    origin = origin_of(request, reason[:REASON_CHARACTERS_MAX])
    query = CompareVersions(**keys, before=to)
    is_dry_run = _DRY_RUN.of(request)
    plan = await rollback.make_plan(request, query, is_partial=_PARTIAL.of(request))
    # The write names the indexes of the plan, so no change can come in after this comparison.
    if cas is not None and any(change.current_index != cas for change in plan.changes):
        raise rollback.OVERTAKEN.error(f"its last change does not have the index {cas}")
    await rollback.write_plan(request, plan, replace(origin, is_dry_run=is_dry_run))
    return KeyRollbackObject(
        operations=list(map(_step_object, plan.changes)),
        left=[LeftKeyObject(_text(key), why) for key, why in plan.left],
        done=not is_dry_run,
    )


def _step_object(change: Difference) -> RollbackStepObject:
    if change.before is None:
        return RollbackStepObject(_text(change.key), "delete", None)
    return RollbackStepObject(_text(change.key), "set", change.before.version.index)


def _point_text(point: Point) -> str:
    if point.time_ms is not None:
        return time_text(point.time_ms)
    return f"index {point.index}"
