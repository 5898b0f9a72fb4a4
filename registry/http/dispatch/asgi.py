"""Translates between ASGI and the requests and responses of the pipeline."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, Protocol

from starlette.types import Message, Receive, Scope, Send

from registry.agent.acl.revocation import PermissionsChanged
from registry.http.api import ApiResponse
from registry.http.dispatch.pipeline import IncomingRequest, RequestPipeline
from registry.http.dispatch.routing import Match

#: The name of the scope's extension that holds the request's `Accounting`.
EXTENSION: Final = "registry.exchange"

#: The scope's key that says whether the request's listener has a loopback address.
ON_LOOPBACK: Final = "registry.on_loopback"


class Accounting(Protocol):
    """Counts a request against the server's limits on load and memory."""

    def end_work(self, *, was_refused: bool) -> None:
        """Stop counting the request as load, however slowly its client reads the response."""

    def count_response(self, response: ApiResponse) -> None:
        """Note the body that stays in memory until the client has read it."""


def decode_headers(headers: Iterable[tuple[bytes, bytes]]) -> list[tuple[str, str]]:
    return [(name.decode(), value.decode("utf-8", "surrogateescape")) for name, value in headers]


def headers_of(scope: Scope) -> dict[str, str]:
    """Return the headers of a request by their lower-case names. They are decoded only once."""
    headers: dict[str, str] | None = scope.get("registry.headers")
    if headers is None:
        headers = scope["registry.headers"] = {
            name.decode(): value.rstrip(b" \t").decode("utf-8", "surrogateescape")
            for name, value in scope["headers"]
        }
    return headers


async def respond(
    pipeline: RequestPipeline, match: Match | None, scope: Scope, receive: Receive, send: Send
) -> None:
    """Pass a request through the pipeline to the endpoint of `match`, and send the response."""
    incoming = IncomingRequest(
        scope["method"],
        scope["raw_path"],
        scope["path"],
        scope["query_string"],
        headers_of(scope),
        receive,
        match,
        scope["client"] or ("", 0),
        is_on_loopback=scope[ON_LOOPBACK],
    )
    response = await pipeline.respond(incoming)
    accounting: Accounting = scope["extensions"][EXTENSION]
    accounting.end_work(was_refused=response is pipeline.waited_too_long)
    if response.stream is None:
        await send_whole(response, scope, send)
        return
    with suppress(PermissionsChanged):  # without the last message, the client sees a cut body
        with pipeline.sending(response):
            await send(_start_of(response))
            await send(_part(b""))  # flushes the head
            async for part in response.stream:
                await send(_part(part))
        await send({"type": "http.response.body", "body": b""})


async def send_whole(response: ApiResponse, scope: Scope, send: Send) -> None:
    """Send a finished response that has no stream."""
    accounting: Accounting = scope["extensions"][EXTENSION]
    accounting.count_response(response)
    await send(_start_of(response))
    for piece in response.pieces or ():
        await send(_part(piece))
    await send({"type": "http.response.body", "body": b"" if response.pieces else response.body})


def _start_of(response: ApiResponse) -> Message:
    headers = list(response.head)  # a copy, which middleware may change
    return {"type": "http.response.start", "status": response.status, "headers": headers}


def _part(body: bytes) -> Message:
    return {"type": "http.response.body", "body": body, "more_body": True}
