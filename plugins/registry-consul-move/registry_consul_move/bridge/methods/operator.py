"""`Operator`: the servers in consensus, autopilot, and usage."""

from typing import Any, Final

from .call import Call, Methods, validated

methods = Methods()

#: The states of a gossip member, in the order of Consul's numbers for them.
_MEMBER_STATES: Final = ("none", "alive", "leaving", "left", "failed")

#: The RPC reply groups a server's autopilot fields into these structs. In our JSON they are flat.
_STATE_PARTS: Final = {
    "Server": ("ID", "Name", "Address", "NodeStatus", "Version", "Meta", "NodeType"),
    "Stats": ("LastContact", "LastTerm", "LastIndex"),
    "Health": ("Healthy", "StableSince"),
}


@methods.add("Operator.RaftGetConfiguration")
async def raft_configuration(call: Call) -> Any:
    return (await call.get("/v1/operator/raft/configuration")).value()


@methods.add("Operator.RaftRemovePeerByID", "Operator.RaftRemovePeerByAddress")
async def remove_peer(call: Call) -> Any:
    field = "ID" if call.text("ID") else "Address"
    await call.send("DELETE", "/v1/operator/raft/peer", "", [(field.lower(), call.text(field))])
    return {}


@methods.add("Operator.AutopilotGetConfiguration")
async def autopilot_settings(call: Call) -> Any:
    return (await call.get("/v1/operator/autopilot/configuration")).value()


@methods.add("Operator.AutopilotSetConfiguration")
async def set_autopilot_settings(call: Call) -> Any:
    index = call.argument("Config.ModifyIndex", int)
    cas = [("cas", str(index))] if call.argument("CAS", bool) else []
    # Avoid `call.body`, which drops zeros: a MinQuorum of 0 differs from an unset one.
    settings = call.argument("Config", dict)
    path = "/v1/operator/autopilot/configuration"
    return (await call.send("PUT", path, "", cas, body=settings)).value()


@methods.add("Operator.ServerHealth")
async def server_health(call: Call) -> Any:
    reply = await call.send("GET", "/v1/operator/autopilot/health", accept=429)
    if "json" not in reply.response.headers.get("content-type", ""):
        validated(reply.response)  # this 429 means a rate limit, not an unhealthy server
    health = reply.value()
    for server in health["Servers"]:
        state = server["SerfStatus"]
        server["SerfStatus"] = _MEMBER_STATES.index(state) if state in _MEMBER_STATES else 0
    return health


@methods.add("Operator.AutopilotState")
async def autopilot_state(call: Call) -> Any:
    state = (await call.get("/v1/operator/autopilot/state")).value()
    return state | {"Servers": {key: _nested(each) for key, each in state["Servers"].items()}}


def _nested(server: dict[str, Any]) -> dict[str, Any]:
    parts = {part: {name: server[name] for name in names} for part, names in _STATE_PARTS.items()}
    return {**parts, "State": server["Status"]}


@methods.add("Operator.Usage")
async def usage(call: Call) -> Any:
    reply = await call.get("/v1/operator/usage")
    return reply.value() | reply.meta
