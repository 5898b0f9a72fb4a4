"""`operator`: shows and changes the Raft configuration, the log engine and autopilot."""

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, TypedDict

from registry.api_objects.operator import (
    FinishObject,
    LogStatusObject,
    MigrationObject,
    RaftConfigurationObject,
    RaftServerObject,
    VerdictObject,
)
from registry.cli.command import FORMAT, CommandError, Invocation, command, duration, fails_as
from registry.cli.output import print_json, table
from registry.cli.responses import decode
from registry.client import ApiError, Response
from registry.errors import RegistryError
from registry.values.text.goflags import Flag, boolean, switch, unsigned

NO_CLIENT = "Error initializing client"

AUTOPILOT_PATH = "/v1/operator/autopilot/configuration"
FINISH_PATH = "/v1/operator/finish-upgrade"
LOG_PATH = "/v1/operator/log"
STOP_PATH = "/v1/operator/ok-to-stop"


class _Progress(TypedDict):
    """A server's last index, and by how many entries it trails the leader; None if not known."""

    LastIndex: int | None
    TrailsLeaderBy: int | None


@command(
    "operator raft list-peers [options]",
    switch("detailed", "Show each server's replication progress; needs a leader."),
    FORMAT,
    no_client=NO_CLIENT,
    is_consuls=True,
)
def list_peers(call: Invocation) -> None:
    """Lists the servers in the Raft configuration, with the leader and the voters. If a log engine
    replaces Raft, its state follows on standard error: on a terminal, or if the engine fails.
    So do each server's problem with the engine, and warnings about its set-up.
    """
    with fails_as("Error getting peers: Failed to retrieve raft configuration"):
        answer = call.client.get("/v1/operator/raft/configuration")
        servers = decode(answer.json(), RaftConfigurationObject)["Servers"]
    progress: dict[str, _Progress] = {}
    if call["detailed"]:
        state = _autopilot_state(call)
        progress = {server["ID"]: _progress(state, server["ID"]) for server in servers}
    if call.wants_json:
        print_json([{**server, **progress.get(server["ID"], {})} for server in servers])
    else:
        print(_peer_table(servers, progress))
    sys.stdout.flush()
    with suppress(RegistryError):  # Consul's agents lack the endpoint
        log = decode(call.client.get(LOG_PATH).json(), LogStatusObject)
        _describe_engine(log)
        has_leader = any(server["Leader"] for server in servers)
        is_known = has_leader and log["Engine"] != "raft"
        _describe_conditions(log, _autopilot_state(call)["Servers"].values() if is_known else ())


def _progress(state: Any, server_id: str) -> _Progress:
    server, leader = (state["Servers"].get(each) for each in (server_id, state["Leader"]))
    if server is None or leader is None or leader is server:
        return {"LastIndex": server and server["LastIndex"], "TrailsLeaderBy": None}
    behind = max(0, leader["LastIndex"] - server["LastIndex"])
    return {"LastIndex": server["LastIndex"], "TrailsLeaderBy": behind}


def _peer_table(servers: Iterable[RaftServerObject], progress: Mapping[str, _Progress]) -> str:
    """Format the servers. `progress`, by server id, adds two columns unless it is empty."""
    rows = [["Node", "ID", "Address", "State", "Voter", "RaftProtocol"]]
    if progress:
        rows[0] += ["Commit Index", "Trails Leader By"]
    for server in servers:
        state = "leader" if server["Leader"] else "follower"
        voter = "true" if server["Voter"] else "false"
        version = server["ProtocolVersion"] or "<=1"
        rows.append([server["Node"], server["ID"], server["Address"], state, voter, version])
        if progress:
            index = progress[server["ID"]]["LastIndex"]
            behind = progress[server["ID"]]["TrailsLeaderBy"]
            commits = f"{behind} commit{'' if behind == 1 else 's'}"
            rows[-1] += ["-" if index is None else str(index), "-" if behind is None else commits]
    return table(rows)


