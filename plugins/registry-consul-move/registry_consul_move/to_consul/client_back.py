"""`to-consul client`: lets Consul take the place of a client agent."""

import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import msgspec

from registry.cli.command import CommandError, fails_as
from registry.cli.output import warn
from registry.cli.processes import exit_text
from registry.client import Client
from registry.errors import RegistryError
from registry.values.members import Member

from ..command_line import Flag, Invocation, command
from ..from_consul.clusters import STOP_TIMEOUT_S, facts_of, polls, read, runs_consul
from ..from_consul.preflight import PreflightItem, bridge_finding, some
from ..from_consul.report import ACCEPT, validate_findings
from ..terminal import outliving_the_terminal, say_now, say_outline
from .handover import program_at
from .server_port import is_open, servers_without_bridge

PATH = "/v1/agent/consul-files"
_SERVICES = "/v1/agent/services"

#: The timeout of `examine`, for which the agent runs `consul` three times, for up to 10 s each.
_EXAMINATION_TIMEOUT_S = 45.0

#: The advice after a failure, depending on which program answers at the agent's address.
_AFTER_WRITING = {
    "registry": (
        "The registry answers, and refuses registrations. Stop it for good and start Consul, or "
        "run `registry to-consul abort`."
    ),
    "consul": "Consul answers. If it reaches no server, its log says why.",
    "": (
        "Nothing answers. Start Consul; if it does not start, its log says why. To stay with the "
        "registry instead, start it, and run `registry to-consul abort`."
    ),
}
_WHILE_WRITING = _AFTER_WRITING | {
    "registry": "The registry answers. Repeat this command, or run `registry to-consul abort`.",
    "": "Nothing answers. Start the registry, not Consul, and repeat this command.",
}


class Examination(msgspec.Struct, frozen=True, rename="pascal"):
    """An agent's report on whether Consul can replace it."""

    #: The version of the installed Consul; "" if Consul is not installed, which blocks the switch.
    version: str
    findings: list[PreflightItem]


@command(
    "to-consul client",
    "Replace a client agent with Consul",
    Flag(
        "start-command",
        "Shell command that starts Consul in the background. Default: ask you to start it.",
        default="",
        metavar="command",
    ),
    ACCEPT,
)
def client(call: Invocation) -> int:
    """Replaces the client agent at -http-addr with Consul. The agent writes its services, checks,
    tokens and keys into its data directory in Consul's formats, and stops without leaving. The
    node keeps its id and its sessions. The token needs agent:write and operator:write.
    It first runs the checks of `to-consul check`.

    $ registry to-consul client \\
          -start-command='systemctl disable --now registry && systemctl enable --now consul'
    """
    agent = call.client
    with fails_as("Error querying the agent"):
        facts = facts_of(agent)
    if runs_consul(facts):
        say_now("This node runs Consul.")
        return 0
    if facts["Config"]["Server"]:
        raise CommandError("This is a server. Use `registry to-consul run`.")
    with fails_as("Error checking the agent"):
        examination = examine_client(agent)
        validate_findings(call, examination.findings)
        services = set(read(agent, _SERVICES))
    with outliving_the_terminal():
        say_outline("Writing Consul's files, and stopping the agent")
        with _advising(agent, _WHILE_WRITING):
            agent.put(PATH, {"version": examination.version, "stop": True})
        with _advising(agent, _AFTER_WRITING):
            _await_end(agent, facts["Member"]["Addr"], facts["Member"]["Port"])
            if not call["start-command"]:
                say_now("Now start Consul, with the same user and data directory.")
                return 0
            _start_consul(agent, call["start-command"])
    with fails_as("Consul runs, but its services cannot be compared"):
        return _report_outcome(agent, facts, services)


def examine(agent: Client) -> Examination:
    answer = agent.get(PATH, {"check": True}, timeout=_EXAMINATION_TIMEOUT_S)
    return msgspec.convert(answer.json(), Examination)


def examine_client(agent: Client) -> Examination:
    own = examine(agent)
    return Examination(own.version, [*own.findings, *_bridge_findings(agent)])


@contextmanager
def _advising(agent: Client, steps: Mapping[str, str]) -> Iterator[None]:
    """Add the next step to an error, depending on which program answers now."""
    try:
        yield
    except (CommandError, RegistryError) as error:
        raise CommandError(f"{error}\n{steps[program_at(agent)]}") from error


def _bridge_findings(agent: Client) -> Iterator[PreflightItem]:
    """Report the servers whose bridge is off. Hidden or unreachable servers are skipped."""
    members = msgspec.convert(agent.get("/v1/agent/members").json(), list[Member])
    if off := servers_without_bridge(members):
        yield bridge_finding(off)


def _await_end(agent: Client, host: str, gossip_port: int) -> None:
    """Wait until both the agent's gossip port and its HTTP API are closed.

    The gossip port closes last, but is not enough to check: it may be unreachable from here.
    """
    for _ in polls(STOP_TIMEOUT_S):
        if not is_open(host, gossip_port) and _answers_as_consul(agent) is None:
            return
    raise CommandError("The agent has not stopped.")


def _start_consul(agent: Client, line: str) -> None:
    say_outline("Starting Consul")
    if status := subprocess.call(["/bin/sh", "-c", line]):
        raise CommandError(f"The start command failed: {exit_text(status)}.")
    if not any(_answers_as_consul(agent) for _ in polls(STOP_TIMEOUT_S)):
        raise CommandError("Consul has not reached a server in time.")


def _report_outcome(consul: Client, facts: Mapping[str, Any], services: set[str]) -> int:
    """Check that Consul has our former agent's node id and services. Returns the exit status."""
    remedy = f"Its data_dir must be {facts['DebugConfig']['DataDir']}, with the same configuration."
    if facts_of(consul)["Config"]["NodeID"] != facts["Config"]["NodeID"]:
        raise CommandError(
            "Consul has another node id, so it has not read the files, and the node loses its "
            f"services and sessions. {remedy} Correct that, and restart it."
        )
    say_now("This node runs Consul.")
    if missing := services - set(read(consul, _SERVICES)):
        warn(f"Consul lacks these services: {some(missing)}. {remedy}")
    return 2 if missing else 0


def _answers_as_consul(agent: Client) -> bool | None:
    """Whether Consul answers and reaches a leader; None if a request fails."""
    try:
        return runs_consul(facts_of(agent)) and bool(agent.get("/v1/status/leader").json())
    except RegistryError:
        return None
