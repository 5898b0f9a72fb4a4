"""`/v1/kv/_appconfig/`: merged configurations as computed keys, for any client of Consul.

Below `_appconfig/APP/PROFILES/INSTANCE/`:

    keys/db/pool         one key for each value
    config.yaml          one document, in any format
    files/logback.xml    a file, whole
    spring/CONTEXT/…     for Spring Cloud Consul Config

Spring reads several folders (contexts), such as `application`, `web` and `web,prod`, and merges
them itself. None of these requests names all active profiles, so the prefix has to list them. We
put the whole merged result into the application's own context (`web`), and only a read of that
context counts as the instance's report. The other contexts are empty. Reads of them never block,
because Spring watches the contexts one after another.

Keys that were stored below the prefix before it was reserved can still be listed and deleted.
"""

import re
from functools import partial
from typing import Final, NamedTuple
from urllib.parse import unquote

import msgspec
from msgspec.structs import replace

from registry.acl.filtered_results import Filtered
from registry.appconfig.documents.sources import MEDIA, Style
from registry.appconfig.output import key_lines
from registry.appconfig.output.document import as_document
from registry.characters import is_printable
from registry.features.appconfig.serve.agent_reads import Form, Reading, read_configuration
from registry.features.appconfig.serve.endpoints import INVALID_NAMES
from registry.features.appconfig.serve.reserved_keys import PREFIX
from registry.features.appconfig.serve.sources_query import Selection
from registry.http import subjects
from registry.http.api import (
    JSON_TYPE,
    TEXT_TYPE,
    ApiRequest,
    ApiResponse,
    HttpError,
    Routes,
    empty_response,
    index_headers,
)
from registry.http.endpoints import kv
from registry.http.operations import ErrorResponse, Parameter
from registry.http.responses.long_responses import set_list
from registry.state.base import ReadResult

routes = Routes(is_namespaced=True, is_overlay=True)

#: The length limit of the requested key prefix, which the response repeats in every key.
_FOLDER_CHARACTERS_MAX: Final = 512

_SHAPE: Final = "APP/PROFILES/INSTANCE/ and then keys/, config.FORMAT, files/NAME or spring/"
_PATH: Final = Parameter(
    "path",
    f"{_SHAPE}. PROFILES has commas or is `default`, and INSTANCE is a service's id or `-`.",
    location="path",
    required=True,
)
_NO_SUCH_PATH: Final = ErrorResponse(
    400, f"the keys below {PREFIX} are computed: ask for {PREFIX}{_SHAPE}"
)
_TOO_LONG: Final = ErrorResponse(400, "the path has more than … characters: shorten the names")
_UNNAMED_PROFILE: Final = ErrorResponse(
    400, "Spring's profile … changes the configuration: add it to the profiles in the prefix"
)

_SELECTION: Final = re.compile(r"([^/]+)/([^/]+)/([^/]+)/([^/]+)/*(.*)", re.DOTALL)
_SORTED_KEYS: Final = Form(key_lines.as_lines, False)
_SPRING_KEYS: Final = Form(key_lines.as_lines, True)
_PROPERTIES: Final = Form(as_document, Style("properties"))
_DOCUMENTS: Final = {f"config.{name}": Form(as_document, Style(name)) for name in MEDIA}
#: The form of the answer for each value of `spring.cloud.consul.config.format`.
_SPRING_FORMS: Final = {
    "spring": _SPRING_KEYS,
    "spring-yaml": Form(as_document, Style("yaml", is_flat=True)),
    "spring-properties": _PROPERTIES,
    "spring-files": _PROPERTIES,
}
#: The answer for a Spring context (folder) that we leave empty. Its index is always 1, because
#: Spring would skip a refresh if it had already seen the new index in another context.
_EMPTY: Final = ReadResult(index=1, value=None)
_ENTRY: Final = (
    b'{"LockIndex":0,"Key":"%b%b","Flags":0,"Value":%b,"CreateIndex":%d,"ModifyIndex":%d}'
)


class _Keys(NamedTuple):
    """The keys that a path asks for."""

    form: Form
    folder: str  # the prefix of all returned keys, such as "_appconfig/web/prod/-/keys/"
    wanted: str  # the requested key or prefix, relative to `folder`
    only_key: str = ""  # the key's name if the result is one document or file; otherwise ""


@routes.get(
    f"/v1/kv/{PREFIX}",
    *(_PATH, *kv.LISTING, kv.RAW, kv.ENTRIES, kv.NAMES, kv.PLAIN),
    *(_NO_SUCH_PATH, _TOO_LONG, _UNNAMED_PROFILE, *INVALID_NAMES),
    ErrorResponse(403, "Permission denied: the token may not read …"),
    ErrorResponse(422, "…"),
)
async def get(request: ApiRequest) -> ApiResponse:
    """Read the merged configuration of an application as keys.

    It needs the permissions of `/v1/appconfig/{app}`. A read that names an instance is its report.
    """
    path = request.argument
    if not (parts := is_printable(path) and _SELECTION.fullmatch(path)):
        return await _stored(request)
    app, profiles, instance, kind, rest = parts.groups()
    root = f"{PREFIX}{app}/{profiles}/{instance}/"
    select = partial(Selection.parse, app, instance="" if instance == "-" else unquote(instance))
    names = re.split("[,+]", profiles)
    if kind == "keys":
        keys = _Keys(_SORTED_KEYS, f"{root}keys/", rest)
    elif kind == "files" and rest:
        keys = _Keys(Form(file=rest), f"{root}files/", rest, rest)
    elif kind in _DOCUMENTS and not rest:
        keys = _Keys(_DOCUMENTS[kind], root, kind, kind)
    elif kind in _SPRING_FORMS and rest:
        context, keys = _spring_keys(f"{root}{kind}/", kind, rest)
        name, _, profile = context.partition(",")
        if name and name != "application" and profile and profile not in names:
            await _validate_same(request, select(names), select([*names, profile]), profile)
        if profile or name in ("", "application"):
            return empty_response(404, _EMPTY)
    else:
        return await _stored(request)
    return await _computed(request, select(names), keys)