def _describe_engine(log: LogStatusObject) -> None:
    """Print the state of an external log engine on stderr, if it fails or stderr is a terminal.

    So while the engine works, scripts get the same output as with Raft.
    """
    if log["Engine"] != "raft" and (sys.stderr.isatty() or not log["Available"]):
        state = "available." if log["Available"] else f"unavailable: {log['Problem']}"
        if log.get("Name") == "" and log["Problem"]:
            state = f"not in use yet: {log['Problem']}"
        if not log.get("Serving", True):
            state = f"not usable for this server, which has stopped answering: {log['Problem']}"
        print(
            f"\nThe log engine {log['Engine']} is {state}\n"
            "It stores each write and decides which voter leads, so one voter is enough.",
            file=sys.stderr,
        )


def _describe_conditions(log: LogStatusObject, servers: Iterable[Any]) -> None:
    """Print each server's problem with the log engine, and each distinct warning, on stderr."""
    warnings = list(log.get("Warnings", ()))
    for server in servers:
        if condition := server.get("LogEngine"):
            warnings += condition["Warnings"]
            if problem := condition["Problem"]:
                print(f"{server['Name']} cannot use the log engine: {problem}", file=sys.stderr)
    for warning in dict.fromkeys(warnings):
        print(f"Warning: {warning}", file=sys.stderr)


@command(
    "operator raft remove-peer [options]",
    Flag("address", "Address of the server, ip:port.", default=""),
    Flag("id", "Raft ID of the server.", default=""),
    no_client=NO_CLIENT,
    is_consuls=True,
    shown_by="operator raft list-peers",
)
def remove_peer(call: Invocation) -> None:
    """Removes a dead server from the Raft configuration. To remove a running server, use
    registry leave on it.
    """
    server_id = call["id"]
    address = call["address"]
    if server_id and address:
        raise CommandError("Error removing peer: cannot give both an address and id")
    if not server_id and not address:
        raise CommandError(
            "Error removing peer: an address or id is required for the peer to remove"
        )
    flag = "id" if server_id else "address"
    with fails_as("Error removing peer"):
        call.client.delete("/v1/operator/raft/peer", {flag: call[flag]})
    print(f'Removed peer with {flag} "{call[flag]}"')


@command(
    "operator raft transfer-leader [options]",
    Flag("id", "Raft ID of the new leader; by default, the cluster chooses.", default=""),
    no_client=NO_CLIENT,
    is_consuls=True,
    shown_by="operator raft list-peers",
)
def transfer_leader(call: Invocation) -> None:
    """Makes another server the leader, for example before the current one is stopped."""
    with fails_as("Error transferring leadership"):
        call.client.request("POST", "/v1/operator/raft/transfer-leader", {"id": call["id"] or None})
    print("Success")


@command(
    "operator migrate [options]",
    Flag("to", "raft, or a log engine such as postgres or etcd.", default="", metavar="name"),
    no_client=NO_CLIENT,
    shown_by="operator raft list-peers",
)
def migrate(call: Invocation) -> int:
    """Moves the replicated log of the running cluster to another engine. All servers must run, with
    the plugin of that engine and settings for the same database. The engine then receives all
    writes, tokens included.

    It is safe to repeat the command. The exit status is 2 if the cluster has moved, but a server
    has not followed yet.
    """
    if not (to := call["to"]):
        raise CommandError("Error migrating: -to is required, for example -to=postgres or -to=raft")
    with fails_as("Error migrating"):
        # Read the old engine first. If the leader changes, the move request may be repeated, and
        # its answer would then name the wrong old engine.
        former = decode(call.client.get(LOG_PATH).json(), LogStatusObject)
        if former["Engine"] != to:
            print(
                f"Checking all servers, then moving from {former['Engine']} to {to}...", flush=True
            )
        done = decode(call.client.put("/v1/operator/migrate", {"to": to}).json(), MigrationObject)
    name = f', under the name "{done["Name"]}"' if done["Name"] else ""
    print(f"The log is {'already' if former['Engine'] == to else 'now'} on {to}{name}.")
    if behind := ", ".join(done["ServersBehind"]):
        print(f"These servers have not confirmed it: {behind}. Repeat this command to ask again.")
    else:
        print("All servers use it.")
    if former["Name"] not in ("", done["Name"]):
        when = "Once they have, you may" if behind else "You may now"
        print(f'{when} delete the old log "{former["Name"]}" from {former["Engine"]}.')
    return 2 if behind else 0


