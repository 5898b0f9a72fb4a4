"""`operator usage`: counts nodes, services and instances."""

from collections.abc import Sequence
from typing import Any

from registry.api_objects.operator import ServiceUsageObject, UsageObject
from registry.cli.command import FORMAT, Invocation, command, fails_as
from registry.cli.output import print_json, table
from registry.cli.responses import decode
from registry.values.text.goflags import switch

#: The cells of one table row.
UsageRow = tuple[Any, ...]


@command(
    "operator usage instances [options]",
    switch("all-datacenters", "Count in all datacenters, not in one."),
    switch("billable", "Show only instances outside of a service mesh."),
    switch("connect", "Show only instances in a service mesh."),
    FORMAT,
    no_client="Error initializing client",
    is_consuls=True,
)
def instances(call: Invocation) -> None:
    """Counts nodes, services and service instances."""
    found = _usage(call)
    if call.wants_json:
        print_json(found)
        return
    is_wide: bool = call["all-datacenters"]
    rows: list[UsageRow]
    parts: list[str] = []
    if call["billable"] or not call["connect"]:
        billable = {name: usage["BillableServiceInstances"] for name, usage in found.items()}
        lines = [f"Billable Service Instances Total: {sum(billable.values())}"]
        lines += [f"{name} Billable Service Instances: {each}" for name, each in billable.items()]
        parts.append("\n".join(lines))
        rows = [(name, usage["Services"], billable[name]) for name, usage in found.items()]
        columns = ("Services", "Service instances")
        parts.append(_section("Billable Services", columns, rows, is_wide=is_wide))
    if not call["billable"] and not call["connect"]:
        rows = [(name, usage["Nodes"]) for name, usage in found.items()]
        parts.append(_section("Nodes", ("Count",), rows, is_wide=True))
    if call["connect"] or not call["billable"]:
        rows = [
            (name, kind, count)
            for name, usage in found.items()
            for kind, count in sorted(usage["ConnectServiceInstances"].items())
        ]
        columns = ("Type", "Service instances")
        parts.append(_section("Connect Services", columns, rows, is_wide=is_wide))
    print("\n\n".join(parts))


def _usage(call: Invocation) -> dict[str, ServiceUsageObject]:
    """The counts by datacenter. The agent returns one datacenter per request."""
    found: dict[str, ServiceUsageObject] = {}
    with fails_as("Error fetching usage information"):
        names: list[str | None] = [None]
        if call["all-datacenters"]:
            names = call.client.get("/v1/catalog/datacenters").json()
        for name in names:
            answer = call.client.get("/v1/operator/usage", {"dc": name})
            found |= decode(answer.json(), UsageObject)["Usage"]
    return found


def _section(title: str, columns: Sequence[str], rows: Sequence[UsageRow], *, is_wide: bool) -> str:
    """Format a titled table from rows that each begin with their datacenter.

    The datacenter column and a row of totals are shown only with `is_wide`.
    """
    lines: list[UsageRow] = [("Datacenter", *columns), *rows]
    if is_wide:
        totals = [sum(each) if isinstance(each[0], int) else "" for each in zip(*rows, strict=True)]
        lines += [("",) * len(totals), ("Total", *totals[1:])]
    cells = [[str(cell) for cell in line[not is_wide :]] for line in lines]
    return f"{title}\n{table(cells)}"
