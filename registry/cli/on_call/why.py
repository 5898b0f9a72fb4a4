"""`why`: the reasons for which DNS and health queries return each instance of a service or not."""

from collections.abc import Sequence
from heapq import nsmallest
from typing import Any
from urllib.parse import quote

import msgspec

from registry.api_objects.diagnostics import DnsExplanationObject
from registry.api_objects.steering import TargetWeightObject
from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as
from registry.cli.on_call import (
    absences,
    blocked,
    capacity,
    external_checks,
    out_of_service,
    releases,
    screen,
)
from registry.cli.on_call.capacity import Histories, check_text
from registry.cli.on_call.failures import print_failures, read_diagnosis
from registry.cli.on_call.health import no_instances_text
from registry.cli.on_call.reader import DEGRADED, OUTAGE, Reader
from registry.cli.responses import decode
from registry.client import ApiError, key_path
from registry.values.catalog import PASSING
from registry.values.health.capacity import MAINTENANCE, URGENCY, Fact, InstanceState
from registry.values.health.traffic import NOT_PREFERRED
from registry.values.steering import is_drain_id
from registry.values.text.goflags import Flag, switch

#: Of a service with more instances, only the notable ones are listed, and at most `NOTABLE_MAX`.
LISTED_MAX = 10
NOTABLE_MAX = 30


class Inclusion(Fact, frozen=True):
    """Whether an instance appears in answers. `reasons` say why not, or give caveats."""

    included: bool
    reasons: list[str]

    def describe(self) -> str:
        return f"{'yes' if self.included else 'no'}: {'; '.join(self.reasons)}".removesuffix(": ")


class Explanation(Fact, frozen=True):
    """Whether DNS and a health query return an instance. `dns` is None if DNS is not served."""

    instance: InstanceState
    dns: Inclusion | None = msgspec.field(name="DNS")
    query: Inclusion

    @property
    def is_returned(self) -> bool:
        return (self.dns or self.query).included

    @property
    def has_notable_check(self) -> bool:
        return any(check.is_notable for check in self.instance.checks)

    @property
    def is_notable(self) -> bool:
        return self.has_notable_check or not (self.is_returned and self.query.included)

    @property
    def is_lost(self) -> bool:
        """Whether answers omit the instance for a reason other than maintenance or its zone."""
        is_far = self.dns is not None and self.dns.reasons == [NOT_PREFERRED]
        return not (self.is_returned or is_far or self.instance.status == MAINTENANCE)