@command(
    "operator take-over [options]",
    switch("force", "Take over even if other servers are alive. They stop answering."),
    http="client",
)
def take_over(call: Invocation) -> int:
    """Makes the server at -http-addr take over its cluster's log in PostgreSQL or etcd. Use it if
    the cluster's servers are gone for good, and this server's log asks for it. The former servers
    stop answering if they return.

    It refuses while other servers are alive in the engine. With access control it needs the token
    acl.tokens.agent_recovery of that server.
    """
    with fails_as("Error taking over"):
        try:
            call.client.put("/v1/agent/take-over", {"force": call["force"]})
        except ApiError as error:
            # Name the token that is needed. A server that is not serving a cluster cannot look up
            # tokens, so it denies even a management token.
            if error.status == 403 or error.is_leaderless:
                raise CommandError(
                    "Error taking over: the server does not accept this token. Without a cluster "
                    "it knows only its acl.tokens.agent_recovery: pass that as -token. If it has "
                    "none, set one and restart it."
                ) from error
            raise
    print("This server has taken over the log. It serves as soon as it has loaded the state.")
    return 0


@command(
    "operator ok-to-stop [options] NODE",
    FORMAT,
    no_client=NO_CLIENT,
    flags_anywhere=True,
    is_read=True,
)
def ok_to_stop(call: Invocation) -> int:
    """Tells whether the cluster keeps accepting writes if the agent NODE stops now, and why. The
    leader asks all servers for this. It also warns of certificates that expire soon.

    The exit status is 0 for yes, 2 for no, and 1 for an error such as an unknown node.

    $ registry operator ok-to-stop server-1 && systemctl stop registry
    """
    node = call.only_argument("NODE")
    with fails_as("Error querying the cluster"):
        answer = call.client.request("GET", STOP_PATH, {"node": node}, accept=(200, 409))
        found = decode(answer.json(), VerdictObject)
    if call.wants_json:
        print_json(found)
    else:
        print(f"Yes, {node} can be stopped." if found["OK"] else f"No, do not stop {node} now.")
        for line in (*found["Reasons"], *(f"Warning: {each}" for each in found["Warnings"])):
            print(f"  {line}")
    return 0 if found["OK"] else 2


@command(
    "operator finish-upgrade [options]",
    switch("force", "Finish despite old client agents and the problems that it names."),
    no_client=NO_CLIENT,
)
def finish_upgrade(call: Invocation) -> int:
    """Finishes an upgrade, and turns on the features that need the new format of the data. Until
    then you can go back to the old version, one agent at a time. Afterwards you cannot.

    All servers must run the new version. Run the command in each datacenter, and in the primary
    datacenter last. It is safe to repeat it. `registry docs upgrade` has all steps.

    The exit status is 2 if the upgrade stays open for a reason that -force would overrule.
    """
    with fails_as("Error finishing the upgrade"):
        query = {"force": "true" if call["force"] else None}
        answer = call.client.request("PUT", FINISH_PATH, query, accept=(200, 412))
        done = decode(answer.json(), FinishObject)
    if not done["Finished"]:
        print("The upgrade stays open:", *done["Objections"], sep="\n  ")
        print("Correct that while you can still go back, or repeat this command with -force.")
        return 2
    for each in done["Objections"]:
        print(f"Warning: {each}")
    is_raised = done["Level"] > done["FormerLevel"]
    outcome = "The upgrade is finished" if is_raised else "No upgrade is open"
    print(f"{outcome}. The data has feature level {done['Level']}.")
    return 0


def _duration_text(value: str) -> str:
    """Return the text unchanged after checking that it is a valid duration."""
    duration(value)
    return value


