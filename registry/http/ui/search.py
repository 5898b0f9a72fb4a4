"""`/v1/internal/ui/search`: finds keys by a text in their name or value, for the web UI."""

from __future__ import annotations

from typing import Any, Final, TypedDict

import msgspec

from registry.http.api import ApiRequest, ApiResponse, HttpError, Routes
from registry.http.endpoints.kv import key_json
from registry.http.operations import Operation, Parameter, Refusal
from registry.http.options import READ, reads
from registry.http.params import parse_uint, read_response
from registry.http.reads import ask
from registry.state.search import KvSearch, SearchHits

routes = Routes()

PLACES: Final = ("all", "names", "values")
HITS_MAX: Final = 1000
_HITS: Final = 100


class HitObject(TypedDict):
    Key: str
    Excerpt: str | None


class FoundObject(TypedDict):
    Found: list[HitObject]
    More: bool


@routes.get(
    "/v1/internal/ui/search",
    Operation(
        summary="Search the names and values of keys",
        about="Case does not matter. Names come first, then values. A key comes once, with the "
        "text around the first hit in its value, if there is one.",
        parameters=(
            *READ,
            Parameter("text", "The text to find. An empty text finds nothing."),
            Parameter("prefix", "Search only keys with this prefix."),
            Parameter(
                "in",
                "Search names, values or both.",
                {"type": "string", "enum": list(PLACES)},
                refusals=(Refusal(400, "Invalid value for in: …"),),
            ),
            Parameter(
                "limit",
                f"Most keys to return, by default {_HITS}.",
                {"type": "integer", "minimum": 1, "maximum": HITS_MAX},
                refusals=(Refusal(400, "Invalid limit: …"),),
            ),
        ),
        answers=reads(FoundObject),
    ),
)
async def search(request: ApiRequest) -> ApiResponse:
    place = request.query.get("in") or "all"
    if place not in PLACES:
        raise HttpError(400, f"Invalid value for in: it has to be {', '.join(PLACES)}")
    query = KvSearch(
        text=request.query.get("text"),
        prefix=request.query.get_bytes("prefix"),
        in_names=place != "values",
        in_values=place != "names",
        limit=_limit(request.query.get("limit")),
    )
    meta = await ask(request, query)
    return read_response(request, query, meta, _shown(meta.value))


def _limit(text: str) -> int:
    try:
        limit = parse_uint(text or str(_HITS))
    except ValueError:
        limit = 0
    if not 1 <= limit <= HITS_MAX:
        raise HttpError(400, f"Invalid limit: it has to be between 1 and {HITS_MAX}")
    return limit


def _shown(found: SearchHits) -> dict[str, Any]:
    hits = [{"Key": msgspec.Raw(key_json(hit.key)), "Excerpt": hit.excerpt} for hit in found.hits]
    return {"Found": hits, "More": found.more}
