"""Explains a denied request or a refused connection."""

import json
import os
import sys
from contextlib import suppress

from registry.api_objects.acl import DecisionObject, DenialObject
from registry.cli.output import warn
from registry.cli.responses import decode
from registry.client import AgentUnreachable, ApiError
from registry.errors import RemoteProtocolError
from registry.values.text.quote import quote


def connection_hint(error: BaseException) -> str:
    """Return the next step after a refused connection, to end the error's line; otherwise ""."""
    cause = _failed_request(error)
    if isinstance(cause, AgentUnreachable) and cause.refused:
        return "; start the agent, or ask any running agent with -http-addr or REGISTRY_HTTP_ADDR"
    return ""


def _failed_request(error: BaseException | None) -> BaseException | None:
    while error is not None and not isinstance(error, ApiError | AgentUnreachable):
        error = error.__cause__ or error.__context__
    return error


def explain_error(error: BaseException | None) -> None:
    """Explain why a request was denied.

    Scripts compare the error output, so this prints only on a terminal or with REGISTRY_EXPLAIN=1.
    """
    if os.environ.get("REGISTRY_EXPLAIN", "1" if sys.stderr.isatty() else "0") != "1":
        return
    error = _failed_request(error)
    if isinstance(error, ApiError) and error.denial:
        with suppress(ValueError, RemoteProtocolError):  # ignore a malformed denial header
            denial = decode(json.loads(error.denial), DenialObject)
            token = f"The token {denial['AccessorID']}".rstrip()
            warn(f"{token} lacks {need_text(denial)}: {rule_text(denial)}")


def need_text(decision: DecisionObject | DenialObject) -> str:
    """Return a text such as `key:write on "app/port"`."""
    name = f" on {quote(decision['Name'])}" if decision["Name"] else ""
    return f"{decision['Resource']}:{decision['Access']}{name}"


def rule_text(decision: DecisionObject | DenialObject) -> str:
    """Describe the ACL rule that allowed or denied an access, or say why none is shown."""
    if decision["Rule"]:
        return f"policy {quote(decision['Policy'])} has {decision['Rule']}"
    return "it may not read the name" if decision["Name"] == "<hidden>" else "no rule matches"
