"""`GET /v1/appconfig/APP`: returns the merged configuration with references resolved."""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from registry.acl.filtering import Filtered
from registry.features.appconfig.layers.formats import FORMATS, Style
from registry.features.appconfig.layers.layout import Selection, as_text
from registry.features.appconfig.layers.reading import Configurations, Reading, has_own
from registry.features.appconfig.layers.state import ReadLayers
from registry.http.api import ApiRequest, ApiResponse, HttpError, Routes, index_headers
from registry.http.cache.groups import GroupWait
from registry.http.operations import (
    INDEX_HEADERS,
    JSON_MEDIA,
    NOTHING,
    TEXT_MEDIA,
    ErrorResponse,
    Parameter,
    QueryFlag,
    SuccessResponse,
    one_of,
)
from registry.http.params import READ
from registry.http.subjects import of_key
from registry.state.base import ReadResult

RELEASE_HEADER: Final = "X-Registry-Release"
CANARY_HEADER: Final = "X-Registry-Canary"

_APP: Final = Parameter(
    "app",
    "The application.",
    location="path",
    required=True,
    errors=(
        ErrorResponse(400, "Missing application name"),
        ErrorResponse(400, "invalid application name: …"),
    ),
)
_PROFILE: Final = Parameter(
    "profile",
    "A profile, or several with commas; later ones override earlier ones.",
    repeated=True,
    errors=(
        ErrorResponse(400, "a profile must not contain a slash: …"),
        ErrorResponse(400, "too many profiles: …"),
    ),
)
_INSTANCE: Final = Parameter(
    "instance", "The id of the instance. Its layer overrides all others, and it may get a canary."
)
_UNKNOWN_FORMAT: Final = ErrorResponse(400, "unknown format: …; known formats: …")
_FORMAT: Final = Parameter(
    "format", "The output format.", one_of(*FORMATS), errors=(_UNKNOWN_FORMAT,)
)
_FLAT: Final = QueryFlag(
    "flat", "Write JSON and YAML as one object with full names, not as a tree."
)
_TYPED: Final = QueryFlag(
    "typed", "In JSON and YAML, write the text of a single key as JSON if it is valid JSON."
)
_NO_ORIGINS: Final = ErrorResponse(400, "origins needs the format json or yaml")
_ORIGINS: Final = QueryFlag(
    "origins",
    "Like `flat`, and each value is an object: `Value`, and the `Key` that has set it.",
    errors=(_NO_ORIGINS,),
)
_MASKED: Final = QueryFlag(
    "masked",
    "For people, not for programs: a value that contains a secret is `<hidden>`, and has `Masked` "
    "with `origins`. It does not need read-secret.",
)
_KNOWN: Final = Parameter(
    "If-None-Match",
    "Answer 304 if the configuration still has this ETag. With `index`, only a different "
    "configuration or release ends the wait.",
    location="header",
)
_HEADERS: Final = (*INDEX_HEADERS, "ETag", RELEASE_HEADER, CANARY_HEADER)
_MEDIA: Final = (JSON_MEDIA, "application/yaml", TEXT_MEDIA)


def create_routes() -> Routes:
    """Return the routes for one agent, whose requests share their work."""
    routes, configurations = Routes(), Configurations()

    @routes.get(
        "/v1/appconfig/",
        *(_APP, *READ, _PROFILE, _INSTANCE, _FORMAT, _FLAT, _TYPED, _ORIGINS, _MASKED, _KNOWN),
        SuccessResponse({}, "The configuration", media=_MEDIA, headers=_HEADERS),
        SuccessResponse(NOTHING, "Not changed", 304, headers=_HEADERS),
        ErrorResponse(403, "Permission denied: the token may not read …"),
        ErrorResponse(404, "there is no configuration for …"),
        ErrorResponse(404, "… has no profile …"),
        ErrorResponse(422, "…"),
    )
    async def configuration(request: ApiRequest) -> ApiResponse:
        """Return the configuration of an application.

        It is merged from the layers below `config/`, with references resolved.
        """
        return await _respond(configurations, request)

    return routes


