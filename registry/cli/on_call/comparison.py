"""`operator compare`, which checks that all servers have the same state. `status` uses it too."""

import sys
from datetime import UTC, datetime

from registry.api_objects.comparison import ComparedServerObject, ComparisonObject
from registry.cli.command import FORMAT, Invocation, command, fails_as
from registry.cli.on_call import screen
from registry.cli.on_call.reader import DEGRADED, Reader, refusal_text
from registry.cli.output import print_json
from registry.cli.responses import Decoded, decode
from registry.client import ApiError

PATH = "/v1/operator/compare"

_PROCEDURE = '"Servers that differ" in `registry docs operations`'


@command("operator compare [options]", FORMAT, is_read=True)
def compare(call: Invocation) -> int:
    """Makes all servers compare digests of their state at one index, and names each server and
    table that differs. Writes continue meanwhile. The leader also does this each hour, and
    registry status shows the last result.

    The exit status is 0 if all servers are equal or there is only one, 2 if a server differs, 3 if
    one could not be compared, and 1 for an error.
    """
    call.validate_argument_count(0)
    with fails_as("Error comparing the servers"):
        answer = _ask(call, None)
        while running := answer.value.running:  # no pause: each request blocks for two seconds
            done = f"the slowest server has read {running.rows:,} rows"
            print(f"Comparing: {done if running.rows else 'waiting'}...", file=sys.stderr)
            answer = _ask(call, running.id)
    report = answer.value
    if call.wants_json:
        print_json(answer.json)
    else:
        print_comparison(report)
    if has_difference(report):
        return 2
    statuses = {each.status for each in report.servers}
    return 0 if statuses == {"equal"} or len(report.servers) == 1 else DEGRADED


def _ask(call: Invocation, comparison_id: str | None) -> Decoded[ComparisonObject]:
    return Decoded(call.client.put(PATH, {"id": comparison_id}).json(), ComparisonObject)


def read_comparison(reader: Reader) -> tuple[ComparisonObject | None, str]:
    """Return (the last comparison of the servers' state, ""), or (None, why it cannot be read)."""
    if reader.failure:
        return None, "no server answers"
    try:
        return decode(reader.get(PATH).json(), ComparisonObject), ""
    except ApiError as error:
        reader.has_failed |= not refusal_text(error)
        return None, "the token lacks operator:read" if error.status == 403 else error.text


def print_comparison(report: ComparisonObject) -> None:
    """Print when the last comparison was, which servers it has covered, and which differ."""
    servers = report.servers
    equal = sum(each.status == "equal" for each in servers)
    if len(servers) == 1:
        screen.say("State: not compared (single server)")
    elif not report.time:
        screen.say("State: not compared yet; run `registry operator compare`", screen.YELLOW)
    else:
        style = "" if equal == len(servers) else screen.YELLOW
        screen.say(f"State: {equal} of {len(servers)} servers equal {_when(report)}", style)
        for each in servers:
            if each.reason:
                screen.say(f"  Not compared: {each.name} {each.reason}.")
        for line in _differences(report):
            screen.say(f"  {line}", screen.RED)


def has_difference(report: ComparisonObject) -> bool:
    return any(each.status == "different" for each in report.servers)


def _differences(report: ComparisonObject) -> list[str]:
    """Return a sentence for each server that differs, and the next step."""
    different = [each for each in report.servers if each.status == "different"]
    lines = [
        f"The state of {each.name} differs from "
        f"{'the majority' if each.has_majority else 'that of another server'} in the "
        f"table{'s' * (len(each.tables) > 1)} {', '.join(each.tables)}, {_when(each)}."
        for each in different
    ]
    if outvoted := ", ".join(each.name for each in different if each.has_majority):
        lines.append(f"Replace the data of {outvoted}: see {_PROCEDURE}.")
    elif different:
        lines.append(f"No majority says which server is right: see {_PROCEDURE}.")
    return lines


def _when(found: ComparisonObject | ComparedServerObject) -> str:
    time = decode(found.time, datetime)
    age = screen.span((datetime.now(UTC) - time).total_seconds())
    return f"at index {found.index}, {screen.clock(time)} ({age} ago)"
