"""`from-consul check`, `run` and `status`: their flags, output and exit statuses."""

from __future__ import annotations

import dataclasses
import os
import tempfile
import textwrap
from functools import cache
from typing import Any, BinaryIO

import msgspec

from registry.cli.command import (
    CLIENT_FLAGS,
    FORMAT,
    CommandError,
    Invocation,
    command,
    duration_flag,
    fails_as,
)
from registry.cli.from_consul.callers import WAIT_S
from registry.cli.from_consul.clusters import (
    AnotherRun,
    Source,
    Target,
    facts_of,
    runs_consul,
    servers_in,
)
from registry.cli.from_consul.findings import Finding, findings_of
from registry.cli.from_consul.fleet import URGENT, Agent, Stage
from registry.cli.from_consul.reach import blocked_servers
from registry.cli.from_consul.report import ACCEPT, WIDTH, report_findings, validate_findings
from registry.cli.from_consul.standing import standing_of
from registry.cli.from_consul.stopping import OldServers
from registry.cli.from_consul.survey import survey_source, survey_target
from registry.cli.from_consul.switch import WAY_BACK, Switch
from registry.cli.output import print_json, say_now, say_outline, say_styled, table
from registry.cli.processes import ended_by_signals, outliving_the_terminal
from registry.client import ApiError, Settings
from registry.errors import RegistryError
from registry.values.durations import SECOND
from registry.values.goflags import Flag, switch

#: The flags of the client that exist for the source too, and Consul's variable for each.
_VARIABLES = {
    "token": "CONSUL_HTTP_TOKEN",
    "token-file": "CONSUL_HTTP_TOKEN_FILE",
    "ca-file": "CONSUL_CACERT",
    "ca-path": "CONSUL_CAPATH",
    "client-cert": "CONSUL_CLIENT_CERT",
    "client-key": "CONSUL_CLIENT_KEY",
    "tls-server-name": "CONSUL_TLS_SERVER_NAME",
}


def consul_flags(prefix: str) -> tuple[Flag, ...]:
    return tuple(
        flag._replace(
            name=f"{prefix}-{flag.name}",
            help=f"Like -{flag.name}, for Consul. Also from {_VARIABLES[flag.name]}.",
        )
        for flag in CLIENT_FLAGS
        if flag.name in _VARIABLES
    )


SOURCE_FLAGS = consul_flags("source")

CLIENT = Flag(
    "client",
    "HTTP address of a Consul client that should test the ports of the new servers. It receives "
    "the token of its cluster. Can be repeated.",
    repeat=True,
    metavar="URL",
)


@command(
    "from-consul check [options] URL",
    FORMAT,
    ACCEPT,
    CLIENT,
    *SOURCE_FLAGS,
    http="client",
    flags_anywhere=True,
)
def check(call: Invocation) -> int:
    """Reads the Consul at URL, and reports what would not carry over and what to do about it.
    It takes a snapshot and converts it, but changes nothing. If -http-addr names one of the
    new servers, it also checks that all of them are ready.

    The exit status is 0 if `from-consul run` can begin, 2 for warnings, 3 for blockers, and
    1 if the check itself failed.

    $ registry from-consul check -http-addr=new1:8500 http://consul1:8500
    """
    source, target = _clusters(call)
    # The default address and CONSUL_HTTP_ADDR may well lead to Consul.
    if has_target := bool(call["http-addr"] or os.environ.get("REGISTRY_HTTP_ADDR")):
        _validate_target(target)
    with _scratch_file() as snapshot:
        findings = _findings(call, source, target if has_target else None, snapshot)
    return report_findings(call, findings)


@command(
    "from-consul run [options] URL",
    Flag(
        "stop-command",
        "Shell command that stops one of Consul's servers, without `consul leave`. {name} is its "
        "node name, {address} its IP address. Default: ask you to stop each server.",
        default="",
        metavar="command",
    ),
    ACCEPT,
    CLIENT,
    duration_flag("wait", "How long to wait for each client to call after the join.", WAIT_S),
    switch("ignore-differences", "Switch even if the new servers answer differently."),
    switch("trust-copy", "Confirm that no old server was started since an earlier run's copy."),
    *SOURCE_FLAGS,
    http="client",
    flags_anywhere=True,
)
def run(call: Invocation) -> int:
    """Switches from the Consul servers at URL to the new servers at -http-addr. It stops the old
    servers, restores their snapshot, compares the answers, and joins the new servers to the
    pool of Consul's client agents. Writes pause for a few seconds.

    The exit status is 0 when all clients have called the new servers, and 2 if only some have.
    The command keeps running if its terminal is closed.

    After an error or an interruption, run the same command again. Read `registry docs
    from-consul` first.

    $ registry from-consul run -http-addr=new1:8500 \\
    $     -stop-command='ssh {address} sudo systemctl disable --now consul' \\
    $     http://consul1:8500
    """
    source, target = _clusters(call)
    _validate_target(target)
    with outliving_the_terminal(), ended_by_signals():
        return _switch(call, source, target)