@command(
    "why [options] NAME",
    Flag("tag", "Ask for the instances with this tag.", default=""),
    switch("all", "List every instance, also of a large service."),
    FORMAT,
    flags_anywhere=True,
    is_read=True,
)
def why(call: Invocation) -> int:
    """Lists each instance of a service, and why DNS and a health query with ?passing return it or
    not. NAME is a service or its DNS name. DNS is judged by the settings and the DNS token of the
    agent that is asked, so ask the one that the client uses. The health query is judged with your
    token. If an instance fails, it also lists the last releases of the service's configuration.
    Of a large service, it lists only instances that fail or are left out, and counts the others.

    The exit status is 2 if DNS returns no instance, 3 if it leaves out some, and 1 for an error. A
    drain, maintenance and a preferred zone are no cause for 3. If the agent serves no
    DNS, the health query decides. If the health query fails, as on a server without a leader, the
    first line says so, and the exit status is not 0.

    $ registry why payments
    $ registry why v2.payments.service.consul
    """
    if not (name := call.only_argument("NAME")):
        raise CommandError("Missing NAME argument")
    with fails_as("Error explaining the name"):
        reader = Reader(call)
        dns = _read_dns(reader, name, call["tag"])
        service = dns.service if dns else name
        tag = dns.tag if dns else call["tag"]
        is_connect = dns is not None and dns.connect
        if dns and dns.datacenter:
            reader = Reader(call, dns.datacenter)
        path = key_path(f"/v1/health/{'connect' if is_connect else 'service'}", service)
        not_synced = blocked.read_blocked(reader, service)
        if not (entries := reader.get(path).json()):
            if is_connect and not reader.incomplete:
                text = f'The catalog has no Connect proxy and no native instance of "{service}"'
            else:
                text = no_instances_text(reader, service)
            if not_synced:
                text += f". {blocked.TITLE}: {', '.join(blocked.cells(not_synced[0]))}"
            elif files := blocked.read_unknown_files(reader):
                text += f". A faulty file may define it: {'; '.join(files)}"
            if reader.has_failed:
                reader.warn_of_limits()
            raise CommandError(screen.plain(text))
        external = external_checks.read_checks(reader, service)
        histories = capacity.read_histories(reader, service, only_notable=not call.wants_json)
        rows = _rows(entries, histories, tag, dns)
        drains = out_of_service.concerning(out_of_service.read_drains(reader, service), entries)
        found = reader.part("weights", out_of_service.WEIGHTS_PATH, {"service": service})
        weights = out_of_service.concerning(decode(found or [], list[TargetWeightObject]), entries)
        nodes = {each.instance.node.lower() for each in rows}
        absent = [each for each in absences.read_absences(reader) if each.node.lower() in nodes]
        is_troubled = any(each.has_notable_check for each in rows)
        diagnosis = read_diagnosis(reader, rows[0].instance.service) if is_troubled else None
        applications = releases.read_applications(reader, service) if is_troubled else []
        query_error = reader.plain_read_error(path)
    failures = diagnosis.failures if diagnosis else []
    narrowed = {"tag": tag, "dc": reader.datacenter}
    query = f"{path}?passing" + "".join(
        f"&{key}={quote(value, errors='surrogateescape')}"
        for key, value in narrowed.items()
        if value
    )
    if call.wants_json:
        about = dns and {
            "Name": dns.name,
            "IsServed": dns.is_served,
            "Problems": dns.problems,
            "Notes": dns.notes,
        }
        reader.print_json(
            {
                "Service": service,
                "DNS": about,
                "Query": query,
                "QueryError": query_error,
                "Instances": rows,
                "Failures": failures,
                "Applications": applications,
                "Drains": drains,
                "Weights": weights,
                "AbsentNodes": absent,
                "NotSynced": not_synced,
                "ExternalChecks": external,
            }
        )
    else:
        _print(rows, dns, query, query_error, applications, lists_all=call["all"])
        print_failures(failures)
        releases.print_releases(applications)
        screen.say_section("Drains", list(map(out_of_service.row, drains)))
        screen.say_section("Weights", list(map(out_of_service.row, weights)))
        _print_section(absences.TITLE, [absences.cells(each) for each in absent])
        _print_section(blocked.TITLE, [blocked.cells(each) for each in not_synced])
        _print_section(external_checks.TITLE, [external_checks.cells(each) for each in external])
        reader.warn_of_limits()
    if not any(each.is_returned for each in rows) or (query_error and not (dns and dns.is_served)):
        return OUTAGE
    is_unsure = query_error or not_synced or any(each.problem for each in external)
    return reader.exit_status(DEGRADED if is_unsure or any(it.is_lost for it in rows) else 0)


def _print_section(title: str, rows: Sequence[list[str]]) -> None:
    screen.say_section(title, [(screen.YELLOW, each) for each in rows])


def _read_dns(reader: Reader, name: str, tag: str) -> DnsExplanationObject | None:
    """Ask the agent how its DNS would answer for `name`. None if it has no DNS feature."""
    try:
        answer = reader.get("/v1/internal/dns/explain", {"name": name, "tag": tag or None})
        return decode(answer.json(), DnsExplanationObject)
    except ApiError as error:
        if error.status == 400:
            raise CommandError(screen.plain(error.text.removeprefix("Bad request: "))) from error
        if error.status != 404:
            raise
    reader.notes.append("DNS is not explained: this agent does not have the feature dns.")
    return None


