"""`status`: the leader, the servers, findings, failures and maintenance on one screen."""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress

import msgspec

from registry.api_objects.comparison import ComparisonObject
from registry.api_objects.diagnostics import HOST_FAULTS, AbsentNode, BlockedRecord
from registry.api_objects.steering import DrainObject
from registry.cli.command import FORMAT, Invocation, command, fails_as
from registry.cli.on_call import absences, blocked, capacity, out_of_service, screen
from registry.cli.on_call.capacity import Histories, check_text, service_row
from registry.cli.on_call.comparison import has_difference, print_comparison, read_comparison
from registry.cli.on_call.failures import print_failures, read_diagnosis
from registry.cli.on_call.health import no_instances_text
from registry.cli.on_call.reader import DEGRADED, OUTAGE, Reader
from registry.cli.on_call.servers import (
    REPLACED,
    RESTARTING,
    UNHEALTHY,
    UNKNOWN,
    UNREACHABLE,
    ServerState,
    read_servers,
)
from registry.cli.responses import decode
from registry.client import AgentUnreachable, ApiError
from registry.values.catalog import CRITICAL, WARNING
from registry.values.findings import HIDDEN_CHECK, SERVERS, Finding
from registry.values.health.capacity import CheckState, ServiceState, deciding_first, triage
from registry.values.health.failures import Diagnosis
from registry.values.text.goflags import switch

#: The most rows in each section, so that even a large outage fits on one screen.
ROWS_MAX = 10

_Row = tuple[str, Sequence[str]]

_STYLES = {"critical": screen.RED, "warning": screen.YELLOW, "unknown": screen.YELLOW, "note": ""}

_NOT_RUN = Finding(
    check=SERVERS,
    severity="unknown",
    text="The self-checks did not run.",
    remedy="Ask a running server of this version, with a valid token.",
)

_NOT_RUN_WITHOUT_DATA = msgspec.structs.replace(
    _NOT_RUN, remedy="A server without data cannot check tokens. Its log says what it waits for."
)

#: How long to wait for the self-checks of a server without data: one wait for a leader, and a bit.
_WITHOUT_DATA_S = 9


class Report(Diagnosis, frozen=True):
    """All that `status` has found.

    `leader` is a name or an address, and "" if there is none. `problems` are the servers' problems,
    each with the next step. `services` counts all services, and is None if they cannot be read.
    `comparison` is the response of `/v1/operator/compare`, or None with a `comparison_error`.
    """

    leader: str
    servers: list[ServerState]
    problems: list[str]
    services: int | None
    findings: list[Finding]
    absent_nodes: list[AbsentNode]
    not_synced: list[BlockedRecord]
    out_of_service: list[DrainObject]
    comparison: ComparisonObject | None
    comparison_error: str

    def exit_status(self) -> int:
        """Return the exit status. The caller handles a cluster that has no leader."""
        severities = {each.severity for each in self.findings} - {"note"}
        if "critical" in severities:
            return OUTAGE
        if "warning" in severities or self._needs_repair():
            return DEGRADED
        return 1 if self.services is None or severities else 0

    def _needs_repair(self) -> bool:
        """Whether a server or a running agent has a fault that the operator should fix.

        Three things do not count: a failed client agent, a service or check that the servers
        refuse, and an agent whose token may not write its node. The last is common and harmless,
        because the leader registers the node.
        """
        return bool(
            self.problems
            or any(each.check == SERVERS and each.node for each in self.findings)
            or (self.comparison and has_difference(self.comparison))
            or any(each.reason == "no-gossip" for each in self.absent_nodes)
            or any(each.kind == "node" and each.cause != "denied" for each in self.not_synced)
        )


@command(
    "status [options]",
    switch("all", f"Show all rows, not only the first {ROWS_MAX} of each section."),
    FORMAT,
    http="client",
    is_read=True,
)
def status(call: Invocation) -> int:
    """Says whether the registry works, from what it has just tried: the leader, the servers, and
    the findings of the self-checks with their remedies. It also lists the services and nodes that
    fail or are out of service, but they never change its exit status: see registry health.
    Without a leader, it shows stale data and says so. It judges only what the token may read, and
    names what it cannot check.

    The exit status is 0 if the registry works. It is 2 if it does not: there is no leader, or a
    finding is critical. It is 3 if the registry works but needs repair, for example because a
    server is down or backups fail. It is 1 if the command could not find out.
    """
    call.validate_argument_count(0)
    with fails_as("Error reading the status"):
        reader = Reader(call, needs_server=False)
        report = _report_without_data(reader) if _lacks_data(reader) else _read_report(reader)
    if call.wants_json:
        reader.print_json(msgspec.to_builtins(report))
    else:
        _print_report(report, None if call["all"] else ROWS_MAX)
        reader.warn_of_limits()
    return reader.exit_status(report.exit_status()) if reader.leader else OUTAGE


