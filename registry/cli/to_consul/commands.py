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
from registry.cli.from_consul.clusters import Target
from registry.cli.from_consul.commands import CLIENT, consul_flags, consul_settings
from registry.cli.from_consul.findings import some
from registry.cli.from_consul.report import ACCEPT, WIDTH, report_findings, validate_findings
from registry.cli.from_consul.stopping import OldServers
from registry.cli.output import print_json, say_now, say_outline
from registry.cli.processes import ended_by_signals, outliving_the_terminal
from registry.cli.to_consul.beside import Beside
from registry.cli.to_consul.handover import THAWED, Handover, Overtaken, Plan, plan_in, program_at
from registry.cli.to_consul.in_place import InPlace, settled_programs, undo
from registry.cli.to_consul.survey import Survey
from registry.client import ApiError, Client
from registry.errors import NoLeader, RegistryError
from registry.values.durations import SECOND
from registry.values.goflags import Flag, switch

#: A client sends its coordinate at least every 30 s, and Consul's leader stores them every 5 s.
WAIT_S = 70

_DESTINATION = (
    switch("in-place", "Run Consul on the same servers, with their addresses and directories."),
    Flag(
        "consul-version",
        "Without URL: the version of Consul that will run, such as 1.8.4.",
        default="",
        metavar="version",
    ),
    ACCEPT,
    CLIENT,
    *consul_flags("consul"),
)

