"""The query parameters of the core's reads, for the routes of plugins.

    @api_endpoint
    async def handler(request: ApiRequest) -> ApiResponse:
        options = read_options(request)  # ?index, ?wait, ?stale, ?dc …, as in all reads
        keys = caller_api(request).kv.keys("config/")
        result = await keys.fetch(index=options.min_index, wait_s=options.wait_ms / 1000)
        return json_response(result.value, result)

`READ` describes the parameters of `read_options`, for the `operations` of a route. If a route
declares `READ`, or has no `operations`, `caller_api` obeys `?dc=`, `?stale` and `?consistent`.
"""

from __future__ import annotations

from registry.http.api import ApiRequest, HttpError
from registry.http.operations import INDEX_HEADERS
from registry.http.requests.params import DATACENTER, READ
from registry.http.requests.targets import parse_options
from registry.state.base import ReadOptions

__all__ = ["INDEX_HEADERS", "READ", "read_options"]


def read_options(request: ApiRequest) -> ReadOptions:
    """Return the read options of the request. Raise `HttpError` if they are invalid."""
    if DATACENTER.of(request) not in ("", request.agent.datacenter):
        raise HttpError(500, "?dc= needs READ among the parameters of this route's operation")
    return parse_options(request)
