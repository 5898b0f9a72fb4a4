"""`to-consul check`, `run` and `abort`: their flags, output and exit statuses."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from registry.cli.command import (
    FORMAT,
    CommandError,
    Invocation,
    command,
    duration_flag,
    fails_as,
)
from registry.cli.from_consul.clusters import facts_of, runs_consul
from registry.cli.from_consul.report import ACCEPT, report_findings, validate_findings
from registry.cli.output import say_now, say_outline
from registry.cli.processes import ended_by_signals, outliving_the_terminal
from registry.cli.to_consul.client_back import PATH, examine_client
from registry.cli.to_consul.handover import THAWED, Handover, Plan, program_at
from registry.cli.to_consul.in_place import InPlace, settled_programs, undo
from registry.cli.to_consul.survey import Survey
from registry.client import AgentUnreachable, ApiError, Client
from registry.errors import NoLeader, RegistryError
from registry.values.durations import SECOND
from registry.values.goflags import Flag, switch

#: A client sends its coordinate at least every 30 s, and Consul's leader stores them every 5 s.
WAIT_S = 70


@command("to-consul check [options]", FORMAT, ACCEPT, http="client")
def check(call: Invocation) -> int:
    """Reports what Consul would refuse or lose in the place of the agent at -http-addr. For a
    server, it covers all servers and their data. Each agent runs the installed `consul validate`
    on its own configuration. Nothing is changed.

    The exit status is 0 if `to-consul run` or `to-consul client` can begin, 2 for warnings,
    3 for blockers, and 1 if the check itself failed.

    $ registry to-consul check -http-addr=server1:8500
    """
    call.validate_argument_count(0)
    if _is_our_client(call.client):
        with fails_as("Error checking the agent"):
            return report_findings(call, examine_client(call.client).findings)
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
    ACCEPT,
    http="client",
)
def run(call: Invocation) -> int:
    """Replaces the servers at -http-addr with Consul, on the same machines and data directories.
    Writes pause for a few seconds. Sessions, locks and tokens carry over. Read `registry docs
    from-consul` first.

    The exit status is 0 when all clients have called Consul, and 2 if only some have. After
    an error or an interruption, it says which program answers at each server, and what to do.

    $ registry to-consul run -http-addr=server1:8500 \\
    $     -swap-command='ssh {address} sudo ./swap-to-consul.sh'
    """
    call.validate_argument_count(0)
    switching = InPlace(
        entry=call.client,
        check=partial(_checked_plan, call),
        swap_command=call["swap-command"],
        wait_s=call["wait"] / SECOND,
    )
    with outliving_the_terminal(), ended_by_signals():
        is_replaced = settled_programs({"": call.client})[""] == "consul"
        is_complete = switching.run(None if is_replaced else _handover(call))
        say_now("The switch is complete." if is_complete else "Consul has taken over.")
    return 0 if is_complete else 2


@command(
    "to-consul abort [options]",
    switch("force", "Accept the loss of all writes made to Consul, and skip dead servers."),
    http="client",
)
def abort(call: Invocation) -> None:
    """Ends a switch that is not complete. The servers at -http-addr take writes again, or the
    client agent at -http-addr accepts registrations again.
    """
    call.validate_argument_count(0)
    if _is_our_client(call.client):
        with fails_as("Error withdrawing Consul's files"):
            call.client.delete(PATH)
        print("The agent accepts registrations.")
        return
    handover = _handover(call)
    with fails_as("Error ending the freeze"):
        if handover.stage == "handed-over":
            print(undo(handover, handover.plan(), is_forced=call["force"]))
        else:
            handover.thaw()
            print(THAWED)


def _is_our_client(agent: Client) -> bool:
    with suppress(RegistryError):  # `_handover` explains the error
        facts = facts_of(agent)
        return not facts["Config"]["Server"] and not runs_consul(facts)
    return False


def _handover(call: Invocation) -> Handover:
    url = call.client.url
    if program_at(call.client) == "consul":
        raise CommandError(
            f"Consul answers at {url}. If a switch is unfinished, `registry to-consul run` "
            "finishes it. Otherwise give -http-addr an agent of the registry."
        )
    with fails_as("Error querying the registry's servers (-http-addr)"):
        try:
            return Handover(call.client)
        except AgentUnreachable as error:
            raise CommandError(
                f"Nothing answers at {url}: {error}\nIf a swap has failed there, start Consul to "
                "go on, or the registry to abort. Otherwise check -http-addr."
            ) from error
        except ApiError as error:
            if str(NoLeader()) not in error.text:
                raise
            raise CommandError(
                f"The registry answers at {url}, but has no leader.\nIf Consul runs on another "
                "server, start Consul on all of them, and repeat `to-consul run`. Otherwise start "
                "the registry on the other servers, and repeat this command."
            ) from error


def _survey(call: Invocation, *, tries_copy: bool) -> Survey:
    call.warns_of_filter = False  # some requests have no token on purpose
    with fails_as("Error reading the registry's servers"):
        survey = Survey(call.client)
        if tries_copy and survey.plan.version:
            survey.try_copy()
    return survey


def _checked_plan(call: Invocation, handover: Handover) -> Plan:
    """The run that froze the servers has tried the copy. Another try would prolong the pause."""
    say_outline("Checking the servers")
    survey = _survey(call, tries_copy=handover.stage == "none")
    validate_findings(call, survey.found)
    return survey.plan
