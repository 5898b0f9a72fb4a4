"""Commands about the agent and its cluster: members, info, join, leave, reload, monitor."""

import re
import sys
from typing import Any

from registry import version_in_build
from registry.api_objects.agent import ReloadObject
from registry.cli.command import (
    FORMAT,
    PARTITION_FLAG,
    CommandError,
    Invocation,
    UsageError,
    command,
    fails_as,
    validate_pattern,
)
from registry.cli.lost_writes import is_lost_write
from registry.cli.output import STATUS_NAMES, print_json, table, warn
from registry.cli.processes import ended_by_signals
from registry.cli.responses import decode
from registry.client import key_path
from registry.errors import RegistryError
from registry.values.text.goflags import Flag, switch

ALL_SEGMENTS = "_all"


@command(
    "members [options]",
    switch("detailed", "Show all tags."),
    Flag("filter", "Only members that match this filter expression.", default=""),
    FORMAT,
    Flag("segment", "Accepted for compatibility.", default=ALL_SEGMENTS),
    Flag("status", "Only members whose status matches this regular expression.", default=".*"),
    switch("wan", "List the servers of all datacenters (the WAN pool)."),
    PARTITION_FLAG,
    http="client",
    is_consuls=True,
)
def members(call: Invocation) -> int:
    """Lists the members of the cluster that an agent knows.

    Build is the version of Consul's API. While the members run different versions of the registry,
    as during an upgrade, a last column Version shows them.
    """
    validate_pattern(call["status"], "status")
    segment = call["segment"]
    parameters = {
        "wan": "1" if call["wan"] else None,
        "segment": segment,
        "filter": call["filter"] or None,
    }
    with fails_as("Error retrieving members"):
        found = call.client.get("/v1/agent/members", parameters).json() or []
    matching = [each for each in found if re.search(call["status"], STATUS_NAMES[each["Status"]])]
    if call.wants_json:
        print_json(sorted(matching, key=lambda member: member["Name"]))
        return 0 if matching else 2
    if not matching:
        return 2
    for member in matching:
        member["Tags"]["segment"] = _segment_label(member["Tags"], segment)
    # Sorting by segment puts the servers first, because their segment is "<all>".
    matching.sort(key=lambda member: (member["Tags"]["segment"], member["Name"]))
    rows = [_columns(member, detailed=call["detailed"]) for member in matching]
    versions = {_version(each) for each in found if STATUS_NAMES[each["Status"]] != "left"}
    # Add the column only for mixed versions. Scripts expect exactly Consul's table.
    if len(versions) > 1 and not call["detailed"]:
        for row, member in zip(rows, matching, strict=True):
            row["Version"] = _version(member)
    print(table([list(rows[0]), *(list(row.values()) for row in rows)]))
    return 0


def _version(member: dict[str, Any]) -> str:
    return version_in_build(member["Tags"].get("build", "")) or "consul"


def _segment_label(tags: dict[str, str], asked: str) -> str:
    if asked == ALL_SEGMENTS and tags.get("role") == "consul":
        return "<all>"
    return tags.get("segment") or "<default>"


def _columns(member: dict[str, Any], *, detailed: bool) -> dict[str, str]:
    """The cells of a member's row, by the title of their column."""
    host = member["Addr"]
    tags = member["Tags"]
    first = {
        "Node": member["Name"],
        "Address": f"[{host}]:{member['Port']}" if ":" in host else f"{host}:{member['Port']}",
        "Status": STATUS_NAMES[member["Status"]],
    }
    if detailed:
        return first | {"Tags": ",".join(f"{name}={tags[name]}" for name in sorted(tags))}
    return first | {
        "Type": "server" if tags.get("role") == "consul" else "client",
        "Build": tags.get("build", "").partition(":")[0] or "< 0.3",
        "Protocol": tags.get("vsn", ""),
        "DC": tags.get("dc", ""),
        "Segment": tags["segment"],
    }


@command("info [options]", FORMAT, http="client", is_consuls=True)
def info(call: Invocation) -> None:
    """Shows an agent's statistics, grouped by subsystem."""
    stats = call.agent_facts("Error querying agent")["Stats"]
    if call.wants_json:
        print_json(stats)
        return
    for block in sorted(stats):
        print(f"{block}:")
        for name in sorted(stats[block]):
            print(f"\t{name} = {stats[block][name]}")


