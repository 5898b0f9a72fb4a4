"""Reads nodes, services and checks from request bodies, alone and in catalog registrations."""

from typing import Any

from registry.config.definition_rules import expectation_error
from registry.http.api import ApiRequest
from registry.http.schemas.body_readers import (
    BodyError,
    fields_of,
    ignore_unknown,
    read_body,
    record,
    text,
    unless_empty,
    unsigned,
)
from registry.http.schemas.mesh_bodies import CONNECT_KIND, PROXY_KIND
from registry.state.catalog.commands import Deregister, Register
from registry.values.catalog import Check, CheckSpec, Locality, Node, Service, ServicePort
from registry.values.fields.decoder import ListKind, Member, ObjectKind

_LOCALITY_KIND = unless_empty(Locality)
NODE_KIND = record(Node, locality=_LOCALITY_KIND)

_SERVICE_FIELDS = {
    **fields_of(
        Service,
        "node",
        "name",
        "adjusted",
        ports=unless_empty(tuple[ServicePort, ...]),
        locality=_LOCALITY_KIND,
        proxy=PROXY_KIND,
        connect=CONNECT_KIND,
        content_hash=text,
        datacenter=text,
    ),
    "service": Member("name", text, "Service"),
}


def _service(content_hash: str = "", datacenter: str = "", **given: Any) -> Service:
    """Build a service. Ignore `ContentHash` and `Datacenter`, which clients copy from responses."""
    return Service(**given)


def _definition(**given: Any) -> CheckSpec:
    spec = CheckSpec(**given)
    if reason := expectation_error(spec):
        raise BodyError(reason)
    return spec


SERVICE_KIND = ObjectKind(_SERVICE_FIELDS, _service)
_DEFINITION_KIND = ObjectKind(
    fields_of(CheckSpec, output_max_size=unsigned), _definition, ignores=ignore_unknown
)
CHECK_KIND = ObjectKind(fields_of(Check, "shows_credentials", definition=_DEFINITION_KIND), Check)

REGISTER_FIELDS = fields_of(
    Register,
    "keep_node_details",
    locality=_LOCALITY_KIND,
    service=SERVICE_KIND,
    check=CHECK_KIND,
    checks=ListKind(CHECK_KIND),
    token=text,
    create_index=unsigned,
    modify_index=unsigned,
)
DEREGISTER_FIELDS = fields_of(
    Deregister,
    datacenter=text,
    address=text,  # accepted but unused: a node is identified by its name
    token=text,
)


async def read_registration(request: ApiRequest) -> Register:
    """Read a registration from the body. The datacenter defaults to that of the request."""
    given = await read_body(request, REGISTER_FIELDS, "RegisterRequest")
    for unused in ("token", "create_index", "modify_index"):
        given.pop(unused, None)
    checks = list(given.pop("checks", ()))
    if (check := given.pop("check", None)) is not None:
        checks.append(check)
    given["datacenter"] = given.get("datacenter", "").lower() or request.caller.datacenter
    given.setdefault("node", "")
    return Register(**given, checks=tuple(checks))


async def read_deregistration(request: ApiRequest) -> tuple[str, Deregister]:
    """Read a deregistration. Return its datacenter ("" for the local one) and the command."""
    given = await read_body(request, DEREGISTER_FIELDS, "DeregisterRequest")
    for unused in ("address", "token"):
        given.pop(unused, None)
    return given.pop("datacenter", ""), Deregister(**{"node": "", **given})
