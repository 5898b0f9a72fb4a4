"""Maps rejected commands and exceptions to HTTP statuses. No other module does this."""

import json
import logging
from collections.abc import Iterable

from registry import errors
from registry.acl.denials import explained
from registry.api_objects.acl import DenialObject
from registry.config.definition_rules import DefinitionRefused
from registry.http.api import ApiResponse, HttpError, text_response
from registry.state.base import Refused
from registry.values.acl import HIDDEN
from registry.values.sizes.limits import MESSAGE, printable
from registry.values.text.quote import quote

logger = logging.getLogger("registry.http")

#: Kind of a rejected command -> status. Consul's servers answer "invalid" commands with 500.
REFUSED_STATUS = {
    "invalid": 500,
    "bad-request": 400,
    "forbidden": 403,
    "not-found": 404,
    "conflict": 409,
    "too-large": 413,
    "unavailable": 503,
}

#: Exception class -> status, most specific class first. All other errors are 500.
ERROR_STATUS: tuple[tuple[type[errors.RegistryError], int], ...] = (
    (errors.PermissionDenied, 403),
    (errors.NotFound, 404),
    (errors.TooLarge, 413),
    (errors.OutOfRange, 400),
    (errors.InvalidInput, 400),
    (errors.ServerTooOld, 409),
    (errors.LeaderRateLimited, 503),
    (errors.Overloaded, 429),
)

NO_LEADER = "No cluster leader"

#: The header that tells a program what an error is, where the status does not.
ERROR_HEADER = "X-Registry-Error"
#: The header that explains a denial. Unlike the body, it also names the rule and its policy.
DENIED_HEADER = "X-Registry-Denied"
#: Proxies reject a response whose headers exceed a few kilobytes.
_DENIED_TEXT_BYTES_MAX = 400


def to_error(refused: Refused, headers: Iterable[tuple[str, str]] = ()) -> HttpError:
    """Return the error for a rejected command or query."""
    return HttpError(REFUSED_STATUS.get(refused.kind, 500), refused.reason, tuple(headers))


def accepted[T](result: T | Refused) -> T:
    """Return the result of a command. Raise `HttpError` if the command was rejected."""
    if isinstance(result, Refused):
        raise to_error(result)
    return result


def to_response(error: Exception) -> ApiResponse:
    """Return the response for an exception. Log unexpected exceptions with traceback."""
    response = _unexplained_response(error)
    if isinstance(error, errors.UnknownMethod | errors.OutcomeUnknown):
        response.headers.append((ERROR_HEADER, error.CODE))
    response.headers += denial_headers(error) or denial_headers(error.__cause__)
    return response


def denial_headers(error: BaseException | None) -> list[tuple[str, str]]:
    """Return the header that explains an error, if a missing permission has caused it."""
    if not isinstance(error, errors.PermissionDenied) or error.decision is None:
        return []
    fields: DenialObject = {
        "Resource": error.resource,
        "Name": _shortened(error.name),
        "Access": error.access,
        "AccessorID": error.accessor,
        "Rule": _shortened(_rule_text(error)),
        "Policy": error.policy,
    }
    return [(DENIED_HEADER, json.dumps(fields, separators=(",", ":")))]


def _rule_text(denial: errors.PermissionDenied) -> str:
    """Return the text of the ACL rule that caused a denial.

    If a write to a key tree is denied by a rule inside the tree, hide that rule's key. The caller
    has not sent the key, and may not be allowed to read it.
    """
    word, _, rest = denial.rule.partition(" ")
    name, denies, _ = rest.rpartition('" { policy = "deny" }')
    if denial.access == "write-tree" and denies and not quote(denial.name).startswith(name):
        return f'{word} "{HIDDEN}{denies}'
    return denial.rule


def _shortened(text: str) -> str:
    raw = text.encode("utf-8", "replace")
    start = raw[:_DENIED_TEXT_BYTES_MAX].decode("utf-8", "ignore")
    return start if len(raw) <= _DENIED_TEXT_BYTES_MAX else f"{start}…"


def _error_text(text: str, status: int) -> ApiResponse:
    """Return an error response, shortened and escaped because the text may quote the request."""
    return text_response(printable(text, MESSAGE, keep="\n\t"), status)


def _unexplained_response(error: Exception) -> ApiResponse:
    if isinstance(error, HttpError):
        response = _error_text(error.text, error.status)
        if not error.text:
            response.content_type = ""
        response.headers.extend(error.headers)
        return response
    if isinstance(error, errors.NotLeader):
        return text_response(NO_LEADER, 500)
    if isinstance(error, DefinitionRefused):
        return _error_text(error.reason, error.status)
    if isinstance(error, errors.CommandRefused):
        return _error_text(str(error), REFUSED_STATUS.get(error.kind, 500))
    if isinstance(error, errors.PluginError):  # the reason may contain secrets
        text = f"plugin {error.plugin} failed in {error.hook}; the agent's log has details"
        return _error_text(text, 500)
    if isinstance(error, errors.RegistryError):
        status = next((code for kind, code in ERROR_STATUS if isinstance(error, kind)), 500)
        headers = (("Retry-After", "1"),) if isinstance(error, errors.Overloaded) else ()
        return to_response(HttpError(status, explained(error), headers))
    logger.error("Request handler failed: error=%s", type(error).__name__, exc_info=error)
    text = f"internal error: {type(error).__name__}; the agent's log has details"
    response = text_response(text, 500)
    response.headers.append((ERROR_HEADER, errors.OutcomeUnknown.CODE))  # it may follow a write
    return response
