"""The endpoints `/v1/history/`, `/v1/history-diff/` and `/v1/history-rollback/`."""

from __future__ import annotations

import base64
from datetime import UTC, datetime
from typing import NotRequired, TypedDict

from starlette.routing import Route

from registry.acl.filtering import FilteringPermissions
from registry.errors import RegistryError, TransactionFailed
from registry.hooks import HttpRoute, PluginContext
from registry.http import subjects
from registry.http.api import ApiRequest, ApiResponse, HttpError, filter_headers, json_response
from registry.http.errors import to_response
from registry.http.operations import (
    ACL_HEADERS,
    BYTES,
    BYTES_MEDIA,
    UINT64,
    ErrorResponse,
    Operation,
    Parameter,
    QueryFlag,
    SuccessResponse,
)
from registry.http.plugin_routes import api_endpoint, caller_api
from registry.plugin_api import Api, Entry

from .keeper import keeper
from .rollback import OPERATIONS_MAX, Step, plan, transactions
from .store import DifferencePage, HistoryStore, NotInHistory, Page, Version

LIMIT, LIMIT_MAX = 50, 1000

#: Maximum length of a reason in the registry; that of a rollback also contains the target index.
REASON_CHARACTERS_MAX = 1024

#: Any client can write values, so a browser must never treat one as a web page.
_RAW_HEADERS = [("X-Content-Type-Options", "nosniff"), ("Content-Security-Policy", "sandbox")]


class VersionView(TypedDict):
    """A version. `Time` is null if the write was not observed, `Value` (base64) for a deletion."""

    Key: str
    Index: int
    Time: str | None
    Deleted: bool
    Value: str | None
    Secret: NotRequired[bool]
    Flags: int
    Session: str
    AccessorID: str
    Identity: str
    Client: str
    Reason: str


class HistoryView(TypedDict):
    """Versions, newest first. `Next` is the `to` of the next page, null at the end."""

    Key: str
    Versions: list[VersionView]
    Next: int | None


class DifferenceView(TypedDict):
    """A key at both indexes, null where it did not exist."""

    Key: str
    Before: VersionView | None
    After: VersionView | None


class DifferencesView(TypedDict):
    """The differences. `Next` is the `start` of the next page, null at the end."""

    From: int
    To: int
    Differences: list[DifferenceView]
    Next: str | None


class StepView(TypedDict):
    """The change of a key: "set" to the version of an index, or "delete"."""

    Key: str
    Verb: str
    Index: int | None


class RollbackView(TypedDict):
    """The changes that were made (planned with `dry-run`), and the number of transactions."""

    To: int
    Operations: list[StepView]
    Transactions: int
    Done: bool


# Request parameters


def _store() -> tuple[PluginContext, HistoryStore]:
    own = keeper()
    if own.context is not None and not own.context.is_server:
        raise HttpError(501, "this agent is not a server and keeps no history; ask a server")
    if own.context is None or own.store is None:
        raise HttpError(503, "the history is not open")
    return own.context, own.store


def _key(request: ApiRequest) -> bytes:
    if not request.argument and not _RECURSE.of(request):
        raise HttpError(400, "Missing key name")
    dc = request.query.get("dc")
    if dc and dc.lower() != request.agent.datacenter.lower():
        raise HttpError(400, "each datacenter keeps its own history; ask one of its servers")
    request.declare(subjects.of_key(request.argument, is_prefix=_RECURSE.of(request)))
    return request.argument.encode("utf-8", "surrogateescape")


def _number(request: ApiRequest, name: str, default: int | None = None) -> int:
    text = request.query.get(name)
    if not text and default is not None:
        return default
    if not (text.isascii() and text.isdigit()) or int(text) >= 1 << 63:
        raise HttpError(
            400, f"{name} must be a number, not {text!r}" if text else f"Missing {name}"
        )
    return int(text)


