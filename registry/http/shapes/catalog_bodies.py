"""Reads nodes, services and checks from request bodies, alone and in catalog registrations."""

from __future__ import annotations

from registry.http.api import ApiRequest
from registry.http.shapes.body_readers import (
    Field,
    JsonReader,
    fields_of,
    many,
    read_body,
    record,
    struct,
    text,
    unsigned,
)
from registry.http.shapes.mesh_settings import read_connect, read_proxy
from registry.state.catalog.commands import Deregister, Register
from registry.values.catalog import Check, CheckSpec, Service, ServicePort

_PORTS = many(record(ServicePort))

SERVICE_FIELDS = {
    **fields_of(
        Service,
        "node",
        "name",
        ports=JsonReader(lambda value, path: tuple(_PORTS(value, path)) or None, _PORTS.schema),
        proxy=read_proxy,
        connect=read_connect,
    ),
    "service": Field("name", text, "Service"),
}
_read_definition = struct(CheckSpec, fields_of(CheckSpec, output_max_size=unsigned), lenient=True)
CHECK_FIELDS = fields_of(Check, definition=_read_definition)

_read_check = struct(Check, CHECK_FIELDS)

REGISTER_FIELDS = fields_of(
    Register,
    "keep_node_details",
    service=struct(Service, SERVICE_FIELDS),
    check=_read_check,
    checks=many(_read_check),
    token=text,
    create_index=unsigned,
    modify_index=unsigned,
)
DEREGISTER_FIELDS = fields_of(
    Deregister,
    datacenter=text,
    address=text,  # accepted but unused: the node's name identifies it
    token=text,
)


async def read_registration(request: ApiRequest) -> Register:
    """Read a registration from the body. The datacenter defaults to this agent's."""
    given = await read_body(request, REGISTER_FIELDS, "RegisterRequest")
    for unused in ("token", "create_index", "modify_index"):
        given.pop(unused, None)
    checks = list(given.pop("checks", ()))
    if (check := given.pop("check", None)) is not None:
        checks.append(check)
    given["datacenter"] = given.get("datacenter") or request.agent.datacenter
    given.setdefault("node", "")
    return Register(**given, checks=tuple(checks))


async def read_deregistration(request: ApiRequest) -> tuple[str, Deregister]:
    """Read a deregistration. Return its datacenter ("" for the local one) and the command."""
    given = await read_body(request, DEREGISTER_FIELDS, "DeregisterRequest")
    for unused in ("address", "token"):
        given.pop(unused, None)
    return given.pop("datacenter", ""), Deregister(**{"node": "", **given})
