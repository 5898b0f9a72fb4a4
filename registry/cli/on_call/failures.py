"""Reads failing checks, grouped by service, node or zone, from the agent and prints them."""

from collections.abc import Sequence

from registry.cli.on_call import screen
from registry.cli.on_call.capacity import STYLES, check_text
from registry.cli.on_call.reader import Reader
from registry.cli.responses import decode
from registry.values.catalog import CRITICAL
from registry.values.health.capacity import MAINTENANCE
from registry.values.health.failures import Diagnosis, FailureGroup, Harm
from registry.values.leases import lease_check_id
from registry.values.text.quote import first_few

#: The most node names in a row, and by default also the most service names.
_NAMES_MAX = 3


def read_diagnosis(reader: Reader, service: str = "") -> Diagnosis | None:
    """Read the groups of failures, or only those that harm `service`. None if unavailable."""
    found = reader.part("failures", "/v1/internal/ui/health/triage", {"service": service or None})
    return decode(found, Diagnosis) if found else None


def print_failures(
    groups: Sequence[FailureGroup], rows_max: int | None = None, *, names_all: bool = False
) -> None:
    """Print the groups that have lost an instance or a node, and then those that only warn."""
    for title, has_failed in (("Failures", True), ("Warnings", False)):
        shown = (each for each in groups if _has_failed(each) is has_failed)
        screen.say_section(title, [_row(each, names_all=names_all) for each in shown], rows_max)


def _has_failed(group: FailureGroup) -> bool:
    return group.check.status in (CRITICAL, MAINTENANCE) or any(it.lost for it in group.services)


def _row(group: FailureGroup, *, names_all: bool) -> tuple[str, list[str]]:
    title = f"{group.kind} {group.name}"
    facts = [("" if group.kind == "node" else f"{_place(group)}: ") + check_text(group.check)]
    if group.kind == "service":
        harm = f"{group.services[0].healthy} of {group.services[0].instances} healthy"
        if (planned := group.services[0].maintenance) and group.check.status != MAINTENANCE:
            facts.append(f"{planned} out of service")
    else:
        harm = f"affects {screen.counted(len(group.services), 'service')}"
        names = list(map(_harm_text, group.services))
        facts.append(first_few(names, len(names) if names_all else _NAMES_MAX))
    cells = [title, harm, screen.since(group.since), "; ".join(filter(None, facts))]
    return STYLES[group.severity], cells


def _place(group: FailureGroup) -> str:
    if group.kind == "zone":
        names = ", ".join(group.nodes[:_NAMES_MAX]) + ", …" * (group.node_count > _NAMES_MAX)
        return f"{screen.counted(group.node_count, 'node')} ({names})"
    # Omit the node for a leased instance, because its node is not a real machine.
    if group.check.check_id == lease_check_id(group.instance):
        return group.instance
    is_named = group.instance not in ("", group.name)
    return f"{group.instance} on {group.check.node}" if is_named else group.check.node


def _harm_text(harm: Harm) -> str:
    return f"{harm.name} ({harm.healthy} of {harm.instances} healthy)" if harm.lost else harm.name
