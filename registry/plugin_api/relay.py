"""Requests to the HTTP API that a plugin passes on for its clients."""

from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

import msgspec


class RelayedRequest(msgspec.Struct, frozen=True):
    """A request to the agent's HTTP API that a plugin makes on behalf of a client."""

    method: str
    path: str  # escaped, as on the wire
    query: Sequence[tuple[str, str]] = ()
    body: bytes | AsyncIterable[bytes] = b""
    #: The client's token. "" is the anonymous token, never the agent's default token.
    token: str = ""
    #: The client's IP address, for `allow_write_http_from`, the audit log and fair shares.
    client: str = ""
    #: Set this if the client is another agent, which has already applied its own `block_endpoints`,
    #: `allow_write_http_from` and filter of unprintable paths. This agent then skips these checks.
    is_from_agent: bool = False


class RelayedResponse(msgspec.Struct, frozen=True):
    """A complete response. A long body has several parts."""

    status: int
    headers: Mapping[str, str]  # names in lower case
    parts: Sequence[bytes] = ()

    @property
    def body(self) -> bytes:
        return b"".join(self.parts)

    def items(self) -> Iterator[Any]:
        """Yield the items of a JSON array. It decodes one at a time, so the caller can pause."""
        last = len(self.parts) - 1
        for at, part in enumerate(self.parts):
            # Each part begins with "[" or ",", and has whole items.
            inner = part.strip()[: -1 if at == last else None][1:]
            for raw in msgspec.json.decode(b"[%b]" % inner, type=list[msgspec.Raw]):
                yield msgspec.json.decode(raw)


class HttpRelay(Protocol):
    """`context.http`: passes the requests of clients to the agent's HTTP API, in process.

    A request has the permissions of its token, never those of the plugin. Limits, validators and
    the audit log apply as on the HTTP port. Errors arrive as responses, not as exceptions. The
    routes of plugins are not served. Cancelling a call is like closing a connection.

    The plugin must limit how many requests its clients make at once, and how many responses they
    leave unread. The agent gives the requests of one `client` a few milliseconds in each iteration
    of its event loop.
    """

    async def send(self, request: RelayedRequest) -> RelayedResponse:
        """Return the whole response."""
        ...

    def stream(
        self, request: RelayedRequest
    ) -> AbstractAsyncContextManager[tuple[RelayedResponse, AsyncIterator[bytes]]]:
        """Open a long response, such as a snapshot or a stream.

        The context manager gives the response without its body, and an iterator over the body. The
        iterator raises `PermissionDenied` if the token loses its permissions meanwhile.
        """
        ...
