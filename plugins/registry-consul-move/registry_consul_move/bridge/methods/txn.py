"""`Txn`: transactions."""

from typing import Any

from .call import Call, Methods, validated

methods = Methods()


@methods.add("Txn.Apply", "Txn.Read")
async def run(call: Call) -> Any:
    body = [_operation(call, each) for each in call.argument("Ops", list[dict[str, Any]])]
    reply = await call.send("PUT", "/v1/txn", body=body, accept=409)
    if reply.response.headers.get("content-type") != "application/json":
        validated(reply.response)  # the request has failed as a whole, not an operation
    return reply.meta | await reply.struct("Results")


def _operation(call: Call, given: dict[str, Any]) -> Any:
    """Convert an operation for the API. Only KV operations differ: their fields are flattened."""
    operation = call.to_json(given)
    match operation:
        case {"KV": dict(kv)} if isinstance(entry := kv.pop("DirEnt", {}), dict):
            index = entry.pop("ModifyIndex", 0)
            kv.update({"Key": "", **entry}, **({"Index": index} if index else {}))
    return operation
