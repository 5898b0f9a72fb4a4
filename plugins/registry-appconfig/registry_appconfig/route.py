"""`GET /v1/appconfig/APP`: returns the merged configuration with references resolved."""

from __future__ import annotations

import asyncio
import hashlib
from dataclasses import dataclass
from functools import partial
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from registry.http.api import ApiRequest, ApiResponse, HttpError, index_headers
from registry.http.operations import (
    JSON_MEDIA,
    NOTHING,
    TEXT_MEDIA,
    ErrorResponse,
    Operation,
    Parameter,
    QueryFlag,
    SuccessResponse,
)
from registry.http.plugin_routes import api_endpoint, caller_api
from registry.http.queries import INDEX_HEADERS, READ, read_options

from .formats import FORMATS, Style
from .layers import ConfigProblem, Wanted, layer_prefixes
from .reading import Snapshot, take_snapshot, wait_for_change
from .references import Expansion
from .settings import Settings

PATTERN: Final = "/v1/appconfig/"

#: A request may wait for ten minutes, plus up to a sixteenth of random delay.
LIMIT_S: Final = 660.0

_HEADERS: Final = (*INDEX_HEADERS, "ETag")
_MEDIA: Final = (JSON_MEDIA, "application/yaml", TEXT_MEDIA)
_FLAT: Final = QueryFlag(
    "flat", "Write JSON and YAML as one flat object with full names, not as a tree."
)
_TYPED: Final = QueryFlag(
    "typed", "In JSON and YAML, write values that are valid JSON as such, not as text."
)

OPERATION: Final = Operation(
    summary="The configuration of an application",
    about="Merged from the layers of the KV tree, with references resolved.",
    path=(
        Parameter(
            "app",
            "The application; its name may contain slashes.",
            location="path",
            required=True,
            errors=(
                ErrorResponse(400, "Missing application name"),
                ErrorResponse(400, "invalid application name: …"),
            ),
        ),
    ),
    parameters=(
        *READ,
        Parameter(
            "profile",
            "A profile, or several with commas; later ones override earlier ones.",
            repeated=True,
            errors=(
                ErrorResponse(400, "a profile or instance must not contain a slash: …"),
                ErrorResponse(400, "too many profiles: …"),
            ),
        ),
        Parameter("instance", "The instance; its layer overrides all others."),
        Parameter(
            "format",
            "The output format.",
            {"type": "string", "enum": sorted(FORMATS)},
            errors=(ErrorResponse(400, "unknown format: …"),),
        ),
        _FLAT,
        _TYPED,
        Parameter(
            "If-None-Match",
            "Answer 304 if the configuration still has this ETag. With `index`, only "
            "a different configuration ends the wait.",
            location="header",
        ),
    ),
    responses=(
        SuccessResponse({}, "The configuration", media=_MEDIA, headers=_HEADERS),
        SuccessResponse(NOTHING, "Not changed", 304, headers=_HEADERS),
    ),
    errors=(
        ErrorResponse(404, "there is no configuration for …"),
        ErrorResponse(422, "…"),
    ),
)


@dataclass(frozen=True, slots=True)
class _Rendered:
    """A response body, or the reason why there is none."""

    body: bytes = b""
    media: str = ""
    error: str = ""
    status: int = 200

    @property
    def etag(self) -> str:
        # A weak ETag: the API may indent or compress the same configuration.
        return f'W/"{hashlib.sha256(self.body).hexdigest()[:32]}"'


async def endpoint(request: Request) -> Response:
    return await api_endpoint(partial(serve, request.state.settings))(request)


async def serve(settings: Settings, request: ApiRequest) -> ApiResponse:
    """Return the configuration of an application, after waiting for a change if requested."""
    options, kv = read_options(request), caller_api(request).kv
    render = _Renderer(request, settings)
    known = _etags(request.headers.get("if-none-match", ""))

    def is_news(rendered: _Rendered, index: int) -> bool:
        if known and rendered.status == 200:
            return not _matches(known, rendered.etag)
        return index > options.min_index

    clock = asyncio.get_running_loop().time
    end = clock() + options.wait_ms / 1000
    while True:
        snapshot = await take_snapshot(kv, render.prefixes, settings)
        rendered, index = render(snapshot), snapshot.meta.index
        left_ms = int((end - clock()) * 1000)
        if not options.min_index or is_news(rendered, index) or left_ms <= 0:
            break
        # With a matching ETag, wait from the current index, even if it went back. Otherwise wait
        # from the index of the request.
        floor = index if known and rendered.status == 200 else options.min_index
        await wait_for_change(kv, snapshot, floor, left_ms / 1000)
    headers = index_headers(snapshot.meta)
    if rendered.status != 200:
        raise HttpError(rendered.status, rendered.error, tuple(headers))
    headers.append(("ETag", rendered.etag))
    if _matches(known, rendered.etag):
        return ApiResponse(304, headers=headers)
    is_json = rendered.media == JSON_MEDIA
    return ApiResponse(200, rendered.body, rendered.media, headers, is_json=is_json)


class _Renderer:
    """Renders snapshots as the request demands."""

    def __init__(self, request: ApiRequest, settings: Settings) -> None:
        query = request.query
        name = query.get("format") or "json"
        if name not in FORMATS:
            raise HttpError(400, f"unknown format: {name}; known formats: {', '.join(FORMATS)}")
        try:
            wanted = Wanted.read(request.argument, query.get_all("profile"), query.get("instance"))
        except ValueError as error:
            raise HttpError(400, str(error)) from error
        self._app, self._settings, self._format = wanted.app, settings, FORMATS[name]
        self._style = Style(flat=_FLAT.of(request), typed=_TYPED.of(request))
        self.prefixes = layer_prefixes(wanted, settings)

    def __call__(self, snapshot: Snapshot) -> _Rendered:
        settings = self._settings
        try:
            if snapshot.error is not None:
                raise snapshot.error
            if not snapshot.values:
                looked = ", ".join(self.prefixes)
                text = f"there is no configuration for {self._app} (no key under {looked})"
                return _Rendered(error=text, status=404)
            texts = Expansion(snapshot.values, snapshot.stored, settings.separator).all()
            body = self._format.write(texts, self._style, settings)
        except ConfigProblem as error:
            return _Rendered(error=error.text, status=422)
        return _Rendered(body, self._format.media)


def _etags(header: str) -> list[str]:
    return [tag.strip().removeprefix("W/") for tag in header.split(",") if tag.strip()]


def _matches(known: list[str], etag: str) -> bool:
    """Compare weakly (RFC 9110, 13.1.2)."""
    return "*" in known or etag.removeprefix("W/") in known