_NO_LEADER = (
    "If the other servers run Consul, repeat `to-consul run` with the -http-addr of one of them.\n"
    "If Consul has taken over on new servers, stop this one, and repeat `to-consul run`.\n"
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


@command(
    "to-consul check [options] [URL]", FORMAT, *_DESTINATION, http="client", flags_anywhere=True
)
def check(call: Invocation) -> int:
    """Reports what would not carry over from the servers at -http-addr to Consul, and what to do
    about it. It changes nothing. With the URL of a fresh Consul server, it also checks all
    servers there. With -in-place, it checks the files of each of our servers.

    The exit status is 0 if `to-consul run` can begin, 2 for warnings, 3 for blockers, and
    1 if the check itself failed.

    $ registry to-consul check -http-addr=server1:8500 http://consul1:8500
    """
    consul = _consul(call)
    _handover(call)
    return report_findings(call, _survey(call, consul, tries_copy=True).found)


@command(
    "to-consul run [options] [URL]",
    Flag(
        "stop-command",
        "With URL: shell command that stops one of our servers. {name} is its node name, {address} "
        "its IP address. Default: ask you.",
        default="",
        metavar="command",
    ),
    Flag(
        "swap-command",
        "With -in-place: likewise, one that kills our server and starts Consul in the background. "
        "It has no terminal, and may run twice.",
        default="",
        metavar="command",
    ),
    duration_flag("wait", "How long to wait for each client to call; 0 skips the wait.", WAIT_S),
    switch("ignore-differences", "Switch even if Consul answers differently."),
    *_DESTINATION,
    http="client",
    flags_anywhere=True,
)
def run(call: Invocation) -> int:
    """Switches from the servers at -http-addr to the fresh Consul servers at URL, or to Consul
    on the same servers (-in-place). Writes pause for a few seconds. Sessions, locks
    and tokens carry over. Read `registry docs from-consul` first.

    The exit status is 0 when all clients have called Consul, and 2 if only some have. After
    an error or an interruption, run the same command again.

    $ registry to-consul run -http-addr=server1:8500 \\
    $     -stop-command='ssh {address} sudo systemctl disable --now registry' \\
    $     http://consul1:8500
    """
    consul = _consul(call)
    if consul is None and not call["in-place"]:
        raise UsageError("Give the URL of a fresh Consul server, or -in-place")
    if call["swap-command" if consul else "stop-command"]:
        raise UsageError("-stop-command goes with URL, and -swap-command with -in-place")
    with outliving_the_terminal(), ended_by_signals():
        if consul:
            is_replaced = not program_at(call.client)
        else:
            is_replaced = settled_programs({"": call.client})[""] == "consul"
        handover = None if is_replaced else _handover(call)
        try:
            is_complete = _switch(call, consul, handover)
        except (CommandError, RegistryError, OSError, KeyboardInterrupt) as error:
            if isinstance(error, Overtaken) or handover is None or handover.stage == "none":
                raise
            advice = _advice(call.client, handover.stage)
            raise CommandError(f"{str(error) or 'Interrupted.'}\n{advice}") from error
        say_now("The switch is complete." if is_complete else "Consul has taken over.")
        if consul:
            say_now("Name Consul's servers in the clients' retry_join, and in load balancers.")
    return 0 if is_complete else 2


def _advice(server: Client, stage: str) -> str:
    """After an error, it is unknown whether a Consul that runs has the copy."""
    if program_at(server) == "consul":
        return "When that is solved, repeat `to-consul run`."
    return textwrap.fill(_NEXT[stage], WIDTH, break_on_hyphens=False)


def _switch(call: Invocation, consul: Client | None, handover: Handover | None) -> bool:
    checked, wait_s = partial(_checked_plan, call, consul), call["wait"] / SECOND
    if consul is None:
        swap = call["swap-command"]
        return InPlace(entry=call.client, check=checked, swap_command=swap, wait_s=wait_s).run(
            handover
        )
    with OldServers(call["stop-command"], program="`registry agent`") as old:
        return Beside(
            consul=consul,
            ours=call.client.settings,
            old=old,
            check=checked,
            ignores_differences=call["ignore-differences"],
            wait_s=wait_s,
        ).run(handover)


@command(
    "to-consul abort [options]",
    switch("force", "Accept the loss of all writes made to Consul. In place: skip dead servers."),
    http="client",
)
def abort(call: Invocation) -> None:
    """Ends a switch that is not complete, so that the servers at -http-addr take writes again.
    After the hand-over to other servers, stop those first.
    """
    call.validate_argument_count(0)
    handover = _handover(call)
    with fails_as("Error ending the freeze"):
        stored = plan_in(call.client, stale=True)
        if handover.stage == "handed-over" and stored and stored.plan.apis:
            print(undo(handover, stored.plan, is_forced=call["force"]))
        elif handover.stage == "handed-over":
            _validate_return(stored.plan if stored else None, is_forced=call["force"])
            handover.thaw()
            print(
                "The registry's servers take writes again. Never start those Consul servers again."
            )
        else:
            handover.thaw()
            print(THAWED)


def _validate_return(plan: Plan | None, *, is_forced: bool) -> None:
    running = OldServers().running(plan.consuls if plan else ())
    if running or not is_forced:
        stop = f"stop Consul on {some(running)}, and " if running else ""
        raise CommandError(
            "Consul may have taken writes and given out locks since the hand-over. To keep them, "
            f"finish the switch. If no client has used Consul, {stop}add -force."
        )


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


def _consul(call: Invocation) -> Client | None:
    call.validate_argument_count(0 if call["in-place"] else 1)
    if bool(call.arguments) == bool(call["consul-version"]):
        raise UsageError("Give either the URL of a fresh Consul server, or -consul-version")
    if not call.arguments:
        return None
    ours, settings = call.client.settings, consul_settings(call, "consul")
    if not (settings.token or settings.token_file):
        settings = settings._replace(token=ours.token, token_file=ours.token_file)
    with fails_as("Error connecting to Consul"):
        return Target(settings, ours)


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


def _survey(call: Invocation, consul: Client | None, *, tries_copy: bool) -> Survey:
    call.warns_of_filter = False  # some requests have no token on purpose
    with fails_as("Error reading the registry's servers"):
        survey = Survey(call.client, call["consul-version"])
        if call["in-place"]:
            survey.in_place()
        elif consul is not None:
            with fails_as("Error reading Consul"):
                survey.beside(consul, call["client"])
        if tries_copy:
            survey.try_copy()
    return survey


def _checked_plan(call: Invocation, consul: Client | None, handover: Handover) -> Plan:
    """The run that froze the servers has tried the copy. Another try would prolong the pause."""
    say_outline("Checking the servers")
    survey = _survey(call, consul, tries_copy=handover.stage == "none")
    validate_findings(call, survey.found)
    return survey.plan
