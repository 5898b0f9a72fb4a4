"""`/v1/operator/ok-to-stop`: whether the cluster can do without an agent now."""

import time

from registry.agent.caller import Caller
from registry.agent.self_checks.dry_run_start import DryRunResult, ask_for_dry_run
from registry.agent.self_checks.findings_reader import read_findings
from registry.api_objects.operator import VerdictObject
from registry.calls.cluster import AutopilotCall, AutopilotReport
from registry.calls.syncs import StartObstaclesCall
from registry.errors import NoPath, Unavailable
from registry.http.api import ApiRequest, ApiResponse, Routes, json_response
from registry.http.operations import ErrorResponse, Parameter, SuccessResponse
from registry.http.requests.params import DATACENTER
from registry.http.requests.targets import validate_datacenter
from registry.server.cluster.readiness import StopDecision, judge
from registry.server.peers.members import server_of
from registry.values.encryption.certificate_expiry import expiry_findings
from registry.values.findings import FIX_FILES, LOG_ENGINE, RESTART, SERVERS, TLS, UPGRADE, Finding
from registry.values.members import Member, MemberStatus

routes = Routes()

#: At most this many findings are listed as reasons, and as many again as warnings.
_FINDINGS_MAX = 10

_NODE = Parameter(
    "node",
    "The name or the id of the agent.",
    missing=ErrorResponse(400, "Bad request: Must specify ?node with the name of an agent"),
)
_UNKNOWN = ErrorResponse(404, 'Unknown node "…": `registry members` lists the agents')
_UNKNOWN_THERE = ErrorResponse(
    404, 'No server is named "…": for a client agent, ask in its datacenter'
)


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
    agent = request.agent
    node = _NODE.of(request)
    validate_datacenter(request)
    members = agent.membership.members() if request.caller.is_home else []
    names = {node.lower(), *(each.name.lower() for each in members if _is_named(each, node))}
    # The findings and the dry run are slow, so they come before the time-sensitive report.
    findings = await read_findings(request.caller)
    # A dead server cannot be tried, and may stop.
    is_silent = any(it.check == SERVERS and it.node.lower() in names for it in findings)
    client = next((each for each in members if _is_named(each, node) and not server_of(each)), None)
    dry_run = DryRunResult() if is_silent or client else await ask_for_dry_run(request.caller, node)
    if dry_run.has_passed or dry_run.objection:  # the running server may lack a new plugin
        findings = [it for it in findings if it.check != RESTART or it.node.lower() not in names]
    try:
        report = await request.caller.ask(AutopilotCall(with_readiness=True))
        if client and client.status is MemberStatus.ALIVE:
            dry_run = await _reported_obstacles(request.caller, client)
    except NoPath:
        raise
    except Unavailable as error:
        verdict = StopDecision(False, (f"The cluster accepts no writes now: {error}",))
        try:
            (await request.caller.permissions()).validate("operator", "", "read")
        except Unavailable:
            members = []  # show no names, because no server can check the token
    else:
        if (found := _verdict(report, findings, members, node, dry_run)) is None:
            raise (_UNKNOWN if request.caller.is_home else _UNKNOWN_THERE).error(node)
        verdict = found
    verdict = _with_findings(verdict, dry_run.objection, findings, members, node)
    warnings = [*dry_run.warnings, *verdict.warnings]
    body = VerdictObject(OK=verdict.ok, Reasons=list(verdict.reasons), Warnings=warnings)
    return json_response(body, status=200 if verdict.ok else 409)


async def _reported_obstacles(caller: Caller, client: Member) -> DryRunResult:
    """Return what a client agent has reported against its next start. It cannot be tried."""
    records = await caller.ask(StartObstaclesCall(node=client.name))
    if not records:
        return DryRunResult()
    places = ", ".join(dict.fromkeys(each.id for each in records if each.id)) or "its files"
    return DryRunResult(
        objection=f"{client.name} would fail to restart, because of {places}. {FIX_FILES}"
    )


def _verdict(
    report: AutopilotReport,
    findings: list[Finding],
    members: list[Member],
    node: str,
    dry_run: DryRunResult,
) -> StopDecision | None:
    """Return whether `node` may stop, or None if the node is unknown."""
    member = next((each for each in members if _is_named(each, node)), None)
    node_id = member.tags.get("id") if member else node.lower()
    for server in report.servers:
        if server.id == node_id or (server.name and server.name.lower() == node.lower()):
            return judge(report, server, findings)
    if member is None:
        return None
    no_vote = f"{member.name} has no vote, so writes do not depend on it."
    untried = (
        "Whether it would start again was not tested: run `registry validate` on its host, as the "
        "agent's user."
    )
    return StopDecision(True, (no_vote,) if dry_run.objection else (no_vote, untried))


def _with_findings(
    verdict: StopDecision, objection: str, findings: list[Finding], members: list[Member], node: str
) -> StopDecision:
    """Add the objection of a dry-run start and the self-checks' findings to the verdict.

    An invalid certificate forbids the stop: open connections still work, but new ones would fail.
    """
    needed = [each for each in members if server_of(each) or _is_named(each, node)]
    expired = [it for it in expiry_findings(needed, time.time()) if it.severity == "critical"]
    names = {node.lower(), *(each.name.lower() for each in needed if _is_named(each, node))}
    own = (each for each in findings if each.node.lower() in names)
    invalid = expired or [it for it in findings if (it.check, it.severity) == (TLS, "critical")]
    against = invalid + [x for x in own if x.check in (RESTART, TLS) and x.severity == "warning"]
    reasons = _shortened([f"{each.text} {each.remedy}" for each in against])
    reasons += [objection] if objection else []
    # An obstacle to this agent's start does not matter if it never starts again. Other reasons do.
    if reasons and verdict.ok and all(each.node.lower() in names for each in against):
        reasons.append("A host that is being retired may stop anyway.")
    # The verdict already reports what the first two find, and an upgrade is a usual reason to stop.
    told = (SERVERS, LOG_ENGINE, UPGRADE)
    warnings = [each.text for each in findings if each.check not in told and each not in against]
    return StopDecision(
        verdict.ok and not reasons,
        (*reasons, *verdict.reasons),
        (*verdict.warnings, *_shortened(warnings)),
    )


def _shortened(lines: list[str]) -> list[str]:
    more = len(lines) - _FINDINGS_MAX
    return [*lines[:_FINDINGS_MAX], f"And {more} more findings."] if more > 0 else lines


def _is_named(member: Member, node: str) -> bool:
    return node.lower() in (member.name.lower(), member.tags.get("id"))