@command(
    "join [options] address ...",
    switch("wan", "Join the servers of all datacenters (the WAN pool)."),
    PARTITION_FLAG,
    http="client",
    is_consuls=True,
    shown_by="members",
)
def join(call: Invocation) -> None:
    """Tells the agent to join a cluster through these addresses."""
    if not call.arguments:
        raise UsageError("At least one address to join must be specified.")
    joined = 0
    lost = None
    for address in call.arguments:
        path = key_path("/v1/agent/join", address)
        try:
            call.client.put(path, {"wan": "1" if call["wan"] else None})
        except RegistryError as error:
            warn(f"Error joining address '{address}': {error}")
            lost = error if is_lost_write(error) else lost
        else:
            joined += 1
    if lost and not joined:
        raise CommandError("Error! The outcome is unknown") from lost
    if not joined:
        raise CommandError("Failed to join any nodes.")
    print(f"Successfully joined cluster by contacting {joined} nodes.")


@command(
    "leave [options]",
    switch("restart", "Announce a restart, as SIGUSR2 does. You start the agent again."),
    http="client",
    is_consuls=True,
    shown_by="members",
)
def leave(call: Invocation) -> None:
    """Makes the agent leave the cluster and stop. Its services and sessions end at once, and a
    server gives up its vote. With -restart, the cluster keeps them all for `restart_grace`.
    """
    if call.arguments:
        raise UsageError(f"Error found unexpected args: [{' '.join(call.arguments)}]")
    with fails_as("Error leaving"):
        call.client.put("/v1/agent/leave", {"restart": call["restart"]})
    print("Stopping for a restart" if call["restart"] else "Graceful leave complete")


@command(
    "force-leave [options] name",
    switch("prune", "Remove it from the list immediately."),
    switch("wan", "The member is a server of any datacenter, named node.datacenter. Ask a server."),
    PARTITION_FLAG,
    http="client",
    is_consuls=True,
    shown_by="members",
)
def force_leave(call: Invocation) -> None:
    """Marks a failed member as left."""
    if len(call.arguments) != 1:
        raise UsageError("A single node name must be specified to force leave.")
    path = key_path("/v1/agent/force-leave", call.arguments[0])
    with fails_as("Error force leaving"):
        call.client.put(path, {"prune": call["prune"], "wan": call["wan"]})


@command("reload [options]", http="client", is_consuls=True)
def reload(call: Invocation) -> None:
    """Makes the agent read its configuration again, and lists what changed."""
    with fails_as("Error reloading"):
        answer = call.client.put("/v1/agent/reload").json()
        report = decode(answer, ReloadObject) if answer else None
    print("Configuration reload triggered")
    if report is None:  # nothing has changed, or the agent is Consul
        return
    for item in report["Items"]:
        detail = f" ({item['Detail']})" if item["Detail"] else ""
        print(f"  {item['Kind']} {item['Name']}: {item['Change']}, {item['Outcome']}{detail}")
    for warning in report.get("Warnings", []):
        warn(f"Warning! {warning}")
    if pending := report["PendingRestart"]:
        warn(f"Warning! A restart is pending for: {', '.join(pending)}")


@command(
    "monitor [options]",
    switch("log-json", "Print the lines as JSON."),
    Flag("log-level", "Lowest level to show; default INFO.", default="INFO"),
    http="client",
    is_consuls=True,
)
def monitor(call: Invocation) -> int:
    """Follows the log of the agent until interrupted."""
    parameters = {"loglevel": call["log-level"], "logjson": "true" if call["log-json"] else None}
    started = False
    try:
        with ended_by_signals():
            for chunk in call.client.stream("/v1/agent/monitor", parameters):
                started = True
                sys.stdout.buffer.write(chunk)
                sys.stdout.buffer.flush()
    except KeyboardInterrupt:
        return 0
    except RegistryError as error:
        if not started:
            raise CommandError(f"Error starting monitor: {error}") from error
    print(
        "\nRemote side ended the monitor! This usually means that the\n"
        "remote side has exited or crashed."
    )
    return 1
