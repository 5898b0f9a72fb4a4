"""Refuses the query parameters that a write would otherwise ignore.

`PUT /v1/release/apply?dry-run` must not release. A route that is declared with `is_consuls` is
exempt, because Consul's clients send parameters such as `stale` and `wait` with every request.
"""

from functools import wraps
from typing import Final

from registry.http.api import ApiRequest, ApiResponse, Route
from registry.http.operations import ErrorResponse, Parameter
from registry.http.requests.query_string import Parameters
from registry.spelling import closest_name, did_you_mean

#: Clients add these parameters to every request.
_EVERYWHERE: Final = frozenset(("dc", "datacenter", "token", "ns", "partition", "pretty"))

_UNKNOWN: Final = ErrorResponse(400, 'Nothing was changed: unknown parameter "…"…')
_REPEATED: Final = ErrorResponse(400, 'Nothing was changed: the parameter "…" has several values')


def with_parameter_check(method: str, route: Route) -> Route:
    """Return a route of the core. If it is a write that Consul lacks, it checks its parameters."""
    if route.is_consuls or method in ("GET", "HEAD", "OPTIONS"):
        return route
    parameters = (each for form in route.operations for each in form.all_parameters())
    declared = {each.name: each for each in parameters if each.location == "query"}

    @wraps(route.handler)
    async def handle(request: ApiRequest) -> ApiResponse:
        _validate(request.query, declared)
        return await route.handler(request)

    return route._replace(handler=handle)


def _validate(query: Parameters, declared: dict[str, Parameter]) -> None:
    for name in query.names:
        if name in _EVERYWHERE:
            continue
        if name not in declared:
            raise _UNKNOWN.error(name, did_you_mean(closest_name(name[:100], declared)))
        if not declared[name].repeated and len(set(query.get_all(name))) > 1:
            raise _REPEATED.error(name)
