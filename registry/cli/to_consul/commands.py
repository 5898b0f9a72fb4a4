"""`to-consul check`, `run`, `abort` and `status`: their flags, output and exit statuses."""

from __future__ import annotations

import textwrap
from functools import partial

from registry.cli.command import (
    FORMAT,
    CommandError,
    Invocation,
    UsageError,
    command,
    duration_flag,
    fails_as,
)
from registry.cli.from_consul.report import ACCEPT, WIDTH, report_findings, validate_findings
from registry.cli.output import print_json, say_now, say_outline
from registry.cli.processes import ended_by_signals, outliving_the_terminal
from registry.cli.to_consul.handover import THAWED, Handover, Overtaken, Plan, plan_in, program_at
from registry.cli.to_consul.in_place import InPlace, settled_programs, undo
from registry.cli.to_consul.survey import Survey
from registry.client import ApiError, Client
from registry.errors import NoLeader, RegistryError
from registry.values.durations import SECOND
from registry.values.goflags import Flag, switch

#: A client sends its coordinate at least every 30 s, and Consul's leader stores them every 5 s.
WAIT_S = 70

_VERSION = Flag(
    "consul-version",
    "The version of Consul that will run, such as 1.8.4. Required.",
    default="",
    metavar="version",
)

_NO_LEADER = (
    "If the other servers run Consul, repeat `to-consul run` with the -http-addr of one of them.\n"
    "Otherwise start the registry's other servers."
)

_NEXT = {
    "none": "The registry's servers take writes. To begin: registry to-consul check",
    "frozen": (
        "The registry's servers are frozen, and take no writes. Unless `to-consul run` is still "
        "running, run it again, or `registry to-consul abort`."
    ),
    "handed-over": (
        "The registry's servers have handed over, and answer at most stale reads. To finish, "
        "repeat `to-consul run`. To stay with the registry, see `registry to-consul abort`."
    ),
    "unfinished": "Consul has the data. To finish, repeat `to-consul run`.",
    "consul": "This agent runs Consul, and no switch is under way.",
}


@command("to-consul check [options]", FORMAT, _VERSION, ACCEPT, http="client")
def check(call: Invocation) -> int:
    """Reports what would not carry over from the servers at -http-addr to Consul, and what to do
    about it. It asks each of the servers, and changes nothing.

    The exit status is 0 if `to-consul run` can begin, 2 for warnings, 3 for blockers, and
    1 if the check itself failed.

    $ registry to-consul check -consul-version=1.8.4 -http-addr=server1:8500
    """
    _validate_usage(call)
    _handover(call)
    return report_findings(call, _survey(call, tries_copy=True).found)


@command(
    "to-consul run [options]",
    Flag(
        "swap-command",
        "Shell command that kills one of our servers and starts Consul in the background. {name} "
        "is its node name, {address} its IP address. It has no terminal, and may run twice. "
        "Default: ask you.",
        default="",
        metavar="command",
    ),
    duration_flag("wait", "How long to wait for each client to call; 0 skips the wait.", WAIT_S),
    _VERSION,
    ACCEPT,
    http="client",
)
def run(call: Invocation) -> int:
    """Replaces the servers at -http-addr with Consul, on the same machines and data directories.
    Writes pause for a few seconds. Sessions, locks and tokens carry over. Read `registry docs
    from-consul` first.

    The exit status is 0 when all clients have called Consul, and 2 if only some have. After
    an error or an interruption, run the same command again.

    $ registry to-consul run -consul-version=1.8.4 -http-addr=server1:8500 \\
    $     -swap-command='ssh {address} sudo ./swap-to-consul.sh'
    """
    _validate_usage(call)
    switching = InPlace(
        entry=call.client,
        check=partial(_checked_plan, call),
        swap_command=call["swap-command"],
        wait_s=call["wait"] / SECOND,
    )
    with outliving_the_terminal(), ended_by_signals():
        is_replaced = settled_programs({"": call.client})[""] == "consul"
        handover = None if is_replaced else _handover(call)
        try:
            is_complete = switching.run(handover)
        except (CommandError, RegistryError, OSError, KeyboardInterrupt) as error:
            if isinstance(error, Overtaken) or handover is None or handover.stage == "none":
                raise
            advice = _advice(call.client, handover.stage)
            raise CommandError(f"{str(error) or 'Interrupted.'}\n{advice}") from error
        say_now("The switch is complete." if is_complete else "Consul has taken over.")
    return 0 if is_complete else 2


def _advice(server: Client, stage: str) -> str:
    """After an error, it is unknown whether a Consul that runs has the copy."""
    if program_at(server) == "consul":
        return "When that is solved, repeat `to-consul run`."
    return textwrap.fill(_NEXT[stage], WIDTH, break_on_hyphens=False)


@command(
    "to-consul abort [options]",
    switch("force", "Accept the loss of all writes made to Consul, and skip dead servers."),
    http="client",
)
def abort(call: Invocation) -> None:
    """Ends a switch that is not complete, so that the servers at -http-addr take writes again."""
    call.validate_argument_count(0)
    handover = _handover(call)
    with fails_as("Error ending the freeze"):
        if handover.stage == "handed-over":
            print(undo(handover, handover.plan(), is_forced=call["force"]))
        else:
            handover.thaw()
            print(THAWED)


@command("to-consul status [options]", FORMAT, http="client")
def status(call: Invocation) -> int:
    """Shows the progress of the switch at the server at -http-addr, and what to do next.

    The exit status is 0 if no switch is under way, 2 if one is, and 1 if the command failed.
    """
    call.validate_argument_count(0)
    with fails_as("Error reading the state of the switch"):
        if program_at(call.client) == "consul":
            stage = "unfinished" if plan_in(call.client, stale=True) else "consul"
        else:
            stage = _handover(call).stage
    if call.wants_json:
        print_json({"Stage": stage, "Next": _NEXT[stage]})
    else:
        print(textwrap.fill(_NEXT[stage], WIDTH))
    return 0 if stage in ("none", "consul") else 2


def _validate_usage(call: Invocation) -> None:
    call.validate_argument_count(0)
    if not call["consul-version"]:
        raise UsageError("Missing -consul-version: what `consul version` shows, such as 1.21")


def _handover(call: Invocation) -> Handover:
    if program_at(call.client) == "consul":
        raise CommandError(f"{call.client.url} is not a server of this version. See -http-addr.")
    with fails_as("Error querying the registry's servers (-http-addr)"):
        try:
            return Handover(call.client)
        except ApiError as error:
            if str(NoLeader()) not in error.text:
                raise
            raise CommandError(f"{call.client.url}: {error.text.strip()}\n{_NO_LEADER}") from error


def _survey(call: Invocation, *, tries_copy: bool) -> Survey:
    call.warns_of_filter = False  # some requests have no token on purpose
    with fails_as("Error reading the registry's servers"):
        survey = Survey(call.client, call["consul-version"])
        survey.in_place()
        if tries_copy:
            survey.try_copy()
    return survey


def _checked_plan(call: Invocation, handover: Handover) -> Plan:
    """The run that froze the servers has tried the copy. Another try would prolong the pause."""
    say_outline("Checking the servers")
    survey = _survey(call, tries_copy=handover.stage == "none")
    validate_findings(call, survey.found)
    return survey.plan