def _limit(request: ApiRequest) -> int:
    return max(1, min(_number(request, "limit", LIMIT), LIMIT_MAX))


# Showing versions


async def show(request: ApiRequest) -> ApiResponse:
    """Return the versions of a key, newest first, or with `raw` the value of one version."""
    _, store = _store()
    key = _key(request)
    if "at" in request.query or _RAW.of(request):
        return _show_one(request, store, key)
    try:
        page = store.versions(
            key,
            from_index=_number(request, "from", 0),
            to_index=_number(request, "to", store.cursor.index),
            limit=_limit(request),
        )
    except NotInHistory as error:
        raise HttpError(400, str(error)) from None
    return json_response(_page_view(request.argument, page))


def _show_one(request: ApiRequest, store: HistoryStore, key: bytes) -> ApiResponse:
    index = _number(request, "at", store.cursor.index)
    try:
        version = store.at(key, index)
    except NotInHistory as error:
        raise HttpError(400, str(error)) from None
    if version is None:
        raise HttpError(404, f"there was no such key at index {index}")
    if not _RAW.of(request):
        return json_response(_version_view(version))
    if version.secret:
        raise HttpError(400, "the history keeps no secret values")
    headers = [("X-Registry-Version", str(version.index)), *_RAW_HEADERS]
    return ApiResponse(200, version.value or b"", BYTES_MEDIA, headers)


def _page_view(name: str, page: Page) -> HistoryView:
    versions = [_version_view(version) for version in page.versions]
    return {"Key": _text(name), "Versions": versions, "Next": page.next_index}


def _version_view(version: Version) -> VersionView:
    value = None if version.secret else version.value
    view: VersionView = {
        "Key": version.key.decode("utf-8", "replace"),
        "Index": version.index,
        "Time": time_text(version.time_ms) if version.time_ms is not None else None,
        "Deleted": version.is_deletion,
        "Value": base64.b64encode(value).decode() if value is not None else None,
        "Flags": version.flags,
        "Session": version.session,
        "AccessorID": version.accessor,
        "Identity": version.identity,
        "Client": version.client,
        "Reason": version.reason,
    }
    if version.secret:
        view["Secret"] = True
    return view


def _text(name: str) -> str:
    return name.encode("utf-8", "surrogateescape").decode("utf-8", "replace")