def _switch(call: Invocation, source: Source, target: Target) -> int:
    with OldServers(call["stop-command"]) as old, _scratch_file() as snapshot:

        @cache
        def validate() -> None:
            say_outline("Checking both clusters")
            validate_findings(call, _findings(call, source, target, snapshot))

        switching = Switch(
            source,
            target,
            old,
            validate=validate,
            ignores_differences=call["ignore-differences"],
            trusts_copy=call["trust-copy"],
            snapshot=snapshot,
            wait_s=call["wait"] / SECOND,
        )
        try:
            is_complete = switching.run()
        except (CommandError, RegistryError, OSError, KeyboardInterrupt) as error:
            if isinstance(error, AnotherRun) or not switching.has_way_back:
                raise
            raise CommandError(f"{str(error) or 'Interrupted.'}\n{WAY_BACK}") from error
    say_now(
        "The switch is complete.\n"
        if is_complete
        else "The new servers take the writes, but may not serve every client: see above.\n"
        "To go back without losing those writes, use `registry to-consul`.\n"
    )
    say_styled("Now make sure that Consul's servers never start again.", "1;33")
    say_now(
        "If they do, clients may write to them, and those writes are lost. On each old server:\n"
        "  1. systemctl disable --now consul\n"
        "  2. Rename the directory raft in Consul's data directory.\n"
        "Next: registry from-consul status"
    )
    return 0 if is_complete else 2


@command("from-consul status [options]", FORMAT, http="client")
def status(call: Invocation) -> int:
    """Shows which agents of the pool still run Consul, when each has last called the new servers,
    and what to do next. Use Consul's management token.

    The exit status is 0 if no agent runs Consul, and 2 if some do or the switch is not complete.
    It is 3 if writes are frozen, a client does not call, or a Consul server is alive beside the
    new servers, and 1 if the command itself failed.
    """
    call.validate_argument_count(0)
    with fails_as("Error retrieving members"):
        try:
            standing = standing_of(call.client)
        except ApiError as error:
            if error.status != 403:
                raise
            raise CommandError(
                f"The token is denied ({error.text.strip()}). A switch replaces the tokens of the "
                "new servers while writes are frozen: ask again with Consul's token."
            ) from error
    stage, agents = standing.stage, standing.agents
    if call.wants_json:
        advice = " ".join(standing.lines)
        print_json(msgspec.to_builtins({"Stage": stage, "Next": advice, "Agents": agents}))
    else:
        if rows := [_row(each) for each in agents if each.program == "consul"]:
            head = ("Node", "Address", "Type", "Consul", "Status", "Last call")
            print(
                table([head, *rows]), f"{len(rows)} of {len(agents)} agents run Consul.", sep="\n\n"
            )
        for line in standing.lines:
            print(textwrap.fill(line, WIDTH, break_on_hyphens=False))
    return 0 if stage is Stage.DONE else 3 if stage in URGENT else 2


def _row(agent: Agent) -> tuple[str, ...]:
    last = "-" if agent.last_calls is None else "none"
    if agent.last_calls:
        server, age_s = min(agent.last_calls.items(), key=lambda each: each[1])
        last = f"{age_s:.0f} s ago, to {server}"
    return agent.name, agent.address, agent.role, agent.version, agent.status, last


def consul_settings(call: Invocation, prefix: str) -> Settings:
    """Read the argument URL and the `consul_flags`."""
    given: dict[str, Any] = {
        name.replace("-", "_"): call[f"{prefix}-{name}"] or os.environ.get(variable, "")
        for name, variable in _VARIABLES.items()
    }
    if given["token"] and (call[f"{prefix}-token"] or not given["token_file"]):
        # A client prefers a file to a token, even the file that the environment names.
        given["token_file"] = call[f"{prefix}-token-file"] or os.devnull
    return Settings(call.only_argument("URL"), **given)


def _clusters(call: Invocation) -> tuple[Source, Target]:
    settings = consul_settings(call, "source")
    with fails_as("Error connecting to Consul"):
        source = Source(settings)
    return source, Target(call.client.settings, settings)


def _validate_target(target: Target) -> None:
    with fails_as("Error querying the new servers (-http-addr)"):
        facts = facts_of(target)
    if runs_consul(facts):
        raise CommandError(f"{target.url} is not one of the new servers. Name one with -http-addr.")


def _scratch_file() -> BinaryIO:
    """A snapshot has all tokens. A file without a name is gone even after SIGKILL."""
    return tempfile.TemporaryFile()


def _findings(
    call: Invocation, source: Source, target: Target | None, snapshot: BinaryIO
) -> list[Finding]:
    with fails_as("Error reading Consul"):
        old = survey_source(source, snapshot)
    with fails_as("Error reading the new servers"):
        new = survey_target(target) if target else None
    if new is not None:
        servers = servers_in(new.members, of_consul=False)
        with fails_as("Error asking Consul's clients"):
            blocked = blocked_servers(source.client, call["client"], old.members, servers)
        new = dataclasses.replace(new, blocked=blocked)
    return findings_of(old, new)
