"""`/v1/history`, `/v1/history-diff`, `/v1/history-rollback` and `/v1/operator/versioning`."""

from __future__ import annotations

import re
from typing import Any, Final

from msgspec.structs import replace

from registry.features.kv.versions import rollback
from registry.features.kv.versions.queries import (
    LIMIT_MAX,
    CompareVersions,
    Difference,
    DifferencePage,
    FindVersion,
    GetVersioning,
    ListVersions,
    Revision,
    VersionPage,
)
from registry.features.kv.versions.recording import Purged, PurgeVersions, SetVersioning
from registry.features.kv.versions.storage import PRESENT, Point, Versioning
from registry.http import subjects
from registry.http.api import ApiRequest, ApiResponse, ReadResponse, Routes, json_response
from registry.http.endpoints.kv import RAW_HEADERS
from registry.http.errors import accepted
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
from registry.http.params import (
    CONSISTENCY,
    DATACENTER,
    REASON,
    REASON_CHARACTERS_MAX,
    parse_time,
    parse_uint,
)
from registry.http.reads import ask, read_response
from registry.http.schemas.authors import AuthorObject
from registry.http.schemas.objects import ApiObject
from registry.http.targets import origin_of, with_origin, write
from registry.values.durations import DURATION, MILLISECOND, format_duration, parse_duration
from registry.values.times import time_text

routes = Routes(is_namespaced=True)

LIMIT: Final = 50


class KeyVersionObject(ApiObject, frozen=True):
    """A write or a deletion. `Time` is null for a write from before the key had versions.

    `Value` is null for a deletion and an erased value. `Author` needs acl read, except
    for the token's own writes.
    """

    key: str
    index: int
    time: str | None
    deleted: bool
    erased: bool
    value: bytes | None
    flags: int
    session: str
    author: AuthorObject | None
    reason: str


class KeyHistoryObject(ApiObject, frozen=True):
    """`Next` and `NextKey` are the `to` and `start` of the next page, and null at the end.

    `Kept` is false if changes of the key, or of some keys with the prefix, leave no versions.
    """

    key: str
    kept: bool
    versions: list[KeyVersionObject]
    next: int | None
    next_key: str | None


class KeyDifferenceObject(ApiObject, frozen=True):
    """A side is null where the key did not exist or, with `Unknown`, its version is trimmed."""

    key: str
    before: KeyVersionObject | None
    after: KeyVersionObject | None
    unknown: bool


class KeyDifferencesObject(ApiObject, frozen=True):
    """`Next` is the `start` of the next page, null at the end. `Index` is the cluster's last."""

    differences: list[KeyDifferenceObject]
    next: str | None
    index: int


class RollbackStepObject(ApiObject, frozen=True):
    """The change of a key: "set" to the version of `Index`, or "delete"."""

    key: str
    verb: str
    index: int | None


class LeftKeyObject(ApiObject, frozen=True):
    key: str
    reason: str


class KeyRollbackObject(ApiObject, frozen=True):
    """`Operations` has the first 1000 of `Count` changes, and `Left` the first of `LeftCount` keys
    that `partial` has left as they are. `Done` is false for a dry run."""

    operations: list[RollbackStepObject]
    count: int
    left: list[LeftKeyObject]
    left_count: int
    transactions: int
    done: bool


class PurgeObject(ApiObject, frozen=True):
    """`Versions` counts those whose values were erased."""

    versions: int


class VersionedPrefixObject(ApiObject, frozen=True):
    """The whole prefix can be rolled back to `SinceIndex` or `SinceTime` at the earliest. Both are
    null while its existing keys are copied."""

    prefix: str
    since_index: int | None
    since_time: str | None


class VersioningObject(ApiObject, frozen=True):
    """`Bytes` is the size of the replaced versions, which `BytesMax` limits."""

    prefixes: list[VersionedPrefixObject]
    versions_max: int
    age_max: str
    bytes_max: int
    bytes: int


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


def _number(name: str, about: str, highest: int = (1 << 63) - 1) -> Parsed[int]:
    def parse(text: str) -> int:
        if not 1 <= (number := parse_uint(text)) <= highest:
            raise ValueError("out of range")
        return number

    schema = {"type": "integer", "minimum": 1, "maximum": highest}
    invalid = ErrorResponse(400, f'Invalid {name} "…": use 1 to {highest}')
    return Parsed(name, about, schema, parse=parse, invalid=invalid)


