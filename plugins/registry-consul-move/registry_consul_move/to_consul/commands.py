"""`to-consul check`, `run` and `abort`: their flags, output and exit statuses."""

from contextlib import suppress
from functools import partial

from registry.cli.command import CommandError, fails_as
from registry.cli.processes import ended_by_signals
from registry.client import AgentUnreachable, ApiError, Client
from registry.errors import RegistryError
from registry.values.text.durations import parse_duration

from ..command_line import FORMAT, Flag, Invocation, command
from ..from_consul.clusters import facts_of, runs_consul
from ..from_consul.report import ACCEPT, report_findings, validate_findings
from ..terminal import outliving_the_terminal, say_now, say_outline
from .client_back import PATH, examine_client
from .handover import THAWED, Handover, Plan, program_at
from .in_place import InPlace, running_programs, undo
from .survey import Survey

#: The default of -wait. A client's network coordinate proves that it has reached Consul. Clients
#: send it at least every 30 s, and Consul's leader stores coordinates every 5 s.
WAIT_S = 70


@command("to-consul check", "Report what a move to Consul would lose", FORMAT, ACCEPT)
def check(call: Invocation) -> int:
    """Reports what Consul would refuse or lose in the place of the agent at -http-addr. For a
    server, it covers all servers and their data. Each agent runs the installed `consul validate`
    on its own configuration. Nothing is changed.

    The exit status is 0 if `to-consul run` or `to-consul client` can begin, 2 for warnings,
    3 for blockers, and 1 if the check itself failed.

    $ registry to-consul check -http-addr=server1:8500
    """
    if _is_our_client(call.client):
        with fails_as("Error checking the agent"):
            return report_findings(call, examine_client(call.client).findings)
    _handover(call)
    return report_findings(call, _survey(call, tries_copy=True).found)


@command(
    "to-consul run",
    "Switch from these servers to Consul's",
    Flag(
        "swap-command",
        "Shell command that kills one of our servers and starts Consul in the background. {name} "
        "is its node name, {address} its IP address. It has no terminal, and may run twice. "
        "Default: ask you.",
        default="",
        metavar="command",
    ),
    Flag(
        "wait",
        "How long to wait for each client to call; 0 skips the wait.",
        type=parse_duration,
        default=f"{WAIT_S}s",
        metavar="duration",
    ),
    ACCEPT,
)
def run(call: Invocation) -> int:
    """Replaces the servers at -http-addr with Consul, on the same machines and data directories.
    Writes pause for a few seconds. Sessions, locks and tokens carry over. Read `registry docs
    from-consul` first.

    The exit status is 0 when all clients have called Consul, and 2 if only some have. After
    an error or an interruption, it says which program answers at each server, and what to do.

    $ registry to-consul run -http-addr=server1:8500 \\
          -swap-command='ssh {address} sudo ./swap-to-consul.sh'
    """
    switching = InPlace(
        entry=call.client,
        check=partial(_checked_plan, call),
        swap_command=call["swap-command"],
        wait_s=call["wait"] / 1e9,
    )
    with outliving_the_terminal(), ended_by_signals():
        is_replaced = running_programs({"": call.client})[""] == "consul"
        is_complete = switching.run(None if is_replaced else _handover(call))
        say_now("The switch is complete." if is_complete else "Consul has taken over.")
    return 0 if is_complete else 2


@command(
    "to-consul abort",
    "Abort an unfinished switch to Consul",
    Flag(
        "force",
        "Accept the loss of all writes made to Consul, and skip dead servers.",
        action="store_true",
    ),
)
def abort(call: Invocation) -> None:
    """Ends a switch that is not complete. The servers at -http-addr take writes again, or the
    client agent at -http-addr accepts registrations again.
    """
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
            if not error.is_leaderless:
                raise
            raise CommandError(
                f"The registry answers at {url}, but has no leader.\nIf Consul runs on another "
                "server, start Consul on all of them, and repeat `to-consul run`. Otherwise start "
                "the registry on the other servers, and repeat this command."
            ) from error


def _survey(call: Invocation, *, tries_copy: bool) -> Survey:
    with fails_as("Error reading the registry's servers"):
        survey = Survey(call.client)
        if tries_copy and survey.plan.version:
            survey.try_copy()
    return survey


def _checked_plan(call: Invocation, handover: Handover) -> Plan:
    """Check the cluster, and return the plan.

    If writes are frozen already, no test snapshot is taken, because it would prolong the freeze.
    """
    say_outline("Checking the servers")
    survey = _survey(call, tries_copy=handover.stage == "none")
    validate_findings(call, survey.found)
    return survey.plan
