"""`catalog datacenters`, `nodes` and `services`."""

from typing import Any

from registry.cli.command import FORMAT, Invocation, command, fails_as
from registry.cli.output import one_line, print_json, table, warn
from registry.client import key_path
from registry.values.text.goflags import Flag, pairs_flag, switch

NODE_META = pairs_flag("node-meta", "Only nodes with this metadata; repeatable.")
PEER = Flag("peer", "Sent to the agent, which does not support peering.", default="")


def _get(call: Invocation, what: str, path: str, parameters: dict[str, Any]) -> Any:
    with fails_as(f"Error listing {what}"):
        return call.client.get(path, parameters).json()


def _node_meta(call: Invocation) -> list[str]:
    return [f"{name}:{value}" for name, value in call["node-meta"]]


@command("catalog datacenters [options]", FORMAT, is_consuls=True)
def datacenters(call: Invocation) -> None:
    """Lists the known datacenters, nearest first."""
    call.validate_argument_count(0)
    names = _get(call, "datacenters", "/v1/catalog/datacenters", {})
    if call.wants_json:
        print_json(names)
        return
    for name in names:
        print(name)


@command(
    "catalog nodes [options]",
    switch("detailed", "Show addresses and metadata too."),
    Flag("filter", "Only nodes that match this filter expression.", default=""),
    FORMAT,
    Flag("near", "Sort by distance from this node; _agent: from the agent.", default=""),
    NODE_META,
    PEER,
    Flag("service", "Only nodes that run this service.", default=""),
    is_consuls=True,
)
def nodes(call: Invocation) -> None:
    """Lists the nodes in the catalog, or only those that match."""
    call.validate_argument_count(0)
    parameters = {
        "near": call["near"] or None,
        "filter": call["filter"] or None,
        "node-meta": _node_meta(call),
        "peer": call["peer"] or None,
    }
    if call["service"]:
        path = key_path("/v1/catalog/service", call["service"])
        found = _get(call, "nodes for service", path, parameters)
    else:
        found = _get(call, "nodes", "/v1/catalog/nodes", parameters)
    if call.wants_json:
        print_json(found)
        return
    if not found:
        warn("No nodes match the given query - try expanding your search.")
        return
    rows = [["Node", "ID", "Address", "DC"]]
    if call["detailed"]:
        rows[0] += ["TaggedAddresses", "Meta"]
    # With -service, a node is listed once for each instance that it runs.
    rows += [_node_row(node, detailed=call["detailed"]) for node in found]
    print(table(rows))


def _node_row(node: dict[str, Any], *, detailed: bool) -> list[str]:
    identifier = node["ID"] if detailed else node["ID"].partition("-")[0]
    row = [node["Node"], identifier, node["Address"], node["Datacenter"]]
    if detailed:
        meta = node.get("Meta") or node.get("NodeMeta")
        row += [_pairs_text(node.get("TaggedAddresses")), _pairs_text(meta)]
    return row


def _pairs_text(pairs: dict[str, str] | None) -> str:
    return ", ".join(f"{name}={value}" for name, value in sorted((pairs or {}).items()))


@command(
    "catalog services [options]",
    FORMAT,
    Flag("node", "Only services of this node (name or id).", default=""),
    NODE_META,
    PEER,
    switch("tags", "Show each service's tags."),
    is_consuls=True,
)
def services(call: Invocation) -> None:
    """Lists the services in the catalog, or only those that match."""
    call.validate_argument_count(0)
    if call["node"]:
        tags_by_name = _services_of_node(call)
    else:
        parameters = {"node-meta": _node_meta(call), "peer": call["peer"] or None}
        tags_by_name = _get(call, "services", "/v1/catalog/services", parameters)
    if call.wants_json:
        print_json({name: sorted(set(tags)) for name, tags in sorted(tags_by_name.items())})
        return
    if not tags_by_name:
        warn("No services match the given query - try expanding your search.")
        return
    if call["tags"]:
        rows = [[name, ",".join(sorted(tags))] for name, tags in sorted(tags_by_name.items())]
        print(table(rows, gap=6))
    else:
        print("\n".join(map(one_line, sorted(tags_by_name))))


def _services_of_node(call: Invocation) -> dict[str, list[str]]:
    path = key_path("/v1/catalog/node", call["node"])
    found = _get(call, "services for node", path, {"peer": call["peer"] or None})
    tags: dict[str, list[str]] = {}
    for service in ((found or {}).get("Services") or {}).values():
        tags.setdefault(service["Service"], []).extend(service["Tags"] or [])
    return tags
