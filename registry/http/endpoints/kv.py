"""`/v1/kv/`: keys and values.

Reading one key is the most frequent request, so its JSON is formatted directly from the entry,
without a dictionary.
"""

import re
from collections.abc import Awaitable, Callable
from functools import partial
from operator import itemgetter
from typing import NotRequired, TypedDict
from urllib.parse import urlencode

import msgspec
from msgspec import UNSET, UnsetType

from registry.api_objects.base import ApiObject
from registry.errors import PermissionDenied
from registry.http import subjects
from registry.http.api import (
    JSON_TYPE,
    TEXT_TYPE,
    ApiRequest,
    ApiResponse,
    Routes,
    empty_response,
    encode_json,
    index_headers,
    json_response,
)
from registry.http.dispatch.routing import location, redirection
from registry.http.operations import (
    BYTES,
    BYTES_MEDIA,
    TEXT,
    TEXT_MEDIA,
    Body,
    ErrorResponse,
    Parameter,
    QueryFlag,
    SuccessResponse,
    argument,
    indexed,
    rejections,
)
from registry.http.reads import ask, respond
from registry.http.requests.costly_writes import write_long
from registry.http.requests.params import (
    CAS,
    DRY_RUN,
    READ,
    REASON,
    WOULD_WRITE,
    WRITTEN,
    uint_parameter,
)
from registry.http.requests.targets import with_origin, write, write_or_try
from registry.http.responses.long_responses import set_list
from registry.runtime.fairness.call_budget import LARGE_BYTES
from registry.state.base import Command, Query, ReadResult
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import (
    KvCas,
    KvDelete,
    KvDeleteCas,
    KvDeleteTree,
    KvEntry,
    KvGet,
    KvPair,
    KvSet,
)
from registry.state.lists.pages import Pages
from registry.state.lock_commands import KvLock, KvUnlock

routes = Routes(is_namespaced=True)


class KvEntryObject(TypedDict):
    LockIndex: int
    Key: str
    KeyBase64: NotRequired[str]
    Flags: int
    Value: str | None
    Session: NotRequired[str]
    CreateIndex: int
    ModifyIndex: int


_NO_KEY = ErrorResponse(400, "Missing key name")
_KEY = argument("key", "The key; it can contain slashes.", _NO_KEY.text)
RECURSE = QueryFlag("recurse", "All keys with this prefix.")
_TREE = msgspec.structs.replace(RECURSE, is_strict=True)
KEYS = QueryFlag("keys", "Only the names of the keys with this prefix.")
_SEPARATOR = Parameter(
    "separator", "With `keys`: cut names after this text, if it follows the prefix."
)
_MISSPELLED = Parameter("seperator", "The old spelling of `separator`.")
LISTING = (*READ, RECURSE, KEYS, _SEPARATOR, _MISSPELLED, ErrorResponse(404))
RAW = QueryFlag("raw", "Return only the bytes of the value.")
_NO_DRY_RUN = QueryFlag(
    "dry-run",
    "Refused.",
    errors=(ErrorResponse(400, "a delete has no dry run: use a transaction"),),
)
_CONFLICT = ErrorResponse(400, "Conflicting flags: …")
_BAD_SESSION = rejections(
    "missing session",
    'invalid session "…"',
    "failed session lookup: index error: …",
)
_ACQUIRE = Parameter("acquire", "Acquire the lock for this session.", errors=_BAD_SESSION)
_RELEASE = Parameter("release", "Release the lock of this session.", errors=_BAD_SESSION)
_FLAGS = uint_parameter("flags", "A number stored with the value.")
#: Parameters of writes. Consistency parameters are validated but have no effect.
_WRITE = (*READ, CAS, REASON, _CONFLICT)
ENTRIES = indexed(list[KvEntryObject], "The entries, values in base64")
NAMES = indexed(list[str])  # the response with `?keys`
PLAIN = indexed(TEXT, media=TEXT_MEDIA)  # the response with `?raw`
OVER_LIMIT = ErrorResponse(413, "Request body(… bytes) too large, max size: … bytes. See ….")
_VALUE = Body(BYTES, "The value, any bytes.", BYTES_MEDIA, required=False, errors=(OVER_LIMIT,))

