"""An agent that compares each cached response with the bytes that its handler produces now.

    python -P tests/support/http_api/comparing_agent.py LOG agent -dev

The log gets a line for each comparison: "same", or the request and both answers.
"""

import runpy
import sys
from copy import copy
from pathlib import Path
from typing import TextIO
from unittest.mock import patch

from registry.http.api import ApiResponse
from registry.http.cache.responder import ReadResponder
from registry.http.dispatch.pipeline import IncomingRequest, RequestPipeline

_PATHS = (b"/v1/kv/", b"/v1/catalog/", b"/v1/health/")
_respond = RequestPipeline.respond
_cached_response = RequestPipeline.cached_response


def _bytes_of(response: ApiResponse) -> bytes:
    head = repr((response.status, response.head)).encode()
    return head + response.body + b"".join(response.pieces or ())


async def _compare(pipeline: RequestPipeline, incoming: IncomingRequest, log: TextIO) -> None:
    """The first round may find what earlier requests have cached, the last finds its own."""
    source = pipeline.agent.own_server.cache_validator
    plain = copy(pipeline)
    assert source is not None, "the agent is a server"
    plain._response_cache, plain._responder = None, ReadResponder(None).respond
    index = source.machine.applied_index
    expected = _bytes_of(await _respond(plain, incoming))
    request = incoming.method, incoming.raw_path, incoming.query, incoming.headers, True
    for _ in range(3):
        for response in _cached_response(pipeline, *request), await _respond(pipeline, incoming):
            if isinstance(response, ApiResponse) and source.machine.applied_index == index:
                found = _bytes_of(response)
                print("same" if found == expected else (incoming, found, expected), file=log)


def main() -> None:
    async def respond(pipeline: RequestPipeline, incoming: IncomingRequest) -> ApiResponse:
        is_read = incoming.method == "GET" and incoming.raw_path.startswith(_PATHS)
        if is_read and not any(name in incoming.query for name in (b"index=", b"cached")):
            await _compare(pipeline, incoming, log)
        return await _respond(pipeline, incoming)

    with (
        Path(sys.argv.pop(1)).open("a", buffering=1) as log,
        patch.multiple(RequestPipeline, respond=respond, cached_response=lambda *_: None),
    ):
        runpy.run_module("registry", run_name="__main__")


if __name__ == "__main__":
    main()