_NO_KEY: Final = ErrorResponse(400, "Missing key name")
_KEY: Final = argument("key", "The key, or the prefix of `recurse`.")
_RECURSE: Final = QueryFlag("recurse", "All keys with this prefix.", is_strict=True)
_SINCE: Final = _point("from", "Only versions since this point")
_UNTIL: Final = _point("to", "Only versions up to this point")
_AT: Final = _point("at", "Only the version of the key that was current then")
_BEFORE: Final = _point("from", "The point to compare", is_required=True)
_AFTER: Final = _point("to", "The point to compare it with, by default the present")
_TARGET: Final = _point("to", "The point to restore", is_required=True)
_START: Final = Parameter("start", "The key at which the page begins.")
_LIMIT: Final = _number(
    "limit", f"Maximum number of items per page, {LIMIT} by default.", LIMIT_MAX
)
_RAW: Final = QueryFlag("raw", "Only the bytes of one value.")
_DRY_RUN: Final = QueryFlag("dry-run", "Only show what would change.", is_strict=True)
_CHUNKED: Final = QueryFlag(
    "chunked", "Allow several transactions, which are not atomic as a whole.", is_strict=True
)
_PARTIAL: Final = QueryFlag(
    "partial", "Leave the keys that cannot be restored as they are.", is_strict=True
)
_ONE_KEY: Final = ErrorResponse(400, "at and raw need one key: leave out recurse")
_ABSENT: Final = ErrorResponse(404, 'key "…" did not exist then')
_ERASED: Final = ErrorResponse(404, 'that value of "…" is erased')
#: The refusals of the servers, such as of a point that the versions do not reach.
_REFUSALS: Final = (ErrorResponse(400, "…"), ErrorResponse(404, "…"), ErrorResponse(409, "…"))
_READ: Final = (_KEY, _RECURSE, DATACENTER, *CONSISTENCY, _NO_KEY, *_REFUSALS)


def _text(key: bytes) -> str:
    return key.decode("utf-8", "replace")


def _time(time_ms: int) -> str | None:
    return time_text(time_ms, digits_min=3) if time_ms else None


