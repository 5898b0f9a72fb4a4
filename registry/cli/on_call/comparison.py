"""`operator compare`, which checks that all servers have the same state. `status` uses it too."""

from __future__ import annotations

import sys
from datetime import UTC, datetime
from typing import Any

from registry.cli.command import FORMAT, Invocation, command, fails_as
from registry.cli.on_call import screen
from registry.cli.on_call.reading import DEGRADED, Reader, refusal_text
from registry.cli.output import print_json
from registry.client import ApiError

PATH = "/v1/operator/compare"

_PROCEDURE = '"Servers that differ" in `registry docs operations`'


@command("operator compare [options]", FORMAT)
def compare(call: Invocation) -> int:
    """Makes all servers compare digests of their state at one index, and names each server and
    table that differs. Writes continue meanwhile. The leader also does this each hour, and
    registry status shows the last result.

    The exit status is 0 if all servers are equal or there is only one, 2 if a server differs, 3 if
    one could not be compared, and 1 for an error.
    """
    call.validate_argument_count(0)
    with fails_as("Error comparing the servers"):
        report = _ask(call, None)
        while running := report["Running"]:  # no pause: each request blocks for two seconds
            done = f"the slowest server has read {running['Rows']:,} rows"
            print(f"Comparing: {done if running['Rows'] else 'waiting'}...", file=sys.stderr)
            report = _ask(call, running["ID"])
    if call.wants_json:
        print_json(report)
    else:
        print_comparison(report)
    if has_difference(report):
        return 2
    statuses = {each["Status"] for each in report["Servers"]}
    return 0 if statuses == {"equal"} or len(report["Servers"]) == 1 else DEGRADED


def _ask(call: Invocation, comparison_id: str | None) -> Any:
    return call.client.put(PATH, {"id": comparison_id}).json()


def read_comparison(reader: Reader) -> tuple[Any, str]:
    """Return (the last comparison of the servers' state, ""), or (None, why it cannot be read)."""
    if reader.failure:
        return None, "no server answers"
    try:
        return reader.get(PATH).json(), ""
    except ApiError as error:
        reader.has_failed |= not refusal_text(error)
        return None, "the token lacks operator:read" if error.status == 403 else error.text


def print_comparison(report: Any) -> None:
    """Print when the last comparison was, which servers it has covered, and which differ."""
    servers = report["Servers"]
    equal = sum(each["Status"] == "equal" for each in servers)
    if len(servers) == 1:
        screen.say("State: not compared (single server)")
    elif not report["Time"]:
        screen.say("State: not compared yet; run `registry operator compare`", screen.YELLOW)
    else:
        style = "" if equal == len(servers) else screen.YELLOW
        screen.say(f"State: {equal} of {len(servers)} servers equal {_when(report)}", style)
        for each in servers:
            if each["Reason"]:
                screen.say(f"  Not compared: {each['Name']} {each['Reason']}.")
        for line in _differences(report):
            screen.say(f"  {line}", screen.RED)


def has_difference(report: Any) -> bool:
    return any(each["Status"] == "different" for each in report["Servers"])


def _differences(report: Any) -> list[str]:
    """Return a sentence for each server that differs, and the next step."""
    different = [each for each in report["Servers"] if each["Status"] == "different"]
    lines = [
        f"The state of {each['Name']} differs from "
        f"{'the majority' if each['HasMajority'] else 'that of another server'} in the "
        f"table{'s' * (len(each['Tables']) > 1)} {', '.join(each['Tables'])}, {_when(each)}."
        for each in different
    ]
    if outvoted := ", ".join(each["Name"] for each in different if each["HasMajority"]):
        lines.append(f"Replace the data of {outvoted}: see {_PROCEDURE}.")
    elif different:
        lines.append(f"No majority says which server is right: see {_PROCEDURE}.")
    return lines


def _when(found: Any) -> str:
    time = datetime.fromisoformat(found["Time"])
    age = screen.span((datetime.now(UTC) - time).total_seconds())
    return f"at index {found['Index']}, {screen.clock(time)} ({age} ago)"