def _lacks_data(reader: Reader) -> bool:
    """Whether the server that answers is new or emptied, and has no leader to get data from."""
    return not (reader.leader or reader.failure) and reader.optional("/v1/status/peers") == []


def _report_without_data(reader: Reader) -> Report:
    """Read only the self-checks, because each other read would wait for a leader in vain."""
    found = []
    with suppress(ApiError, AgentUnreachable):
        found = reader.get("/v1/operator/findings", timeout_s=_WITHOUT_DATA_S).json()
    # No token would show the hidden findings, because this server knows none.
    findings = [each for each in decode(found, list[Finding]) if each.check != HIDDEN_CHECK]
    return Report(
        **{"failures": [], **msgspec.structs.asdict(triage((), []))},
        leader="",
        servers=[],
        problems=[
            "The server that answers has no data yet, and only a leader can send it some.",
            "If the cluster is new, check that the other servers run and have joined. Otherwise "
            "run `registry status` on a server that has its data, and see "
            '"Lost quorum" in `registry docs operations`.',
        ],
        services=None,
        findings=findings or [_NOT_RUN_WITHOUT_DATA],
        absent_nodes=[],
        not_synced=[],
        out_of_service=[],
        comparison=None,
        comparison_error="this server has no data",
    )


def _read_report(reader: Reader) -> Report:
    services, nodes, histories = _read_catalog(reader)
    found = triage(services or (), nodes)
    if any(msgspec.structs.astuple(found)):
        found = read_diagnosis(reader) or found
    findings = _read_findings(reader)
    # Faulty files are among the findings.
    not_synced = [each for each in blocked.read_blocked(reader) if each.kind not in HOST_FAULTS]
    if reader.leader:  # ask again: the leader may have changed during the reads
        reader.find_leader()
    servers = read_servers(reader, histories)
    comparison, comparison_error = read_comparison(reader)
    absent = absences.read_absences(reader)
    answering = {each.node for each in absent if each.reason == "no-gossip"}
    return Report(
        **{"failures": [], **msgspec.structs.asdict(found)},
        leader=next((each.title for each in servers if each.leader), reader.leader),
        servers=servers,
        problems=_server_problems(reader, [each for each in servers if each.name not in answering]),
        services=None if services is None else len(services),
        findings=findings,
        absent_nodes=absent,
        not_synced=not_synced,
        out_of_service=[] if reader.failure else out_of_service.read_all(reader, histories),
        comparison=comparison,
        comparison_error=comparison_error,
    )


def _read_catalog(reader: Reader) -> tuple[list[ServiceState] | None, list[CheckState], Histories]:
    """Return the services (or None), each node's most important check, and the check histories."""
    if reader.failure:
        return None, [], {}
    try:
        entries = capacity.read_instances(reader)
        of_nodes = {"filter": 'ServiceID == ""'}
        checks = reader.get("/v1/health/state/any", of_nodes).json() or ()
    except ApiError as error:
        if not error.is_transient:
            raise
        reader.notes.append(f"The catalog cannot be read: {error.text}.")
        reader.has_failed = True
        return None, [], {}
    is_hidden = not entries and reader.incomplete
    if is_hidden:
        reader.notes.append(f"{no_instances_text(reader, '')}.")
    histories = capacity.read_histories(reader)
    by_node = defaultdict(list)
    for check in checks:
        by_node[check["Node"]].append(capacity.check_state(check, histories))
    nodes = [deciding_first(each)[0] for each in by_node.values()]
    services = capacity.service_states(capacity.instance_states(entries, histories))
    return None if is_hidden else services, nodes, histories


def _read_findings(reader: Reader) -> list[Finding]:
    found = reader.part("self-checks", "/v1/operator/findings")
    return [_NOT_RUN] if found is None else decode(found, list[Finding])


