"""Queries that a plugin's HTTP handler can run, exported for plugins.

    async def handler(request: ApiRequest) -> ApiResponse:
        options = read_options(request)  # ?index, ?wait, ?stale, ?dc …, as in all reads
        result = await request.agent.read(KvList(prefix=b"config/"), options)
        return json_response([key.decode() for key, _ in result.value], result)

With `min_index` in the options, a read blocks until its index is higher, for `wait_ms` at most.
`READ` describes the parameters of `read_options`, for the `operations` of a route.
"""

from __future__ import annotations

from registry.http.options import INDEX_HEADERS, READ
from registry.http.params import read_options
from registry.state.base import ReadOptions, ReadResult
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import KvEntry, KvGet

__all__ = [
    "INDEX_HEADERS",
    "READ",
    "KvEntry",
    "KvGet",
    "KvKeys",
    "KvList",
    "ReadOptions",
    "ReadResult",
    "read_options",
]
