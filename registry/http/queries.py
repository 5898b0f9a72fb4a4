"""Queries that a plugin's HTTP handler can run, exported for plugins.

    @api_endpoint
    async def handler(request: ApiRequest) -> ApiResponse:
        options = read_options(request)  # ?index, ?wait, ?stale, ?dc …, as in all reads
        result = await request.agent.read(KvList(prefix=b"config/"), options)
        return json_response([key.decode() for key, _ in result.value], result)

With `min_index` in the options, a read blocks until its index is higher, for `wait_ms` at most.
`READ` describes the parameters of `read_options`, for the `operations` of a route. With them, or
without any `operations`, `request.agent` reads and writes in the datacenter of `?dc=`.
"""

from __future__ import annotations

from registry.http.api import ApiRequest, HttpError
from registry.http.operations import INDEX_HEADERS
from registry.http.params import DATACENTER, READ
from registry.http.targets import parse_options
from registry.state.base import ReadOptions, ReadResult
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import KvEntry, KvGet, SecretValue

__all__ = [
    "INDEX_HEADERS",
    "READ",
    "KvEntry",
    "KvGet",
    "KvKeys",
    "KvList",
    "ReadOptions",
    "ReadResult",
    "SecretValue",
    "read_options",
]


def read_options(request: ApiRequest) -> ReadOptions:
    """Return the read options of the request. Raise `HttpError` if they are invalid."""
    if DATACENTER.of(request) not in ("", request.agent.datacenter):
        raise HttpError(500, "?dc= needs READ among the parameters of this route's operation")
    return parse_options(request)
