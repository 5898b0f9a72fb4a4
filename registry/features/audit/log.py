"""Intercepts HTTP requests: writes one line before a request, and one after."""

import asyncio
import json
import re
import uuid
from fnmatch import translate
from typing import Any, Final

from msgspec.structs import replace

from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from registry.config.values import AUDIT_STAGES, AuditFilter
from registry.errors import ConfigError, RegistryError, TokenNotFound, TooLarge
from registry.features.audit.entries import (
    cleaned,
    event_line,
    shown_endpoint,
    shown_parameters,
    shown_subjects,
)
from registry.features.audit.writer import AuditWriter, open_sink
from registry.http.api import ApiResponse, text_response
from registry.http.dispatch.pipeline import CallNext, IncomingRequest, sent_token
from registry.http.dispatch.routing import Match, Router, clean_path
from registry.http.requests.query_string import NO_PARAMETERS, Parameters, parse_query
from registry.http.responses.errors import DENIED_HEADER
from registry.http.subjects import Subject
from registry.membership.addresses import format_address
from registry.runtime.log_limiter import LogLimiter
from registry.values.acl import ANONYMOUS_ACCESSOR

START, COMPLETE = AUDIT_STAGES
_BOTH_STAGES: Final = frozenset(AUDIT_STAGES)

NOT_LOGGED: Final = "The audit log cannot be written, so the request was not executed"

#: The time limit for looking up a token's accessor for the log. The lookup may need the leader, but
#: requests such as `/v1/status/leader` must be answered without one.
ACCESSOR_TIMEOUT_S: Final = 0.5

#: The most refused requests without a valid token that are logged per period.
REFUSALS_MAX, PERIOD_S = 60, 60.0

_UNKNOWN: Final = {"accessor_id": "", "error": "unknown token"}
_UNRESOLVED: Final = {"accessor_id": "", "error": "the token could not be resolved"}


class _Filter:
    """An `AuditFilter` with compiled paths, because each request is compared with it."""

    def __init__(self, given: AuditFilter) -> None:
        self._methods = None if "*" in given.operations else frozenset(given.operations)
        # The expressions of `translate` do not backtrack over earlier stars, so a hostile path
        # costs no more than its length.
        self._paths = re.compile("|".join(map(translate, given.endpoints)))
        self.stages = _BOTH_STAGES if "*" in given.stages else frozenset(given.stages)

    def matches(self, method: str, path: str) -> bool:
        return (self._methods is None or method in self._methods) and bool(self._paths.match(path))


