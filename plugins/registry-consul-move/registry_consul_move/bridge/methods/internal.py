"""`Internal`: the listings of Consul's UI, user events, and the gossip keyring."""

from typing import Any, Final

from .. import codec
from .call import Call, CallError, Methods

methods = Methods()

#: Field of an encoded user event -> the query parameter of the HTTP API that it becomes.
_EVENT_PARAMETERS: Final = {"ID": "id", "nf": "node", "sf": "service", "tf": "tag"}

_KEYRING_METHODS: Final = {"list": "GET", "install": "POST", "use": "PUT", "remove": "DELETE"}


@methods.add("Internal.NodeInfo")
async def node_info(call: Call) -> Any:
    reply = await call.get("/v1/internal/ui/node/", call.text("Node"))
    return {"Dump": [reply.value()] if reply.is_found else None, **reply.meta}


@methods.add("Internal.NodeDump")
async def node_dump(call: Call) -> Any:
    return await (await call.get("/v1/internal/ui/nodes")).listing("Dump")


@methods.add("Internal.ServiceDump")
async def service_dump(call: Call) -> Any:
    kind = call.text("ServiceKind")
    is_any_kind = not call.argument("UseServiceKind", bool)

    def of_kind(instance: dict[str, Any]) -> dict[str, Any] | None:
        return instance if is_any_kind or instance["Service"].get("Kind", "") == kind else None

    reply = await call.get("/v1/internal/ui/instances")
    return {"Nodes": await reply.rows(of_kind), **reply.meta}


@methods.add("Internal.EventFire")
async def fire_event(call: Call) -> Any:
    """Fire an event that the client agent has already encoded and given an id."""
    event = Call.decoded(call.context, call.caller, codec.as_bytes(call.text("Payload")))
    parameters = [(name, event.text(field)) for field, name in _EVENT_PARAMETERS.items()]
    payload = event.arguments.get("p")
    if not isinstance(payload, bytes):  # only some versions send MessagePack's binary type
        payload = codec.as_bytes(event.text("p"))
    reply = await call.send("PUT", "/v1/event/fire/", call.text("Name"), parameters, body=payload)
    return reply.meta


@methods.add("Internal.KeyringOperation")
async def keyring_operation(call: Call) -> Any:
    if (method := _KEYRING_METHODS.get(call.text("Operation"))) is None:
        raise CallError("Invalid keyring operation")
    parameters = [
        ("relay-factor", str(call.argument("RelayFactor", int))),
        ("local-only", str(call.argument("LocalOnly", bool))),
    ]
    body = b"" if method == "GET" else {"Key": call.text("Key")}
    reply = await call.send(method, "/v1/operator/keyring", "", parameters, body=body)
    return {"Responses": reply.value(), **reply.meta}
