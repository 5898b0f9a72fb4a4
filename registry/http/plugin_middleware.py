"""Runs plugins around the handlers: auth methods, and middleware before and after."""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from msgspec.structs import replace

from registry.hooks import (
    AccessDenied,
    AuthMethod,
    HttpCall,
    HttpMiddleware,
    HttpResponse,
    Identity,
)
from registry.http.api import ApiRequest, ApiResponse, HttpError
from registry.http.formatting import join_pieces

HandleRequest = Callable[[ApiRequest], Awaitable[ApiResponse]]


@dataclasses.dataclass(frozen=True, slots=True)
class PluginMiddleware:
    """The auth methods and middleware of one agent. Isolation has made all functions async."""

    methods: Sequence[AuthMethod]
    middleware: Sequence[HttpMiddleware]

    async def respond(
        self, request: ApiRequest, query: bytes, handle: HandleRequest
    ) -> ApiResponse:
        """Return the handler's response, or the one that a plugin gives instead.

        `handle` must turn its errors into responses. Raise `HttpError` if a plugin denies access.
        """
        call = HttpCall(
            method=request.method,
            path=request.path,
            query=query.decode("latin-1"),
            headers=dict(request.headers),
            client=request.client[0],
        )
        try:
            identity = await self._identity(call)
            call = replace(call, identity=identity)
            request = replace(request, identity=identity)
            around = [each for each in self.middleware if call.path.startswith(each.prefix)]
            given, passed = await _before(around, call)
            response = _response(given) if given is not None else await handle(request)
            return await _after(passed, call, response)
        except AccessDenied as denied:
            raise HttpError(denied.status, denied.text) from denied

    async def _identity(self, call: HttpCall) -> Identity | None:
        for method in self.methods:
            identity: Identity | None = await method.authenticate(call)
            if identity is not None:
                return identity
        return None


async def _before(
    around: Sequence[HttpMiddleware], call: HttpCall
) -> tuple[HttpResponse | None, list[HttpMiddleware]]:
    """Run middleware until one gives a response. Return it or None, and those that ran."""
    passed = []
    for each in around:
        passed.append(each)
        if each.before is not None and (given := await each.before(call)) is not None:
            return given, passed
    return None, passed


async def _after(
    passed: Sequence[HttpMiddleware], call: HttpCall, response: ApiResponse
) -> ApiResponse:
    for each in reversed(passed):
        if each.after is None or response.stream is not None:
            continue
        shown = HttpResponse(
            status=response.status,
            body=response.body if response.pieces is None else join_pieces(response.pieces),
            content_type=response.content_type,
            headers=tuple((name, str(value)) for name, value in response.headers),
        )
        changed: Any = await each.after(call, shown)
        if changed is not None:
            response = _response(changed, is_json=response.is_json)
    return response


def _response(given: HttpResponse, *, is_json: bool = False) -> ApiResponse:
    return ApiResponse(
        status=given.status,
        body=given.body,
        content_type=given.content_type,
        headers=list(given.headers),
        is_json=is_json and given.content_type.startswith("application/json"),
    )
