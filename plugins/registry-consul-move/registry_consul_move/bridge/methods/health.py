"""`Health`: checks, and instances with their checks."""

from typing import Any

from .absent import NO_MESH, refuse
from .call import Call, CallError, Methods
from .catalog import AS_REGISTERED, service_name, tag_parameters

methods = Methods()

#: The values of `HealthFilterType`. Agents from 1.19 on leave this filtering to the server.
_ALL, _NOT_CRITICAL, _PASSING = range(3)


@methods.add("Health.NodeChecks")
async def node_checks(call: Call) -> Any:
    reply = await call.get("/v1/health/node/", call.text("Node"), AS_REGISTERED)
    return await reply.listing("HealthChecks")


@methods.add("Health.ServiceChecks")
async def service_checks(call: Call) -> Any:
    reply = await call.get("/v1/health/checks/", call.text("ServiceName"))
    return await reply.listing("HealthChecks")


@methods.add("Health.ChecksInState")
async def checks_in_state(call: Call) -> Any:
    reply = await call.get("/v1/health/state/", call.text("State"))
    return await reply.listing("HealthChecks")


@methods.add("Health.ServiceNodes")
async def service_nodes(call: Call) -> Any:
    if call.argument("Ingress", bool):
        await refuse("Health.ServiceNodes of ingress gateways", NO_MESH, call)
    path = "/v1/health/connect/" if call.argument("Connect", bool) else "/v1/health/service/"
    parameters = tag_parameters(call)
    if (wanted := call.argument("HealthFilterType", int)) == _PASSING:
        parameters.append(("passing", ""))
    elif wanted not in (_ALL, _NOT_CRITICAL):
        raise CallError(f"unknown HealthFilterType {wanted}")
    reply = await call.get(path, service_name(call), parameters)
    if wanted == _NOT_CRITICAL:
        return {"Nodes": await reply.rows(_unless_critical), **reply.meta}
    return await reply.listing("Nodes")


def _unless_critical(instance: Any) -> Any:
    is_critical = any(check["Status"] == "critical" for check in instance["Checks"])
    return None if is_critical else instance