def _server_problems(reader: Reader, servers: Sequence[ServerState]) -> list[str]:
    problems = [f"No server answers this agent: {reader.failure}."] if reader.failure else []
    missing = [each for each in servers if each.is_missing]
    if replaced := ", ".join(each.address for each in missing if each.status == REPLACED):
        problems.append(
            f"A new server runs at {replaced}. Autopilot removes the former entry, unless "
            "cleanup_dead_servers is off: then use `registry operator raft remove-peer -id`."
        )
    others = (UNREACHABLE, RESTARTING, REPLACED)
    if down := ", ".join(each.title for each in missing if each.status not in others):
        problems.append(f"Start {down} again, with the same data directory.")
    if silent := ", ".join(each.title for each in missing if each.status == UNREACHABLE):
        problems.append(
            f"No answer from {silent}. If a server has stopped, start it again with the same data "
            "directory. If it runs, check its host and the network."
        )
    if not reader.leader:
        if down or silent or replaced:
            problems.append(
                'If a majority cannot return, see "Lost quorum" in `registry docs operations`.'
            )
        elif missing:
            problems.append("Wait for the servers that have announced a restart.")
        elif not servers or any(each.status == UNKNOWN for each in servers):
            problems.append(
                "Check that the servers run. This agent cannot tell: it has not reached them since "
                "its start, or the token lacks node:read."
            )
        else:
            problems.append("No server is known to have failed. Look at the logs of the servers.")
    if unhealthy := ", ".join(each.title for each in servers if each.status == UNHEALTHY):
        problems.append(
            f"Autopilot reports {unhealthy} as unhealthy: see `registry operator autopilot state`."
        )
    return problems


def _print_report(report: Report, rows_max: int | None) -> None:
    if report.leader:
        screen.say(f"Leader: {report.leader}", screen.GREEN)
    else:
        screen.say("Leader: none. Writes fail, and changes of health are not recorded.", screen.RED)
    _print_servers(report.servers)
    for problem in report.problems:
        screen.say(f"  {problem}", screen.BOLD)
    if report.comparison:
        print_comparison(report.comparison)
    else:
        screen.say(f"State: unknown ({report.comparison_error})", screen.YELLOW)
    if report.services is None:
        screen.say("Services: unknown", screen.YELLOW)
    else:
        failing = sum(bool(each.critical or not each.healthy) for each in report.failing_services)
        notable = sum(each.status in (CRITICAL, WARNING) for each in report.failing_services)
        flapping = len(report.failing_services) - notable
        text = f"Services: {report.services} registered, {failing or 'none'} failing"
        if warning := notable - failing:
            text += f", {warning} with warnings"
        screen.say(f"{text}, {flapping} flapping" if flapping else text)
    _print_findings(report.findings, rows_max)
    print_failures(report.failures, rows_max, names_all=rows_max is None)
    if not report.failures:  # the agent could not group the failures
        screen.say_section(
            "Failing services", list(map(service_row, report.failing_services)), rows_max
        )
        screen.say_section("Failing nodes", list(map(_node_row, report.failing_nodes)), rows_max)
    for title, rows in (
        (absences.TITLE, [(screen.YELLOW, absences.cells(each)) for each in report.absent_nodes]),
        (blocked.TITLE, [(screen.YELLOW, blocked.cells(each)) for each in report.not_synced]),
        (out_of_service.TITLE, list(map(out_of_service.row, report.out_of_service))),
    ):
        screen.say_section(title, rows, rows_max)


def _print_findings(findings: Sequence[Finding], rows_max: int | None) -> None:
    """Print one section per self-check, so that a check with many findings hides no other."""
    problems = sum(each.severity != "note" for each in findings)
    screen.say(f"Self-checks: {screen.counted(problems, 'finding') if problems else 'pass'}")
    by_check = defaultdict(list)
    for each in findings:
        by_check[each.check].append(each)
    for check, found in by_check.items():
        rows = [(_STYLES[each.severity], [each.severity, each.text]) for each in found]
        screen.say_section(f"Self-check {check}", rows, rows_max)
        for remedy in dict.fromkeys(each.remedy for each in found[:rows_max]):
            screen.say(f"  {remedy}", screen.BOLD)


def _print_servers(servers: Sequence[ServerState]) -> None:
    if hidden := sum(each.status == UNKNOWN for each in servers):
        screen.say(f"Servers: {len(servers)} (this token cannot see the health of {hidden})")
    elif servers:
        alive = sum(not each.is_missing for each in servers)
        screen.say(f"Servers: {alive} of {len(servers)} alive")
    else:
        screen.say("Servers: unknown", screen.YELLOW)
    rows = []
    for each in servers:
        is_mild = each.status in (UNHEALTHY, RESTARTING)
        style = screen.YELLOW if is_mild else screen.RED if each.is_missing else ""
        remark = "leader" if each.leader else screen.since(each.since)
        rows.append((style, [each.name or "-", each.address, each.status, remark]))
    screen.say_table(rows, "  ")


def _node_row(check: CheckState) -> _Row:
    cells = [check.node, check.status, screen.since(check.since), check_text(check)]
    return capacity.STYLES[check.status], cells