async def _stored(request: ApiRequest) -> ApiResponse:
    """Serve a path that names no configuration from the ordinary KV store, or raise a 400.

    A plain 404 would let a program with a mistyped path start without its configuration.
    """
    plain = replace(request, argument=PREFIX + request.argument)
    if not await kv.exists(plain, plain.argument.encode("utf-8", "surrogateescape")):
        raise _NO_SUCH_PATH.error()
    return await kv.get(plain)


def _spring_keys(folder: str, kind: str, rest: str) -> tuple[str, _Keys]:
    """Split Spring's request into its context, such as "web,prod", and the keys that it asks for.

    The context is "" for a file whose suffix is not "properties".
    """
    form = _SPRING_FORMS[kind]
    if kind == "spring-files":
        context, _, suffix = rest.rpartition(".")
        return context if suffix == "properties" else "", _Keys(form, folder, rest, rest)
    context, _, wanted = rest.partition("/")
    return context, _Keys(form, f"{folder}{context}/", wanted, "" if kind == "spring" else "data")


async def _validate_same(
    request: ApiRequest, named: Selection, active: Selection, profile: str
) -> None:
    """Raise `HttpError` if the KV prefix omits an active Spring profile that changes values."""
    if request.options.min_index:
        return  # skip blocking reads: Spring also makes a plain read at each start and refresh
    form = Form(as_document, Style("properties"), is_masked=True)
    one, other = [
        await read_configuration(request, each, form, reports=False) for each in (named, active)
    ]
    is_found = one.rendering.status == other.rendering.status == 200
    if is_found and one.index == other.index and one.rendering.digest != other.rendering.digest:
        raise _UNNAMED_PROFILE.error(profile)


async def _computed(request: ApiRequest, selection: Selection, keys: _Keys) -> ApiResponse:
    if len(keys.folder + keys.only_key) > _FOLDER_CHARACTERS_MAX:
        raise _TOO_LONG.error(_FOLDER_CHARACTERS_MAX)
    is_listing = kv.KEYS.of(request) or kv.RECURSE.of(request)
    request.declare(subjects.of_key(keys.folder + keys.wanted, is_prefix=is_listing))
    reading = await read_configuration(request, selection, keys.form)
    meta = replace(reading.result, filtered=Filtered.NO)
    lines = key_lines.select(_lines(reading, keys), keys.wanted, is_prefix=is_listing)
    if not lines:
        return empty_response(404, meta)
    headers = index_headers(meta) + reading.warning_headers
    if reading.rendering.has_secrets:
        headers.append(("Cache-Control", "no-store"))
    if kv.RAW.of(request) and not is_listing:
        value = key_lines.value_of(lines[0])
        return ApiResponse(200, value, TEXT_TYPE, headers + kv.RAW_HEADERS)
    response = ApiResponse(200, b"", JSON_TYPE, headers, is_json=True)
    if kv.KEYS.of(request):
        separator = kv.separator_of(request).decode(errors="surrogateescape")
        await set_list(response, lines, partial(_name, keys, separator), partial(_is_new, set()))
    else:
        # Spring treats null as a missing value, so it gets "" for an empty value.
        empty = b'""' if keys.form is _SPRING_KEYS else b"null"
        folder = key_lines.escaped(keys.folder)
        await set_list(response, lines, partial(_entry, folder, empty, meta.index))
    return response


def _lines(reading: Reading, keys: _Keys) -> bytes:
    status = reading.rendering.status
    body = reading.rendering.body
    if status == 404:
        return b""
    if status != 200:
        headers = index_headers(replace(reading.result, filtered=Filtered.NO))
        raise HttpError(status, body.decode(errors="replace"), tuple(headers))
    return key_lines.encode([(keys.only_key, body)]) if keys.only_key else body


def _entry(folder: bytes, empty: bytes, index: int, line: bytes) -> msgspec.Raw:
    name, _, value = line.partition(b"\t")
    return msgspec.Raw(_ENTRY % (folder, name, b'"%b"' % value if value else empty, index, index))


def _name(keys: _Keys, separator: str, line: bytes) -> str:
    name = key_lines.name_of(line)
    at = name.find(separator, len(keys.wanted)) if separator else -1
    return keys.folder + (name if at < 0 else name[: at + len(separator)])


def _is_new(seen: set[str], name: str) -> bool:
    is_new = name not in seen
    seen.add(name)
    return is_new
