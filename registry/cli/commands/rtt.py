"""`rtt`: the round-trip time between two nodes, from their network coordinates."""

from typing import Any

from registry.cli.command import (
    PARTITION_FLAG,
    CommandError,
    Invocation,
    UsageError,
    command,
    fails_as,
)
from registry.values.text.goflags import switch

_NOT_FOUND = 'Could not find a coordinate for node "{}"'


@command(
    "rtt [options] node1 [node2]",
    switch("wan", "Between servers of different datacenters."),
    PARTITION_FLAG,
    http="client",
    is_consuls=True,
)
def rtt(call: Invocation) -> None:
    """Estimates the round-trip time between two nodes, or between a node and the agent's own.
    With -wan nodes are named with their datacenter: name.datacenter
    """
    if not 1 <= len(call.arguments) <= 2:
        raise UsageError("One or two node names must be specified")
    names = list(call.arguments)
    find = _find_wan if call["wan"] else _find_lan
    if len(names) == 1:
        names.append(_own_name(call))
    with fails_as("Error getting coordinates"):
        first, second = find(call, names)
    pool = "WAN" if call["wan"] else "LAN"
    estimate = distance_s(first, second) * 1000
    print(f"Estimated {names[0]} <-> {names[1]} rtt: {estimate:.3f} ms (using {pool} coordinates)")


def _own_name(call: Invocation) -> str:
    config = call.agent_facts("Unable to look up agent info")["Config"]
    name: str = config["NodeName"]
    return f"{name}.{config['Datacenter']}" if call["wan"] else name


def _find_lan(call: Invocation, names: list[str]) -> list[dict[str, Any]]:
    found = call.client.get("/v1/coordinate/nodes").json()
    by_name = {entry["Node"].lower(): entry["Coord"] for entry in found}
    for name in names:
        if by_name.get(name.lower()) is None:
            raise CommandError(_NOT_FOUND.format(name))
    return [by_name[name.lower()] for name in names]


def _find_wan(call: Invocation, names: list[str]) -> list[dict[str, Any]]:
    wanted = [_split(name) for name in names]
    by_name = {
        (entry["Node"].lower(), area["Datacenter"]): entry["Coord"]
        for area in call.client.get("/v1/coordinate/datacenters").json()
        for entry in area["Coordinates"]
    }
    if any(by_name.get(name) is None for name in wanted):
        # Names the first node, even if the second is missing.
        raise CommandError(_NOT_FOUND.format(names[0]))
    return [by_name[name] for name in wanted]


def _split(name: str) -> tuple[str, str]:
    """The node name in lower case, and the datacenter."""
    node, dot, datacenter = name.partition(".")
    if not dot or "." in datacenter:
        raise CommandError("Node names must be specified as <node name>.<datacenter> with -wan")
    return node.lower(), datacenter


def distance_s(first: dict[str, Any], second: dict[str, Any]) -> float:
    """The round-trip time in seconds between two coordinates of the API."""
    # Imported here, because few commands need msgspec.
    from registry.values.coordinates import Coordinate

    one, other = (
        Coordinate(tuple(each["Vec"]), adjustment=each["Adjustment"], height=each["Height"])
        for each in (first, second)
    )
    return one.distance(other)
