"""HTTP handlers without a server: takes requests, and returns complete responses."""

from typing import Any

import msgspec

from registry.agent.facade import AgentFacade
from registry.http.api import ApiResponse, Routes, decode_path
from registry.http.dispatch.pipeline import IncomingRequest, RequestPipeline
from registry.http.dispatch.routing import Router


class Handlers:
    """Sends requests straight to the handlers in the given route tables, without a socket."""

    def __init__(self, facade: AgentFacade, *tables: Routes) -> None:
        self.facade = facade
        self._pipeline = RequestPipeline(facade, Router(tables))

    async def request(
        self,
        method: str,
        url: str,
        body: bytes = b"",
        *,
        json: Any = None,
        headers: dict[str, str] | None = None,
    ) -> ApiResponse:
        """Return the response to one request. `json` is an alternative to `body`."""
        sent = msgspec.json.encode(json) if json is not None else body
        raw_path, _, query = url.encode().partition(b"?")
        path = decode_path(raw_path)

        async def receive() -> dict[str, Any]:
            return {"type": "http.request", "body": sent, "more_body": False}

        incoming = IncomingRequest(
            method=method,
            raw_path=raw_path,
            path=path,
            query=query,
            headers={"content-length": str(len(sent)), **(headers or {})},
            receive=receive,
            match=self._pipeline.router.route(method, raw_path, path),
        )
        return await self._pipeline.respond(incoming)

    async def json(self, method: str, url: str, body: bytes = b"", *, json: Any = None) -> Any:
        """Return the decoded body of a response. Raises AssertionError if its status is not 200."""
        response = await self.request(method, url, body, json=json)
        assert response.status == 200, response
        # A response that was slow to build comes in pieces. On a busy machine, any response can.
        pieces = response.pieces
        return msgspec.json.decode(response.body if pieces is None else b"".join(pieces))


def header(response: ApiResponse, name: str) -> str | None:
    """Return the value of a response header, or None. The name is case-insensitive."""
    wanted = name.lower()
    return next((value for key, value in response.headers if key.lower() == wanted), None)
