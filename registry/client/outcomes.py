"""Decides whether a failed request may have changed something."""

from collections.abc import Mapping
from urllib.parse import parse_qs

from registry.errors import OutcomeUnknown

#: Ends the text of an error if a write was sent, and was not refused.
MAYBE_DONE = "the change may have been made"

#: Requests to these paths have a body, but only ask a question.
_QUESTIONS = (
    "/v1/acl/explain",
    "/v1/acl/oidc/auth-url",
    "/v1/acl/rules/translate",
    "/v1/acl/templated-policy/preview/",
    "/v1/operator/compare",
    "/v1/release/init",
    "/v1/release/plan",
)

#: An agent sends this header with every response. A proxy's own error page lacks it.
_AGENTS_HEADER = "x-consul-default-acl-policy"


def is_write(method: str, target: str) -> bool:
    """Whether a request for this path and query string is meant to change something."""
    if method in ("GET", "HEAD", "OPTIONS") or target.startswith(_QUESTIONS):
        return False
    return "dry-run" not in parse_qs(target.partition("?")[2], keep_blank_values=True)


def is_refusal(status: int, headers: Mapping[str, str]) -> bool:
    """Whether an error response shows that a write had no effect."""
    if status < 500:
        return True
    is_from_proxy = status > 501 and _AGENTS_HEADER not in headers
    return not (is_from_proxy or headers.get("x-registry-error") == OutcomeUnknown.CODE)