def time_text(time_ms: int) -> str:
    """Return a time in the format of the API, in UTC."""
    moment = datetime.fromtimestamp(time_ms / 1000, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


# Comparing


async def compare(request: ApiRequest) -> ApiResponse:
    """Return the differences between two indexes, for a key or all keys below a prefix."""
    _, store = _store()
    key = _key(request)
    permissions = FilteringPermissions(await caller_api(request).permissions())
    if not _RECURSE.of(request):
        permissions.validate("key", key, "read")
    elif request.agent.config.acl.enable_key_list_policy:
        permissions.validate("key", key, "list")
    from_index = _number(request, "from")
    to_index = _number(request, "to", store.cursor.index)
    try:
        if _RECURSE.of(request):
            page = store.tree_difference(
                key,
                from_index,
                to_index,
                start_key=request.query.get_bytes("start"),
                shows=lambda name: permissions.allows("key", name, "read"),
                limit=_limit(request),
            )
        else:
            page = store.difference(key, from_index, to_index)
    except NotInHistory as error:
        raise HttpError(400, str(error)) from None
    response = json_response(_differences_view(from_index, to_index, page))
    if _RECURSE.of(request) and permissions.hides_some("key", key):
        response.headers += filter_headers(request, permissions, "key")
    return response


def _differences_view(from_index: int, to_index: int, page: DifferencePage) -> DifferencesView:
    differences: list[DifferenceView] = [
        {
            "Key": each.key.decode("utf-8", "replace"),
            "Before": _version_view(each.before) if each.before is not None else None,
            "After": _version_view(each.after) if each.after is not None else None,
        }
        for each in page.differences
    ]
    following = page.next_key.decode("utf-8", "replace") if page.next_key is not None else None
    return {"From": from_index, "To": to_index, "Differences": differences, "Next": following}


# Rolling back


async def roll_back(request: ApiRequest) -> ApiResponse:
    """Restore a key, or all keys below a prefix, to their state at an index."""
    context, store = _store()
    key = _key(request)
    to_index = _number(request, "to")
    recurse = _RECURSE.of(request)
    # Also for a dry run. So the plan names no key that the token cannot read.
    api = caller_api(request)
    (await api.permissions()).validate("key", key, "write-tree" if recurse else "write")
    api = api.using(consistency="consistent", reason=_reason(request, to_index))
    present = await _present(api, request.argument, recurse=recurse)
    try:
        if recurse:
            then = store.tree_at(key, to_index)
        else:
            version = store.at(key, to_index)
            then = {} if version is None else {key: version}
    except NotInHistory as error:
        raise HttpError(400, str(error)) from None
    wanted = {_utf8(name): version for name, version in then.items()}
    for name, entry in present.items():
        # The history may have received only some of the writes at this index.
        if entry.modify_index == to_index and (
            name not in wanted or wanted[name].modify_index != to_index
        ):
            raise HttpError(503, "the history is a little behind; try again")
    try:
        steps = plan(present, wanted)
    except NotInHistory as error:
        raise HttpError(400, str(error)) from None
    bytes_max = int(context.config["limits"]["txn_max_req_len"])
    parts = transactions(steps, bytes_max)
    if not _CHUNKED.of(request) and len(parts) > 1:
        raise HttpError(
            400,
            f"{len(steps)} keys differ, too many for one transaction ({OPERATIONS_MAX} keys,"
            f" {bytes_max} bytes); narrow the prefix, or allow several transactions with chunked,"
            " which are not atomic as a whole",
        )
    is_done = not _DRY_RUN.of(request)
    if is_done:
        done = 0
        for part in parts:
            await _run_transaction(api, part, done, len(steps))
            done += len(part)
    outcome: RollbackView = {
        "To": to_index,
        "Operations": [_step_view(step) for step in steps],
        "Transactions": len(parts),
        "Done": is_done,
    }
    return json_response(outcome)


def _step_view(step: Step) -> StepView:
    if step.version is None:
        return {"Key": step.key, "Verb": "delete", "Index": None}
    return {"Key": step.key, "Verb": "set", "Index": step.version.index}


def _reason(request: ApiRequest, to_index: int) -> str:
    """Return the reason for the new versions."""
    given = request.query.get("reason")
    who = request.identity.name if request.identity else request.client[0] or "a local client"
    reason = f"rollback to index {to_index} by {who}"
    reason = f"{reason}: {given}" if given else reason
    if len(reason) > REASON_CHARACTERS_MAX:
        over = len(reason) - REASON_CHARACTERS_MAX
        raise HttpError(400, f"reason is longer than {len(given) - over} characters")
    return reason


def _utf8(key: bytes) -> str:
    try:
        return key.decode()
    except UnicodeDecodeError:
        name = key.decode("utf-8", "replace")
        raise HttpError(
            400, f"a transaction cannot contain the key {name}, which is not UTF-8"
        ) from None


async def _present(api: Api, key: str, *, recurse: bool) -> dict[str, Entry]:
    """Return the current entries by key."""
    entries = await api.kv.list(key) if recurse else [await api.kv.get(key)]
    return {_utf8(each.key.encode("utf-8", "surrogateescape")): each for each in entries if each}


async def _run_transaction(api: Api, steps: list[Step], done: int, count: int) -> None:
    """Raises HttpError 409 if a key has changed. Errors say how many keys are `done` already."""
    try:
        await api.kv.transaction([step.operation() for step in steps])
    except TransactionFailed as error:
        text = f"a key was changed in the meantime; {_state(done, count)}; try again"
        raise HttpError(409, text) from error
    except RegistryError as error:
        if not done:
            raise
        raise HttpError(to_response(error).status, f"{error} ({_state(done, count)})") from error


def _state(done: int, count: int) -> str:
    return f"{done} of {count} keys were rolled back" if done else "nothing was rolled back"


# API documentation

_KEY = Parameter("key", "The key.", location="path", required=True)
_PREFIX = Parameter("key", "The key, or the prefix of `recurse`.", location="path", required=True)
_LIMIT = Parameter("limit", f"Items of a page, {LIMIT} if left out, {LIMIT_MAX} at most.", UINT64)
_RECURSE = QueryFlag("recurse", "All keys with this prefix.", is_strict=True)
_RAW = QueryFlag("raw", "The bytes of that version's value, and nothing else.")
_DRY_RUN = QueryFlag("dry-run", "Only show what would change.", is_strict=True)
_CHUNKED = QueryFlag(
    "chunked", "Allow several transactions, which are not atomic as a whole.", is_strict=True
)
_FROM = Parameter("from", "The index to compare.", UINT64, required=True)
_NO_HISTORY = (
    ErrorResponse(400, "…"),
    ErrorResponse(501, "this agent is not a server and keeps no history; ask a server"),
    ErrorResponse(503, "the history is not open"),
)

_SHOW = Operation(
    summary="Show the versions of a key",
    path=(_KEY,),
    parameters=(
        Parameter("from", "The lowest index of a version to show.", UINT64),
        Parameter("to", "The highest index of a version to show.", UINT64),
        _LIMIT,
        Parameter("at", "Only the version in force at this index.", UINT64),
        _RAW,
    ),
    responses=(
        SuccessResponse(HistoryView, "Versions, newest first"),
        SuccessResponse(BYTES, "With `raw`", media=(BYTES_MEDIA,), headers=("X-Registry-Version",)),
    ),
    errors=(*_NO_HISTORY, ErrorResponse(404, "there was no such key at index …")),
)

_COMPARE = Operation(
    summary="Compare a key, or all keys below a prefix, at two indexes",
    path=(_PREFIX,),
    parameters=(
        _FROM,
        Parameter("to", "The index to compare with; the latest if left out.", UINT64),
        _RECURSE,
        Parameter("start", "With `recurse`, the key to begin at: `Next` of a page."),
        _LIMIT,
    ),
    responses=(SuccessResponse(DifferencesView, headers=ACL_HEADERS),),
    errors=_NO_HISTORY,
)

_ROLL_BACK = Operation(
    summary="Restore a key, or all keys below a prefix, to their state at an index",
    path=(_PREFIX,),
    parameters=(
        Parameter("to", "The index to restore.", UINT64, required=True),
        _RECURSE,
        Parameter("reason", "The reason, stored with the new versions.", {"type": "string"}),
        _DRY_RUN,
        _CHUNKED,
    ),
    responses=(SuccessResponse(RollbackView),),
    errors=(
        *_NO_HISTORY,
        ErrorResponse(409, "a key was changed in the meantime; …; try again"),
        ErrorResponse(503, "the history is a little behind; try again"),
    ),
)


def routes() -> list[HttpRoute]:
    return [
        HttpRoute(
            Route("/v1/history/{key:path}", api_endpoint(show)),
            operations=(_SHOW,),
            needs=("key", "{argument}", "read"),
        ),
        HttpRoute(
            Route("/v1/history-diff/{key:path}", api_endpoint(compare)),
            operations=(_COMPARE,),
            needs=("key", "{each}", "read"),
        ),
        HttpRoute(
            Route("/v1/history-rollback/{key:path}", api_endpoint(roll_back), methods=["PUT"]),
            operations=(_ROLL_BACK,),
            needs=("key", "{each}", "write"),
        ),
    ]