def _rows(
    entries: Sequence[Any], histories: Histories, tag: str, dns: DnsExplanationObject | None
) -> list[Explanation]:
    """Return an explanation for each instance, those left out of the answers first."""
    verdicts = {
        (each.node, each.service_id): Inclusion(each.included, each.reasons)
        for each in (dns.instances if dns else ())
    }
    rows = []
    for entry in entries:
        instance = capacity.instance_state(entry, histories)
        in_dns = verdicts.get((instance.node, instance.id))
        rows.append(Explanation(instance, in_dns, _query_verdict(entry, instance, tag)))
    return sorted(rows, key=lambda each: (each.is_returned, each.query.included))


def _query_verdict(entry: Any, instance: InstanceState, tag: str) -> Inclusion:
    reasons = []
    fails_open = entry.get("FailOpen")
    statuses = {each.check_id: each.status for each in instance.checks}
    if MAINTENANCE in statuses.values():
        reasons.append(
            f"it is {'drained' if any(map(is_drain_id, statuses)) else 'in maintenance'}"
        )
    elif set(statuses.values()) - {PASSING} and not fails_open:
        reasons.append("a check is not passing")
    if tag and tag.lower() not in map(str.lower, entry["Service"]["Tags"] or ()):
        reasons.append(f'it lacks the tag "{tag}"')
    if reasons:
        return Inclusion(False, reasons)
    return Inclusion(True, ["the service fails open"] if fails_open else [])


def _print(
    rows: Sequence[Explanation],
    dns: DnsExplanationObject | None,
    query: str,
    query_error: str,
    applications: Sequence[releases.Application],
    *,
    lists_all: bool,
) -> None:
    total = screen.counted(len(rows), "instance")
    label = "?passing"
    if query_error:
        screen.say(f"{query} fails: {query_error}", screen.RED)
        query, label = f"{query}&stale", f"{label}&stale"
    if dns and dns.is_served:
        count = sum(each.is_returned for each in rows)
        screen.say(f"DNS returns {count} of {total} for {dns.name}", screen.BOLD)
    if dns:
        for problem in dns.problems:
            screen.say(f"  {problem}", screen.RED)
        for note in dns.notes:
            screen.say(f"  {note}")
    count = sum(each.query.included for each in rows)
    screen.say(f"{query} returns {count} of {total}", screen.BOLD)
    listed = rows if lists_all or len(rows) <= LISTED_MAX else _most_notable(rows)
    for row in listed:
        instance = row.instance
        print()
        screen.say(f"{instance.id} on {instance.node} ({instance.address})", screen.BOLD)
        lines = [
            (screen.GREEN if verdict.included else screen.RED, [title, verdict.describe()])
            for title, verdict in (("DNS", row.dns), (label, row.query))
            if verdict
        ]
        for check in instance.checks:
            if check.is_notable:
                text = ", ".join(filter(None, (screen.since(check.since), check_text(check))))
                lines.append((capacity.STYLES[check.status], [check.status, text]))
        if row.has_notable_check:
            lines += releases.instance_lines(applications, instance.node, instance.id)
        screen.say_table(lines, "  ")
    if others := len(rows) - len(listed):
        notable = sum(each.is_notable for each in rows) - len(listed)
        state = f"{notable} of them failing or left out" if notable else "healthy and returned"
        print()
        screen.say(f"Not listed: {screen.counted(others, 'instance')}, {state}. -all lists them.")


def _most_notable(rows: Sequence[Explanation]) -> list[Explanation]:
    """Put failures first, because a tag or a preferred zone may leave out most instances."""
    notable = (each for each in rows if each.is_notable)
    return nsmallest(
        NOTABLE_MAX,
        notable,
        lambda each: (URGENCY[each.instance.status], not each.has_notable_check),
    )