_VALUE_LIMIT_HELP = "https://www.consul.io/docs/agent/options.html#kv_max_value_size"

#: Headers for `?raw`. They stop browsers from running a stored value as a web page, which would
#: have the same origin as the UI. (Consul instead guesses the content type from the value.)
RAW_HEADERS = [("Content-Security-Policy", "sandbox")]


class _EntryObject(ApiObject, frozen=True, gc=False):
    """A `KvEntryObject` in the form that is fastest to encode. Bytes become base64."""

    lock_index: int
    key: str
    key_base64: bytes | UnsetType  # only for a key that is not UTF-8
    flags: int
    value: bytes | UnsetType | None
    session: str | UnsetType
    create_index: int
    modify_index: int


def entry_object(pair: KvPair) -> _EntryObject:
    key, entry = pair
    exact: bytes | UnsetType = UNSET
    try:
        text = key.decode()
    except UnicodeDecodeError:
        text = _key_text(key)
        exact = key
    return _EntryObject(
        entry.lock_index,
        text,
        exact,
        entry.flags,
        entry.value or None,
        entry.session or UNSET,
        entry.create_index,
        entry.modify_index,
    )


def entry_json(key: bytes, entry: KvEntry, *, with_value: bool = True) -> bytes:
    """Return one entry as JSON: `Session` only if locked, and null for an empty value."""
    shown = entry_object((key, entry))
    return encode_json(shown if with_value else msgspec.structs.replace(shown, value=UNSET))


def key_json(key: bytes) -> bytes:
    """Return a key as JSON string. Each byte that is invalid UTF-8 becomes U+FFFD."""
    return encode_json(_key_text(key))


def _key_text(key: bytes) -> str:
    try:
        return key.decode()
    except UnicodeDecodeError:
        text = key.decode("utf-8", "surrogateescape")
        return "".join("\ufffd" if "\udc80" <= char <= "\udcff" else char for char in text)


@routes.get("/v1/kv/", _KEY, *LISTING, RAW, ENTRIES, NAMES, PLAIN)
@routes.get(
    "/v1/kv/",
    *LISTING,
    ENTRIES,
    NAMES,
    _NO_KEY,
    summary="List all keys, with `recurse` or `keys`",
)
async def get(request: ApiRequest) -> ApiResponse:
    """Read a key, or all keys with a prefix."""
    key = _KEY.bytes_of(request)
    raw_path, raw_query = request.raw_target
    if b"//" in raw_path and not await exists(request, key):
        # Like Consul, redirect "app//port" to "app/port". Some clients rely on that.
        moved = location(re.sub(b"//+", b"/", raw_path), raw_query)
        return redirection("GET", request.headers, raw_path, moved)
    if KEYS.of(request):
        names = KvKeys(prefix=key, separator=separator_of(request))
        return await _list(request, names, _key_text, request.shows_key, allows_empty=not key)
    if RECURSE.of(request):
        request.declare(subjects.of_key(key, is_prefix=True))
        entries = KvList(prefix=key)
        return await _list(request, entries, entry_object)
    if not key:
        raise _NO_KEY.error()
    query = KvGet(key=key)
    render = partial(_entry, request, key)
    return await respond(request, query, render, indexes_errors=False)


def separator_of(request: ApiRequest) -> bytes:
    return (_SEPARATOR if _SEPARATOR.is_in(request) else _MISSPELLED).bytes_of(request)


async def exists(request: ApiRequest, key: bytes) -> bool:
    """Whether this read would find something that the token may see. Does not block."""
    is_listing = KEYS.of(request) or RECURSE.of(request)
    query = KvKeys(prefix=key, separator=b"/") if is_listing else KvGet(key=key)
    options = msgspec.structs.replace(request.options, min_index=0)
    try:
        return bool((await ask(request, query, options)).value)
    except PermissionDenied:
        return False


async def _entry(
    request: ApiRequest, key: bytes, result: ReadResult[KvEntry | None]
) -> ApiResponse:
    entry = result.value
    if entry is None:
        return empty_response(404, result)
    if RAW.of(request):
        value = entry.value
        content_type = TEXT_TYPE if value else ""  # an empty value has no content type
        return ApiResponse(200, value, content_type, index_headers(result) + RAW_HEADERS)
    body = b"[%b]" % entry_json(key, entry)
    return ApiResponse(200, body, JSON_TYPE, index_headers(result), is_json=True)