def _keys(request: ApiRequest) -> dict[str, Any]:
    """The fields `key` and `is_prefix` of a query or command. Raises if they are blocked."""
    key, is_prefix = _KEY.bytes_of(request), _RECURSE.of(request)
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
        erased=found.is_erased,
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

    The token sees the versions of the keys that it may read now. It never blocks.
    """
    keys, at = _keys(request), _AT.of(request)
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
    page: VersionPage = accepted(meta.value)
    index, key = (page.following[0], _text(page.following[1])) if page.following else (None, None)
    versions = list(map(_version_object, page.revisions))
    found = KeyHistoryObject(_text(query.key), page.is_kept, versions, index, key)
    return read_response(query, meta, found)


async def _one_version(request: ApiRequest, key: bytes, at: Point) -> ApiResponse:
    found: Revision | None = accepted((await ask(request, FindVersion(key=key, at=at))).value)
    if found is None:
        raise _ABSENT.error(key)
    if not _RAW.of(request):
        return json_response(_version_object(found))
    if found.is_erased:
        raise _ERASED.error(key)
    return ApiResponse(200, found.value, BYTES_MEDIA, list(RAW_HEADERS))


@routes.delete("/v1/history/", _KEY, _RECURSE, DATACENTER, REASON, _NO_KEY, *_REFUSALS)
async def purge(request: ApiRequest) -> PurgeObject:
    """Erase the replaced values of a key, or of the keys with a prefix.

    The versions stay, with their authors and reasons. It needs write on the key or the tree.
    """
    command, count = with_origin(request, PurgeVersions(**_keys(request))), 0
    while True:
        purged: Purged = await write(request, command)
        count += purged.count
        if purged.next_key is None:
            return PurgeObject(count)
        command = replace(command, start=purged.next_key)


def _difference_object(found: Difference) -> KeyDifferenceObject:
    before, after = (_version_object(it) if it else None for it in (found.before, found.after))
    return KeyDifferenceObject(_text(found.key), before, after, found.is_unknown)


@routes.get("/v1/history-diff/", *_READ, _BEFORE, _AFTER, _START, _LIMIT)
async def compare(request: ApiRequest) -> ReadResponse[KeyDifferencesObject]:
    """Compare a key, or the keys with a prefix, at two points.

    A point that the versions do not reach is refused. It never blocks.
    """
    query = CompareVersions(
        **_keys(request),
        before=_BEFORE.of(request) or PRESENT,
        after=_AFTER.of(request) or PRESENT,
        start=_START.bytes_of(request),
        limit=_LIMIT.of(request) or LIMIT,
    )
    meta = await ask(request, query)
    page: DifferencePage = accepted(meta.value)
    following = None if page.next_key is None else _text(page.next_key)
    found = KeyDifferencesObject(
        list(map(_difference_object, page.differences)), following, page.index
    )
    return read_response(query, meta, found)


@routes.put(
    "/v1/history-rollback/",
    *(_KEY, _RECURSE, DATACENTER, _TARGET, REASON, _DRY_RUN, _CHUNKED, _PARTIAL),
    *(_NO_KEY, rollback.LOST, rollback.TOO_MANY, rollback.OVERTAKEN, *_REFUSALS),
)
async def roll_back(request: ApiRequest) -> KeyRollbackObject:
    """Restore the values and flags that a key, or the keys with a prefix, had at a point.

    Keys that did not exist then are deleted. It is one transaction of at most 1000 keys. It
    needs write on the key or the tree, also for a dry run.
    """
    keys, to = _keys(request), _TARGET.of(request) or PRESENT
    permissions = await request.agent.permissions()
    # A token that may write the tree may read it, so the plan lacks no key.
    permissions.validate("key", keys["key"], "write-tree" if keys["is_prefix"] else "write")
    reason = ": ".join(filter(None, (f"rollback to {_point_text(to)}", REASON.of(request))))
    origin = origin_of(request, reason[:REASON_CHARACTERS_MAX])
    outcome = await rollback.Rollback(
        **keys,
        request=request,
        origin=replace(origin, is_dry_run=_DRY_RUN.of(request)),
        to=to,
        is_chunked=_CHUNKED.of(request),
        is_partial=_PARTIAL.of(request),
    ).run()
    return KeyRollbackObject.of(
        outcome,
        operations=[
            RollbackStepObject(_text(key), "delete" if index is None else "set", index)
            for key, index in outcome.steps
        ],
        left=[LeftKeyObject(_text(key), why) for key, why in outcome.left],
        done=not _DRY_RUN.of(request),
    )


def _point_text(point: Point) -> str:
    if point.time_ms is not None:
        return time_text(point.time_ms)
    return f"index {point.index}"


# The settings

_SETTINGS: Final = "/v1/operator/versioning"
_ADD: Final = Parameter("add", "A prefix whose keys get versions; empty for all.", repeated=True)
_REMOVE: Final = Parameter("remove", "A prefix whose versions are dropped.", repeated=True)
_VERSIONS_MAX: Final = _number("versions-max", "Maximum number of versions per key.")
_BYTES_MAX: Final = _number("bytes-max", "Maximum total size of replaced versions.")
_AGE_MAX: Final = Parsed(
    "age-max",
    "How long a version is kept after it was replaced.",
    DURATION,
    parse=lambda text: parse_duration(text) // MILLISECOND,
    invalid=ErrorResponse(400, 'Invalid age-max "…": use a duration such as 720h'),
)


def _versioning_object(found: Versioning) -> VersioningObject:
    prefixes = [
        VersionedPrefixObject(_text(name), since.index, _time(since.time_ms))
        if since
        else VersionedPrefixObject(_text(name), None, None)
        for name, since in found.prefixes
    ]
    age_max = format_duration(found.limits.age_ms_max * MILLISECOND)
    return VersioningObject.of(
        found.limits, prefixes=prefixes, age_max=age_max, bytes=found.replaced_bytes
    )


@routes.get(_SETTINGS, DATACENTER, *CONSISTENCY, ErrorResponse(409, "…"))
async def versioning(request: ApiRequest) -> VersioningObject:
    """Show the prefixes whose keys have versions, and the limits. It needs operator read."""
    return _versioning_object(accepted((await ask(request, GetVersioning())).value))


@routes.put(
    _SETTINGS, DATACENTER, _ADD, _REMOVE, _VERSIONS_MAX, _AGE_MAX, _BYTES_MAX, REASON, *_REFUSALS
)
async def change_versioning(request: ApiRequest) -> VersioningObject:
    """Add or remove prefixes whose keys have versions, or change limits.

    The settings are replicated, and hold for the whole datacenter. It needs operator write.
    """
    add, remove = (
        tuple(name.encode("utf-8", "surrogateescape") for name in each.of(request))
        for each in (_ADD, _REMOVE)
    )
    command = SetVersioning(
        add=add,
        remove=remove,
        versions_max=_VERSIONS_MAX.of(request),
        age_ms_max=_AGE_MAX.of(request),
        bytes_max=_BYTES_MAX.of(request),
    )
    return _versioning_object(await write(request, with_origin(request, command)))
