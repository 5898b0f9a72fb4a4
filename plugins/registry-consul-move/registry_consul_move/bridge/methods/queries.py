"""`PreparedQuery`: stores and executes prepared queries."""

from typing import Any

from .call import Call, CallError, Methods

methods = Methods()


@methods.add("PreparedQuery.Apply")
async def apply(call: Call) -> Any:
    query_id = call.text("Query.ID")
    match call.text("Op"):
        case "create":
            return (await call.send("POST", "/v1/query", body=call.body("Query"))).value()["ID"]
        case "update":
            await call.send("PUT", "/v1/query/", query_id, body=call.body("Query"))
        case "delete":
            await call.send("DELETE", "/v1/query/", query_id)
        case other:
            raise CallError(f"Unknown prepared query operation: {other[:100]}")
    return query_id


@methods.add("PreparedQuery.List")
async def list_queries(call: Call) -> Any:
    return await (await call.get("/v1/query")).listing("Queries")


# These methods report a missing query as an error, which the client agent recognizes by its text.


@methods.add("PreparedQuery.Get")
async def get(call: Call) -> Any:
    reply = await call.send("GET", "/v1/query/", call.text("QueryID"))
    return {"Queries": reply.value(), **reply.meta}


@methods.add("PreparedQuery.Explain")
async def explain(call: Call) -> Any:
    reply = await call.send("GET", "/v1/query/", call.text("QueryIDOrName") + "/explain")
    return reply.meta | reply.value()


@methods.add("PreparedQuery.Execute")
async def execute(call: Call) -> Any:
    parameters = {
        "limit": str(call.argument("Limit", int)),
        "connect": str(call.argument("Connect", bool)),
        "agent": call.text("Agent.Node"),
        "ip": call.text("Source.Ip"),
    }
    name = call.text("QueryIDOrName") + "/execute"
    reply = await call.send("GET", "/v1/query/", name, parameters.items())
    return reply.meta | await reply.struct("Nodes")