async def _list[Row, T](
    request: ApiRequest,
    query: Query[list[Row]],
    show: Callable[[Row], T],
    is_shown: Callable[[T], bool] | None = None,
    *,
    allows_empty: bool = False,
) -> ApiResponse:
    """Return the rows as JSON list. An empty list is a 404 unless `allows_empty` is set."""

    async def render(result: ReadResult[list[Row] | Pages[Row]]) -> ApiResponse:
        if not result.value and not allows_empty:
            return empty_response(404, result)
        response = ApiResponse(200, b"", JSON_TYPE, index_headers(result), is_json=True)
        await set_list(response, result.value, show, is_shown if request.subjects else None)
        return response

    return await respond(request, query, render, takes_pages=True, indexes_errors=False)


@routes.put(
    "/v1/kv/",
    _KEY,
    *_WRITE,
    _FLAGS,
    _ACQUIRE,
    _RELEASE,
    _VALUE,
    WRITTEN,
    DRY_RUN,
    WOULD_WRITE,
    is_consuls=True,
)
async def put(request: ApiRequest) -> ApiResponse:
    """Write a key: always, if unchanged (`cas`), or with a lock."""
    if not (key := _KEY.bytes_of(request)):
        raise _NO_KEY.error()
    chosen = _choice(request, CAS, _ACQUIRE, _RELEASE)
    flags = _FLAGS.of(request) or 0
    cas = CAS.of(request)
    limit = request.agent.config.limits.kv_max_value_size
    body = await body_within(request, limit, _VALUE_LIMIT_HELP)
    if chosen is None:
        command: Command[bool] = KvSet(key=key, value=body, flags=flags)
    elif cas is not None:
        command = KvCas(key=key, value=body, flags=flags, index=cas)
    else:
        kind = KvLock if chosen is _ACQUIRE else KvUnlock
        command = kind(key=key, value=body, flags=flags, session=chosen.of(request))
    work = partial(write_or_try, request, command)
    result = await (write_long(request, body, work) if len(body) > LARGE_BYTES else work())
    return ApiResponse(204) if result is None else json_response(result)


@routes.delete(
    "/v1/kv/",
    _KEY,
    *_WRITE,
    _TREE,
    _NO_DRY_RUN,
    SuccessResponse(bool, "Whether it was deleted"),
    is_consuls=True,
)
@routes.delete(
    "/v1/kv/",
    *_WRITE,
    _TREE,
    _NO_DRY_RUN,
    _NO_KEY,
    summary="Delete all keys, with `recurse`",
    is_consuls=True,
)
async def delete(request: ApiRequest) -> bool:
    """Delete a key, or all keys with a prefix."""
    key = _KEY.bytes_of(request)
    if _NO_DRY_RUN.of(request):  # reject `?dry-run`: ignoring it would really delete
        raise _NO_DRY_RUN.errors[0].error()
    if _TREE.of(request) and _choice(request, _TREE, CAS):
        request.declare(subjects.of_key(key, is_prefix=True))
        command: Command[bool] = KvDeleteTree(prefix=key)
    elif not key:
        raise _NO_KEY.error()
    else:
        cas = CAS.of(request)
        command = KvDelete(key=key) if cas is None else KvDeleteCas(key=key, index=cas)
    return await write(request, with_origin(request, command))


def _choice(request: ApiRequest, *exclusive: Parameter) -> Parameter | None:
    """Return which of the `exclusive` parameters the request has. Raise `HttpError` for several."""
    given = [parameter for parameter in exclusive if parameter.is_in(request)]
    if len(given) > 1:
        pairs = sorted(request.query.pairs(), key=itemgetter(0))  # values keep their order
        raise _CONFLICT.error(urlencode(pairs))
    return given[0] if given else None


def body_within(request: ApiRequest, limit: int, help_url: str) -> Awaitable[bytes]:
    """Return the whole body. Raise `HttpError` 413 as soon as its size exceeds `limit` bytes."""
    length = request.headers.get("content-length", "")
    if length.isdecimal() and int(length) > limit:
        raise OVER_LIMIT.error(int(length), limit, help_url)
    return request.read_body(limit)
