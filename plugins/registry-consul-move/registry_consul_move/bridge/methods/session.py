"""`Session`: the owners of locks."""

from typing import Any

from registry.values.catalog import SERF_CHECK_ID

from .call import Call, CallError, Methods

methods = Methods()


@methods.add("Session.Apply")
async def apply(call: Call) -> Any:
    """Create a session and return its id, or destroy a session and return ""."""
    operation = call.text("Op")
    scope = call.scope("Session")
    if operation == "destroy":
        await call.send("PUT", "/v1/session/destroy/", call.text("Session.ID"), scope)
        return ""
    if operation != "create":
        raise CallError(f"Invalid session operation {operation[:100]!r}")
    # The client has applied the defaults. Send empty fields too, or the API would apply them again.
    body = {"Node": "", "LockDelay": 0, **call.body("Session"), **_checks(call)}
    return (await call.send("PUT", "/v1/session/create", "", scope, body=body)).value()["ID"]


def _checks(call: Call) -> dict[str, list[str]]:
    """Return the session's check fields, if the older `Checks` must be merged into `NodeChecks`.

    Returns {} if the API handles the two fields correctly as the client sent them.
    """
    older, newer = (
        call.argument(f"Session.{name}", list[str]) for name in ("Checks", "NodeChecks")
    )
    if older in ([], [SERF_CHECK_ID]) or not newer:
        return {"Checks": [SERF_CHECK_ID], "NodeChecks": list(dict.fromkeys(older + newer))}
    return {}


def _session_id(call: Call) -> str:
    return call.text("SessionID") or call.text("Session")  # older clients send "Session"


@methods.add("Session.Get")
async def get(call: Call) -> Any:
    return await (await call.get("/v1/session/info/", _session_id(call))).listing("Sessions")


@methods.add("Session.List")
async def list_all(call: Call) -> Any:
    return await (await call.get("/v1/session/list")).listing("Sessions")


@methods.add("Session.NodeSessions")
async def node_sessions(call: Call) -> Any:
    return await (await call.get("/v1/session/node/", call.text("Node"))).listing("Sessions")


@methods.add("Session.Renew")
async def renew(call: Call) -> Any:
    reply = await call.send("PUT", "/v1/session/renew/", _session_id(call), accept=404)
    return await reply.listing("Sessions")