class AuditLog:
    """An `Interceptor` that logs every request that no filter excludes, also rejected ones.

    Refused requests without a valid token are rate-limited, so that they cannot flood the log. Only
    the response shows whether a request is refused. So at the limit, the first line of a request
    without a valid token is held back until then. An enforced sink must have the first line before
    the request runs, so it gets all lines.
    """

    def __init__(self, agent: AgentFacade) -> None:
        self._agent = agent
        # A change of `audit` needs a restart.
        self._filters = [_Filter(each) for each in agent.config.audit.filter.values()]
        self._sinks: tuple[AuditWriter, ...] = ()
        self._refusals = LogLimiter(REFUSALS_MAX, PERIOD_S, report=self._report_omitted)

    async def open(self) -> None:
        for name, sink in self._agent.config.audit.sink.items():
            try:
                file = await asyncio.to_thread(open_sink, sink)
            except OSError as error:
                reason = f"cannot write {sink.path}: {error.strerror}"
                raise ConfigError(reason, field=f"audit.sink[{name}].path") from error
            metrics = self._agent.metrics
            refusals = self._agent.sync.refusals
            self._sinks += (AuditWriter(sink.name or name, sink, file, metrics, refusals),)

    async def close(self) -> None:
        self._refusals.end_period()
        sinks, self._sinks = self._sinks, ()
        for sink in sinks:
            await sink.close()

    def wants(self, method: str, path: str) -> bool:
        return bool(self._stages(method, path))

    async def intercept(
        self, incoming: IncomingRequest, router: Router, call_next: CallNext
    ) -> ApiResponse:
        path = incoming.path
        if (match := incoming.match) is None:
            path = clean_path(path)  # log the path to which the client will be redirected
            match = router.find(path)
        if not (stages := self._stages(incoming.method, path)):
            return await call_next(incoming)
        try:
            query = parse_query(incoming.query)
        except ValueError, TooLarge:
            query = NO_PARAMETERS  # the handler will reject the query too
        token = sent_token(query, incoming)
        # Resolved first, because the request may delete its own token.
        auth = await self._auth(token or incoming.default_token(self._agent.acl.tokens))
        request = self._request(incoming, path, match, query)
        event = {"id": str(uuid.uuid4()), "auth": auth, "request": request}

        def line(stage: str, **more: Any) -> bytes:
            # Redact only a real token. Otherwise a client could hide the key that it writes by
            # sending that key as its token.
            hidden = token if auth["accessor_id"] else ""
            return event_line("HTTPEvent", cleaned(event | more | {"stage": stage}, hidden))

        lacks_token = not token or auth is _UNKNOWN or auth["accessor_id"] == ANONYMOUS_ACCESSOR
        is_limited = lacks_token and self._refusals.is_full
        first = line(START) if START in stages else b""
        prompt = [sink for sink in self._sinks if sink.is_enforced or not is_limited]
        declared: dict[Subject, None] = {}
        outcome: dict[str, Any] = {"status": "", "error": "cancelled; the outcome is unknown"}
        try:
            if first and not all([await sink.deliver(first) for sink in prompt]):
                response = text_response(NOT_LOGGED, 503)
            else:
                response = await call_next(replace(incoming, declared=declared))
            outcome = _outcome(response)
            if auth is _UNRESOLVED:
                auth = event["auth"] = await self._auth(token)
            return response
        finally:
            if declared:
                request["subjects"] = shown_subjects(declared)
            last = line(COMPLETE, response=outcome) if COMPLETE in stages else b""
            is_omitted = lacks_token and _is_refusal(outcome) and self._omits_refusal(is_limited)
            for sink in self._sinks:
                if sink not in prompt and not is_omitted:
                    sink.add(first + last)
                elif sink in prompt and last:
                    sink.add(last)

    def _omits_refusal(self, is_limited: bool) -> bool:
        """Count a refused request, and return whether to leave it out of the log.

        `is_limited` says whether the rate limit was already reached when the request began. If not,
        its first line is in the log, so the second line is written too.
        """
        if self._refusals.is_full and not is_limited:
            return False
        return not self._refusals.allows()

    def _report_omitted(self, count: int) -> None:
        for sink in self._sinks:
            if not sink.is_enforced:
                sink.add(event_line("OmittedRefusals", {"count": count}))

    def _stages(self, method: str, path: str) -> frozenset[str]:
        """Return which of a request's two lines, `START` and `COMPLETE`, no filter excludes."""
        stages = _BOTH_STAGES
        for each in self._filters:
            if each.matches(method, path):
                stages -= each.stages
        return stages

    async def _auth(self, token: str) -> dict[str, str]:
        if not self._agent.config.acl.enabled:
            return {"accessor_id": ""}
        try:
            async with asyncio.timeout(ACCESSOR_TIMEOUT_S):
                permissions = await Caller.of(self._agent, token).permissions()
        except TokenNotFound:
            return _UNKNOWN
        except RegistryError, TimeoutError:
            return _UNRESOLVED
        if permissions.accessor:
            return {"accessor_id": permissions.accessor}
        # Only the agent master token has rules but no accessor. Permissions from the down policy
        # have no rules either.
        return {"accessor_id": "agent-master"} if permissions.rules else _UNRESOLVED

    def _request(
        self, incoming: IncomingRequest, path: str, match: Match | None, query: Parameters
    ) -> dict[str, Any]:
        request: dict[str, Any] = {
            "operation": incoming.method,
            "endpoint": shown_endpoint(path, match),
            "remote_addr": format_address(incoming.client) if incoming.client[0] else "",
            "user_agent": incoming.headers.get("user-agent"),
            "host": incoming.headers.get("host"),
        }
        if match is not None and query is not NO_PARAMETERS:
            request["query_params"] = shown_parameters(query, incoming.method, match)
        if reason := query.get("reason"):
            request["reason"] = reason
        return request


def _is_refusal(outcome: dict[str, Any]) -> bool:
    """Whether the request was refused. 404 does not count: it is usual for a missing key."""
    status: str = outcome["status"]
    return status.startswith("4") and status != "404"


def _outcome(response: ApiResponse) -> dict[str, Any]:
    """Return the status, and the reason for a denial.

    The text of other errors is left out, because it may quote the request's body.
    """
    outcome: dict[str, Any] = {"status": str(response.status)}
    if response.status >= 400 and (denied := dict(response.headers).get(DENIED_HEADER)):
        outcome["denied"] = json.loads(denied)
    return outcome
