"""The routes table, errors and reads that the endpoints of access control share."""

import asyncio
from collections.abc import Callable
from functools import partial, wraps
from typing import Any, Final, override

from registry.acl.rules import unclear_rules_error
from registry.http.api import (
    ApiRequest,
    ApiResponse,
    Endpoint,
    Part,
    ReadResponse,
    Routes,
    index_headers,
)
from registry.http.operations import ACL_DISABLED, Body, ErrorResponse
from registry.http.reads import ask, read_response
from registry.http.responses.errors import to_error
from registry.http.schemas.body_readers import Fields, object_schema
from registry.runtime.wall_clock import now_ms
from registry.state.base import Query, ReadResult, Refused
from registry.values.acl import Token

NOT_FOUND: Final = ErrorResponse(403, "ACL not found")
DENIED: Final = ErrorResponse(403, "Permission denied")
BAD_LOGIN: Final = ErrorResponse(400, "Bad request: Failed to decode request body: …")
NO_UUID: Final = ErrorResponse(500, "failed acl … lookup: index error: …")
TOO_LARGE: Final = ErrorResponse(413, "… too large…")


class AclRoutes(Routes):
    """Routes that answer 401 while access control is off."""

    @override
    def add[Function: Endpoint](
        self, method: str, pattern: str, *parts: Part, is_consuls: bool = False, **more: Any
    ) -> Callable[[Function], Function]:
        add_route = super().add(
            method, pattern, *parts, ACL_DISABLED, is_consuls=is_consuls, **more
        )

        def register(function: Function) -> Function:
            add_route(function)
            route = self.table[pattern][method]

            @wraps(route.handler)
            async def handle(request: ApiRequest) -> ApiResponse:
                if not request.agent.config.acl.enabled:
                    raise ACL_DISABLED.error()
                return await route.handler(request)

            self.table[pattern][method] = route._replace(handler=handle)
            return function

        return register


def object_body(table: Fields, invalid: ErrorResponse) -> Body:
    return Body(object_schema(table), errors=(invalid, TOO_LARGE))


async def find_one[T](
    request: ApiRequest, query: Query[T | Refused | None], missing: ErrorResponse = NOT_FOUND
) -> ReadResult[T]:
    """Run a query for one object. Raise `missing` if there is none, or if it has expired."""
    meta = await ask(request, query)
    if isinstance(meta.value, Refused):
        raise to_error(meta.value, index_headers(meta))
    if meta.value is None or (isinstance(meta.value, Token) and meta.value.is_expired(now_ms())):
        raise missing.error(headers=index_headers(meta) if missing.text else ())
    return meta.with_value(meta.value)


async def respond_with_one[V, T](
    request: ApiRequest,
    query: Query[V | Refused | None],
    show: Callable[[V], T],
    missing: ErrorResponse = NOT_FOUND,
) -> ReadResponse[T]:
    meta = await find_one(request, query, missing)
    return read_response(query, meta, show(meta.value))


#: Rules of this many characters are parsed in about a millisecond, so they need no thread.
_SHORT_RULES: Final = 4096

UNKNOWN_WORD: Final = ErrorResponse(400, "Invalid ACL rules: …")


async def new_rules(request: ApiRequest, rules: str, policy: str = "") -> str:
    """Return the rules to store. Raises `HttpError` 400 if a part would be ignored or misread.

    The state accepts such rules, so that stored policies and old logs still load.
    """
    rules = rules.removeprefix("\N{BYTE ORDER MARK}")  # from a file that a client has read
    if not (await request.caller.permissions()).allows("acl", "", "write"):
        return rules
    check = partial(unclear_rules_error, rules, policy)
    if error := check() if len(rules) <= _SHORT_RULES else await asyncio.to_thread(check):
        raise UNKNOWN_WORD.error(error)
    return rules
