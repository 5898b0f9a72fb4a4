"""`from-consul check`: its flags and exit statuses."""

from registry.cli.command import fails_as

from ..command_line import FORMAT, Invocation, command
from .preflight import findings_of
from .report import print_findings
from .survey import survey_source


@command("from-consul check", "Report what a move from Consul would lose", FORMAT)
def check(call: Invocation) -> int:
    """Reads the Consul server at -http-addr, and reports what a move would lose, and what would
    make it fail. It takes a snapshot and converts it, but changes nothing. With ACLs, the token
    needs the policy global-management.

    The exit status is 0 if nothing is lost, 2 if something is, 3 if the move would fail, and
    1 if the check itself failed.

    $ registry from-consul check -http-addr=consul1:8500
    """
    with fails_as("Error reading Consul"):
        survey = survey_source(call.client)
    return print_findings(call, findings_of(survey))
