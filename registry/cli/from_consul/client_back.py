"""`to-consul client`: lets Consul take the place of a client agent."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as
from registry.cli.from_consul.clusters import STOP_TIMEOUT_S, facts_of, polls, read, runs_consul
from registry.cli.from_consul.findings import Finding, bridge_finding, some
from registry.cli.from_consul.report import ACCEPT, report_findings, validate_findings
from registry.cli.from_consul.server_port import is_open, servers_without_bridge
from registry.cli.output import say_now, say_outline, warn
from registry.cli.processes import exit_text, outliving_the_terminal
from registry.client import Client
from registry.errors import RegistryError
from registry.values.goflags import Flag, switch
from registry.values.members import Member

PATH = "/v1/agent/consul-files"
_SERVICES = "/v1/agent/services"


@command(
    "to-consul client [options]",
    Flag(
        "start-command",
        "Shell command that starts Consul in the background. Default: ask you to start it.",
        default="",
        metavar="command",
    ),
    Flag("consul-version", "The version of that Consul. Required.", default="", metavar="version"),
    switch("check", "Only report what Consul could not run. Exits with 2 for warnings."),
    switch("undo", "Let the agent accept registrations again, if Consul has not started."),
    ACCEPT,
    FORMAT,
    http="client",
)
def client(call: Invocation) -> int:
    """Replaces the client agent at -http-addr with Consul. The agent writes its services, checks,
    tokens and keys into its data directory in Consul's formats, and stops without leaving. The
    node keeps its id and its sessions. The token needs agent:write and operator:write.

    $ registry to-consul client -consul-version=1.21 \\
    $     -start-command='systemctl disable --now registry && systemctl enable --now consul'
    """
    call.validate_argument_count(0)
    if not call["consul-version"] and not call["undo"]:
        raise CommandError("Missing -consul-version: what `consul version` shows, such as 1.21.")
    agent, version = call.client, {"version": call["consul-version"]}
    with fails_as("Error querying the agent (if it has stopped, start it and run this again)"):
        facts = facts_of(agent)
    if runs_consul(facts):
        say_now("This node runs Consul.")
        return 1 if call["undo"] else 0
    if facts["Config"]["Server"]:
        raise CommandError("This is a server. Use `registry to-consul run`.")
    with fails_as("Error preparing the data directory"), outliving_the_terminal():
        if call["undo"]:
            agent.delete(PATH)
            say_now("The agent accepts registrations.")
            return 0
        findings = msgspec.convert(agent.get(PATH, version).json()["Findings"], list[Finding])
        findings += _bridge_findings(agent)
        if call["check"]:
            return report_findings(call, findings)
        validate_findings(call, findings)
        services = set(read(agent, _SERVICES))
        say_outline("Writing Consul's files, and stopping the agent")
        with fails_as("Error writing the files (start our agent, not Consul, and run this again)"):
            agent.put(PATH, version | {"stop": True})
        member = facts["Member"]
        _await_end(agent, member["Addr"], member["Port"])
        if not call["start-command"]:
            say_now("Now start Consul, with the same user and data directory.")
            return 0
        _start_consul(agent, call["start-command"])
    with fails_as("Consul runs, but its services cannot be compared"):
        return _report_outcome(agent, facts, services)


def _bridge_findings(agent: Client) -> Iterator[Finding]:
    """It finds nothing at servers that the token cannot see, or this machine cannot reach."""
    members = msgspec.convert(agent.get("/v1/agent/members").json(), list[Member])
    if off := servers_without_bridge(members):
        yield bridge_finding(off)


def _await_end(agent: Client, host: str, gossip_port: int) -> None:
    """The gossip port closes last, but may be out of this machine's reach."""
    for _ in polls(STOP_TIMEOUT_S):
        if not is_open(host, gossip_port) and _answers_as_consul(agent) is None:
            return
    raise CommandError("The agent still runs. Stop it for good, and start Consul.")


def _start_consul(agent: Client, line: str) -> None:
    say_outline("Starting Consul")
    if status := subprocess.call(["/bin/sh", "-c", line]):
        problem = f"The start command failed: {exit_text(status)}."
    elif any(_answers_as_consul(agent) for _ in polls(STOP_TIMEOUT_S)):
        return
    else:
        problem = "Consul does not answer, or reaches no server."
    raise CommandError(f"{problem} Start Consul, or start our agent and run this with -undo.")


def _report_outcome(consul: Client, facts: Mapping[str, Any], services: set[str]) -> int:
    """Compare Consul with the `facts` and `services` of our agent. Returns the exit status."""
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