async def _respond(configurations: Configurations, request: ApiRequest) -> ApiResponse:
    selection, style, options = _selection(request), _style(request), request.options
    known = {tag.strip().removeprefix("W/") for tag in _KNOWN.of(request).split(",")} - {""}

    def is_known(reading: Reading) -> bool:  # compares weakly (RFC 9110, 13.1.2)
        return "*" in known or reading.rendering.etag.removeprefix("W/") in known

    def is_news(reading: Reading) -> bool:
        result, rendering = reading.result, reading.rendering
        if known and rendering.status == 200:
            return not is_known(reading) or result.value.release_index > options.min_index
        return result.index > options.min_index or rendering.status == 403

    def applies(reading: Reading) -> bool:  # false if the instance now needs a query of its own
        return bool(query.instance) or not has_own(request.agent, selection, reading.result)

    def ends_wait(reading: Reading) -> bool:
        return is_news(reading) or not applies(reading)

    def fits(reading: Reading) -> bool:  # subjects must be declared before anything is sent
        return request.subjects is None and applies(reading) and not is_known(reading)

    if request.subjects is not None:
        prefixes = (layer.prefix for layer in selection.layers)
        request.declare(each for prefix in prefixes for each in of_key(prefix, is_prefix=True))
    wait = GroupWait(request, options, style)
    query, reading = await configurations.current(request, selection, style, options.min_index)
    while not (wait.is_over or is_news(reading)):
        render = partial(_for_group, configurations, request, query, style)
        news = await wait.for_news(query, reading.index, render, ends_wait, fits)
        if news is not None and applies(news):
            reading = news
        else:
            known_index = 0 if wait.is_over else options.min_index
            query, reading = await configurations.current(request, selection, style, known_index)
    request.declare(each for key in reading.result.value.mentioned for each in of_key(key))
    if reading.rendering.status == 200 and is_known(reading):
        return ApiResponse(304, headers=_headers(reading))
    return reading.response or _response(reading, style)


async def _for_group(
    configurations: Configurations,
    request: ApiRequest,
    query: ReadLayers,
    style: Style,
    result: ReadResult,
) -> Reading:
    reading = await configurations.rendered(request, query, style, result)
    is_shared = reading.rendering.status == 200
    return replace(reading, response=_response(reading, style)) if is_shared else reading


def _response(reading: Reading, style: Style) -> ApiResponse:
    rendering, headers = reading.rendering, _headers(reading)
    if rendering.status != 200:
        raise HttpError(rendering.status, as_text(rendering.body), tuple(headers))
    media = FORMATS[style.format].media
    return ApiResponse(200, rendering.body, media, headers, is_json=media == JSON_MEDIA)


def _headers(reading: Reading) -> list[tuple[str, str]]:
    headers = index_headers(replace(reading.result, filtered=Filtered.NO))
    if reading.rendering.status == 200:
        headers.append(("ETag", reading.rendering.etag))
        if release := reading.result.value.release:
            headers.append((RELEASE_HEADER, str(release)))
        if reading.result.value.is_canary:
            headers.append((CANARY_HEADER, "true"))
    return headers


def _selection(request: ApiRequest) -> Selection:
    try:
        return Selection.parse(_APP.of(request), _PROFILE.of(request), _INSTANCE.of(request))
    except ValueError as error:
        raise HttpError(400, str(error)) from error


def _style(request: ApiRequest) -> Style:
    name = _FORMAT.of(request) or "json"
    if name not in FORMATS:
        raise _UNKNOWN_FORMAT.error(name, ", ".join(FORMATS))
    style = Style(name, *(flag.of(request) for flag in (_FLAT, _TYPED, _ORIGINS, _MASKED)))
    if style.has_origins and name not in ("json", "yaml"):
        raise _NO_ORIGINS.error()
    return style
