"""Maps rejected commands and exceptions to HTTP statuses. No other module does this."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Any

from registry import errors
from registry.config.definition_rules import DefinitionRefused
from registry.http.api import ApiResponse, HttpError, text_response
from registry.state.base import Refused

logger = logging.getLogger("registry.http")

#: Kind of a rejected command -> status. Consul's servers answer "invalid" commands with 500.
REFUSED_STATUS = {
    "invalid": 500,
    "bad-request": 400,
    "forbidden": 403,
    "not-found": 404,
    "conflict": 409,
    "too-large": 413,
}

#: Exception class -> status, most specific class first. All other errors are 500.
ERROR_STATUS: tuple[tuple[type[errors.RegistryError], int], ...] = (
    (errors.PermissionDenied, 403),
    (errors.NotFound, 404),
    (errors.TooLarge, 413),
    (errors.OutOfRange, 400),
    (errors.ServerTooOld, 409),
    (errors.Overloaded, 429),
)

NO_LEADER = "No cluster leader"


def to_error(refused: Refused, headers: Iterable[tuple[str, str]] = ()) -> HttpError:
    """Return the error for a rejected command or query."""
    return HttpError(REFUSED_STATUS.get(refused.kind, 500), refused.reason, tuple(headers))


def accepted(result: Any) -> Any:
    """Return the result of a command. Raise `HttpError` if the command was rejected."""
    if isinstance(result, Refused):
        raise to_error(result)
    return result


def to_response(problem: Exception) -> ApiResponse:
    """Return the response for an exception. Log unexpected exceptions with traceback."""
    if isinstance(problem, HttpError):
        response = text_response(problem.text, problem.status)
        if not problem.text:
            response.content_type = ""
        response.headers.extend(problem.headers)
        return response
    if isinstance(problem, errors.NotLeader):
        return text_response(NO_LEADER, 500)
    if isinstance(problem, DefinitionRefused):
        return text_response(problem.reason, problem.status)
    if isinstance(problem, errors.RegistryError):
        status = next((code for kind, code in ERROR_STATUS if isinstance(problem, kind)), 500)
        headers = (("Retry-After", "1"),) if status == 429 else ()
        return to_response(HttpError(status, str(problem), headers))
    logger.error("Request handler failed: error=%s", type(problem).__name__, exc_info=problem)
    return text_response(f"internal error: {type(problem).__name__}; the agent's log has more", 500)
