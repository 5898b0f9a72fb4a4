"""The searches of the web UI: keys by name, and nodes and instances by id or address."""

from typing import Any, TypedDict

import msgspec

from registry.api_objects.base import ApiObject
from registry.features.console.state.search import CatalogSearch, KvSearch, Place
from registry.http import subjects
from registry.http.api import ApiRequest, Routes
from registry.http.endpoints.kv import key_json
from registry.http.operations import Parameter
from registry.http.reads import ask
from registry.http.requests.params import CONSISTENCY, DATACENTER

routes = Routes(is_namespaced=True)

_TEXT = Parameter("text", "The text to find, in any case. An empty text finds nothing.")


class FoundObject(TypedDict):
    Found: list[str]
    More: bool


class PlaceObject(ApiObject, frozen=True):
    """A search result: a service instance, or a node if `Service` is empty.

    `Exact` is true if the search text equals its whole id or address.
    """

    node: str
    service: str
    service_id: str
    address: str
    exact: bool


class PlacesObject(ApiObject, frozen=True):
    found: list[PlaceObject]
    more: bool


@routes.get("/v1/internal/ui/search", DATACENTER, *CONSISTENCY, _TEXT)
async def search(request: ApiRequest) -> FoundObject:
    """Find keys by a part of their name. Returns the first 200."""
    request.declare(subjects.of_key(""))
    found = (await ask(request, KvSearch(text=_TEXT.of(request)))).value
    keys: list[Any] = [msgspec.Raw(key_json(key)) for key in found.keys if request.shows_key(key)]
    return {"Found": keys, "More": found.more}


@routes.get("/v1/internal/ui/search-catalog", DATACENTER, *CONSISTENCY, _TEXT)
async def search_catalog(request: ApiRequest) -> PlacesObject:
    """Find nodes by a part of their address, and instances by a part of their id or address.

    Returns at most 12 matches. Whole ids and addresses come first.
    """
    request.declare([*subjects.of_service(""), *subjects.of_node("")])
    found = (await ask(request, CatalogSearch(text=_TEXT.text_of(request)))).value
    shown = [
        PlaceObject.of(place)
        for place in found.places
        if request.subjects is None or request.subjects.allows(_subjects(place))
    ]
    return PlacesObject(shown, found.more)


def _subjects(place: Place) -> list[subjects.Subject]:
    return [*subjects.of_node(place.node), *subjects.of_service(place.service)]
