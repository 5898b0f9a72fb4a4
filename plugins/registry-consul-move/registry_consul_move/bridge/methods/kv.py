"""`KVS`: keys and locks."""

from typing import Any, Final

from .. import codec
from .call import Call, CallError, Methods

methods = Methods()

#: KV operation -> (HTTP method, query parameter, field of `DirEnt` with the parameter's value).
_OPERATIONS: Final = {
    "set": ("PUT", "", ""),
    "cas": ("PUT", "cas", "ModifyIndex"),
    "lock": ("PUT", "acquire", "Session"),
    "unlock": ("PUT", "release", "Session"),
    "delete": ("DELETE", "", ""),
    "delete-cas": ("DELETE", "cas", "ModifyIndex"),
    "delete-tree": ("DELETE", "recurse", ""),
}


@methods.add("KVS.Get")
async def get(call: Call) -> Any:
    reply = await call.get("/v1/kv/", call.text("Key"))
    return await reply.listing("Entries")


@methods.add("KVS.List")
async def list_entries(call: Call) -> Any:
    reply = await call.get("/v1/kv/", call.text("Key"), [("recurse", "")])
    return await reply.listing("Entries")


@methods.add("KVS.ListKeys")
async def list_keys(call: Call) -> Any:
    parameters = [("keys", ""), ("separator", call.text("Seperator"))]  # Consul's spelling
    reply = await call.get("/v1/kv/", call.text("Prefix"), parameters)
    return await reply.listing("Keys")


@methods.add("KVS.Apply")
async def apply(call: Call) -> Any:
    if (operation := call.text("Op")) not in _OPERATIONS:
        raise CallError(f"Invalid KVS operation {operation[:100]!r}")
    method, parameter, field = _OPERATIONS[operation]
    parameters = [("flags", str(call.argument("DirEnt.Flags", int))), *call.scope("DirEnt")]
    if parameter:
        parameters.append((parameter, str(call.argument("DirEnt", dict).get(field, ""))))
    value = codec.as_bytes(call.text("DirEnt.Value"))
    reply = await call.send(method, "/v1/kv/", call.text("DirEnt.Key"), parameters, body=value)
    return reply.value()
