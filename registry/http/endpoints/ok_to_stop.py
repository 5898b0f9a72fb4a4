"""`/v1/operator/ok-to-stop`: whether the cluster can do without an agent now."""

from __future__ import annotations

import time
from typing import TypedDict

from registry.calls.cluster import AutopilotCall, AutopilotReport
from registry.errors import NoPath, Unavailable
from registry.http.api import ApiRequest, ApiResponse, Routes, json_response
from registry.http.operations import ErrorResponse, Parameter, SuccessResponse
from registry.http.params import DATACENTER
from registry.http.targets import validate_datacenter
from registry.server.cluster.readiness import Verdict, judge
from registry.server.peers.members import server_of
from registry.values.certificate_expiry import announced_expiries
from registry.values.members import Member

routes = Routes()

#: Thousands of agents may share an authority.
_EXPIRIES_MAX = 10

_NODE = Parameter(
    "node",
    "The name or the id of the agent.",
    missing=ErrorResponse(400, "Bad request: Must specify ?node with the name of an agent"),
)
_UNKNOWN = ErrorResponse(404, 'Unknown node "…": `registry members` lists the agents')
_UNKNOWN_THERE = ErrorResponse(
    404, 'No server is named "…": for a client agent, ask in its datacenter'
)


class VerdictObject(TypedDict):
    OK: bool
    Reasons: list[str]
    Warnings: list[str]


@routes.get(
    "/v1/operator/ok-to-stop",
    DATACENTER,
    _NODE,
    _UNKNOWN,
    _UNKNOWN_THERE,
    SuccessResponse(VerdictObject, "The agent can be stopped"),
    SuccessResponse(VerdictObject, "The agent must not be stopped now", 409),
)
async def ok_to_stop(request: ApiRequest) -> ApiResponse:
    """Tell whether the cluster keeps accepting writes if an agent stops now, and why."""
    agent, node = request.agent, _NODE.of(request)
    validate_datacenter(request)
    is_local = agent.datacenter == agent.config.datacenter
    members = agent.membership.members() if is_local else []
    try:
        report = await agent.backend.ask(AutopilotCall(with_readiness=True))
    except NoPath:
        raise
    except Unavailable as error:
        verdict = Verdict(False, (f"The cluster accepts no writes now: {error}",))
        try:
            (await agent.permissions()).validate("operator", "", "read")
        except Unavailable:
            members = []  # no server can check the token
    else:
        if (found := _verdict(report, members, node)) is None:
            raise (_UNKNOWN if is_local else _UNKNOWN_THERE).error(node)
        verdict = found
    verdict = _with_expiries(verdict, members, node)
    body = {"OK": verdict.ok, "Reasons": verdict.reasons, "Warnings": verdict.warnings}
    return json_response(body, status=200 if verdict.ok else 409)


def _verdict(report: AutopilotReport, members: list[Member], node: str) -> Verdict | None:
    """Returns None for an unknown node."""
    member = next((each for each in members if _is_named(each, node)), None)
    node_id = member.tags.get("id") if member else node.lower()
    for server in report.servers:
        if server.id == node_id or (server.name and server.name.lower() == node.lower()):
            return judge(report, server)
    if member is None:
        return None
    return Verdict(True, (f"{member.name} has no vote, so writes do not depend on it.",))


def _with_expiries(verdict: Verdict, members: list[Member], node: str) -> Verdict:
    """With an expired certificate, open connections may still work, but new ones fail."""
    needed = {each.name for each in members if server_of(each) or _is_named(each, node)}
    now_s, reasons, warnings = time.time(), [], []
    for expiry in sorted(announced_expiries(members), key=lambda each: each.node not in needed):
        text = f"{expiry.describe(now_s)}."
        if expiry.at_s <= now_s and expiry.node in needed:
            reasons.append(f"{text} Replace it and run `registry reload` there first.")
        else:
            warnings.append(text)
    return Verdict(
        verdict.ok and not reasons,
        (*_shortened(reasons), *verdict.reasons),
        (*verdict.warnings, *_shortened(warnings)),
    )


def _shortened(lines: list[str]) -> list[str]:
    more = len(lines) - _EXPIRIES_MAX
    return [*lines[:_EXPIRIES_MAX], f"And {more} more certificates."] if more > 0 else lines


def _is_named(member: Member, node: str) -> bool:
    return node.lower() in (member.name.lower(), member.tags.get("id"))