#: One flag for each setting of autopilot, in the order of the output.
_SETTING_FLAGS = (
    Flag(
        "cleanup-dead-servers",
        "Remove dead servers when a new one joins; =false keeps them.",
        boolean,
    ),
    Flag(
        "last-contact-threshold",
        "A server with no leader contact for this long is unhealthy.",
        _duration_text,
        metavar="duration",
    ),
    Flag(
        "max-trailing-logs",
        "A server that is this many entries behind is unhealthy.",
        unsigned,
    ),
    Flag(
        "min-quorum",
        "Keep dead servers if fewer voters would remain; initially bootstrap_expect.",
        unsigned,
    ),
    Flag(
        "server-stabilization-time",
        "How long a new server must be healthy before it votes.",
        _duration_text,
        metavar="duration",
    ),
    Flag("redundancy-zone-tag", "Stored, but has no effect."),
    Flag("disable-upgrade-migration", "Stored, but has no effect.", boolean),
    Flag("upgrade-version-tag", "Stored, but has no effect."),
)
#: Flag -> setting: "min-quorum" -> "MinQuorum".
_SETTINGS = {flag.name: flag.name.title().replace("-", "") for flag in _SETTING_FLAGS}


@command(
    "operator autopilot state [options]",
    FORMAT,
    no_client=NO_CLIENT,
    is_consuls=True,
)
def autopilot_state(call: Invocation) -> None:
    """Shows the health and the role of each server, and how many failures can be tolerated."""
    state = _autopilot_state(call)
    if call.wants_json:
        print_json(state)
        return
    _print_fields(state, ("Healthy", "Failure Tolerance", "Optimistic Failure Tolerance", "Leader"))
    print("Voters:", *state["Voters"], sep="\n   ")
    print("Servers:")
    for server_id, server in sorted(state["Servers"].items()):
        print(f"   {server_id}")
        _print_fields(server, _SERVER_TITLES, indent=6, width=17)


_SERVER_TITLES = (
    *("Name", "Address", "Version", "Status", "Node Type", "Node Status", "Healthy"),
    *("Last Contact", "Last Term", "Last Index"),
)


def _print_fields(data: Any, titles: Sequence[str], indent: int = 0, width: int = 30) -> None:
    """Print one line per title, with the field of that name: "Last Index" shows `LastIndex`."""
    for title in titles:
        value = data[title.replace(" ", "")]
        text = json.dumps(value) if isinstance(value, bool) else value
        print(f"{'':{indent}}{title + ':':{width}}{text}")


def _autopilot_state(call: Invocation) -> Any:
    with fails_as("Error querying Autopilot state"):
        return call.client.get("/v1/operator/autopilot/state").json()


@command("operator autopilot get-config [options]", FORMAT, no_client=NO_CLIENT, is_consuls=True)
def get_config(call: Invocation) -> None:
    """Shows the settings for new and dead servers."""
    settings = _autopilot(call).json()
    if call.wants_json:
        print_json(settings)
        return
    for name in _SETTINGS.values():
        value = settings[name]
        if isinstance(value, bool):
            value = "true" if value else "false"
        print(f'{name} = "{value}"' if name.endswith("Tag") else f"{name} = {value}")


def _autopilot(call: Invocation) -> Response:
    with fails_as("Error querying Autopilot configuration"):
        return call.client.get(AUTOPILOT_PATH)


@command(
    "operator autopilot set-config [options]",
    *_SETTING_FLAGS,
    no_client=NO_CLIENT,
    is_consuls=True,
    shown_by="operator autopilot get-config",
)
def set_config(call: Invocation) -> int:
    """Changes the given settings and keeps the others."""
    response = _autopilot(call)
    settings = response.json()
    # This header names a setting whose value is only a default. Do not store that value.
    settings.pop(response.headers.get("x-registry-default"), None)
    settings |= {_SETTINGS[flag]: call[flag] for flag in _SETTINGS if flag in call.flags.given}
    with fails_as("Error setting Autopilot configuration"):
        # Check-and-set: another client may have changed the settings in between.
        parameters = {"cas": settings["ModifyIndex"]}
        done = call.client.put(AUTOPILOT_PATH, parameters, json_body=settings).json()
    if not done:
        print("Configuration could not be atomically updated, please try again")
        return 1
    print("Configuration updated!")
    return 0
