"""The searches of the web UI: keys by name or value, and the catalog by id, address or label."""

from __future__ import annotations

from typing import Any, Final, TypedDict

import msgspec

from registry.features.console.state.catalog_search import CatalogSearch, Place, Rank
from registry.features.console.state.search import KvSearch, SearchHits
from registry.http import subjects
from registry.http.api import ApiRequest, ReadResponse, Routes
from registry.http.endpoints.kv import key_json
from registry.http.operations import ErrorResponse, Parameter, Parsed, one_of
from registry.http.params import CONSISTENCY, DATACENTER, READ, parse_uint
from registry.http.reads import ask, read_response
from registry.http.schemas.objects import ApiObject

routes = Routes(is_namespaced=True)

SCOPES: Final = ("all", "names", "values")
HITS_MAX: Final = 1000
_HITS: Final = 100
PLACES: Final = 12
PASTED_LENGTH_MAX: Final = 2048


class HitObject(TypedDict):
    Key: str
    Excerpt: str | None


class FoundObject(TypedDict):
    Found: list[HitObject]
    More: bool


class PlaceObject(ApiObject, frozen=True):
    """A node has no `Service`, and a service has no `Node`. An instance has both.

    `Field` says what matches: "id", "check", "address", "name", "tag" or "meta". `Exact`: the text
    is a whole id, address or name.
    """

    node: str
    service: str
    service_id: str
    field: str
    value: str
    exact: bool


class PlacesObject(ApiObject, frozen=True):
    found: list[PlaceObject]
    more: bool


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
    f"Maximum number of keys to return, by default {_HITS}.",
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


_TOO_LONG = ErrorResponse(400, f"Invalid text: it can have {PASTED_LENGTH_MAX} characters at most")


@routes.get("/v1/internal/ui/search-catalog", DATACENTER, *CONSISTENCY, _TEXT, _TOO_LONG)
async def search_catalog(request: ApiRequest) -> PlacesObject:
    """Find nodes, services and instances by a text from an alert.

    The text is the id of a node, instance or check, an address with or without a port, a URL, a
    host name, a DNS name of a service or node, a tag, or metadata as `VALUE` or `KEY=VALUE`. Case
    does not matter. Returns the 12 best matches: whole ids and addresses come first, parts last.
    """
    if len(text := _TEXT.text_of(request)) > PASTED_LENGTH_MAX:
        raise _TOO_LONG.error()
    request.declare([*subjects.of_service(""), *subjects.of_node("")])
    found = (await ask(request, CatalogSearch(text=text, limit=PLACES))).value
    shown = [
        PlaceObject.of(place, exact=place.rank <= Rank.ON_HOST)
        for place in found.places
        if request.subjects is None or request.subjects.allows(_subjects(place))
    ]
    return PlacesObject(shown, found.more)


def _subjects(place: Place) -> list[subjects.Subject]:
    return [*subjects.of_node(place.node), *subjects.of_service(place.service)]
