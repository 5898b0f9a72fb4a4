"""`/v1/internal/ui/search`: finds keys by a text in their name or value, for the web UI."""

from __future__ import annotations

from typing import Any, Final, TypedDict

import msgspec

from registry.features.console.state.search import KvSearch, SearchHits
from registry.http import subjects
from registry.http.api import ApiRequest, ReadResponse, Routes
from registry.http.endpoints.kv import key_json
from registry.http.operations import ErrorResponse, Parameter, Parsed, one_of
from registry.http.params import READ, parse_uint
from registry.http.reads import ask, read_response

routes = Routes(is_namespaced=True)

SCOPES: Final = ("all", "names", "values")
HITS_MAX: Final = 1000
_HITS: Final = 100


class HitObject(TypedDict):
    Key: str
    Excerpt: str | None


class FoundObject(TypedDict):
    Found: list[HitObject]
    More: bool


def _parse_limit(text: str) -> int:
    if not 1 <= (limit := parse_uint(text)) <= HITS_MAX:
        raise ValueError("out of range")
    return limit


_BAD_SCOPE = ErrorResponse(400, f"Invalid value for in: it has to be {', '.join(SCOPES)}")
_TEXT = Parameter("text", "The text to find. An empty text finds nothing.")
_PREFIX = Parameter("prefix", "Search only keys with this prefix.")
_IN = Parameter("in", "Search names, values or both.", one_of(*SCOPES), errors=(_BAD_SCOPE,))
_LIMIT = Parsed(
    "limit",
    f"Most keys to return, by default {_HITS}.",
    {"type": "integer", "minimum": 1, "maximum": HITS_MAX},
    parse=_parse_limit,
    invalid=ErrorResponse(400, f"Invalid limit: it has to be between 1 and {HITS_MAX}"),
)


@routes.get("/v1/internal/ui/search", *READ, _TEXT, _PREFIX, _IN, _LIMIT)
async def search(request: ApiRequest) -> ReadResponse[FoundObject]:
    """Search the names and values of keys.

    Case does not matter. Names come first, then values. A key comes once, with the text around the
    first hit in its value, if there is one.
    """
    scope = _IN.of(request) or "all"
    if scope not in SCOPES:
        raise _BAD_SCOPE.error()
    request.declare(subjects.of_key(_PREFIX.bytes_of(request), is_prefix=scope != "names"))
    query = KvSearch(
        text=_TEXT.of(request),
        prefix=_PREFIX.bytes_of(request),
        in_names=scope != "values",
        in_values=scope != "names",
        limit=_LIMIT.of(request) or _HITS,
    )
    meta = await ask(request, query)
    return read_response(query, meta, _shown(meta.value))


def _shown(found: SearchHits) -> FoundObject:
    hits: list[Any] = [
        {"Key": msgspec.Raw(key_json(hit.key)), "Excerpt": hit.excerpt} for hit in found.hits
    ]
    return {"Found": hits, "More": found.more}
