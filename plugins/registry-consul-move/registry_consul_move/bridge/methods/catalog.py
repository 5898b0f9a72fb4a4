"""`Catalog`: nodes and services, and the writes of anti-entropy."""

import json
from typing import Any

from .call import Call, CallError, Methods

methods = Methods()

#: Makes the API return records exactly as they were written. Otherwise a client's anti-entropy
#: would register them again and again.
AS_REGISTERED = (("null-tags", ""),)


@methods.add("Catalog.Register")
async def register(call: Call) -> Any:
    await call.send("PUT", "/v1/catalog/register", body=call.whole_body())
    return {}


@methods.add("Catalog.Deregister")
async def deregister(call: Call) -> Any:
    await call.send("PUT", "/v1/catalog/deregister", body=call.whole_body())
    return {}


@methods.add("Catalog.ListDatacenters")
async def list_datacenters(call: Call) -> Any:
    return (await call.get("/v1/catalog/datacenters")).value()


@methods.add("Catalog.ListNodes")
async def list_nodes(call: Call) -> Any:
    return await (await call.get("/v1/catalog/nodes")).listing("Nodes")


@methods.add("Catalog.ListServices")
async def list_services(call: Call) -> Any:
    reply = await call.get("/v1/catalog/services")
    return {"Services": reply.value(), **reply.meta}


@methods.add("Catalog.ServiceList")
async def service_list(call: Call) -> Any:
    reply = await call.get("/v1/catalog/services")
    return {"Services": [{"Name": name} for name in reply.value()], **reply.meta}


@methods.add("Catalog.ServiceNodes")
async def service_nodes(call: Call) -> Any:
    if address := call.text("ServiceAddress"):
        return await _instances_at(call, address)
    path = "/v1/catalog/connect/" if call.argument("Connect", bool) else "/v1/catalog/service/"
    reply = await call.get(path, service_name(call), tag_parameters(call))
    return await reply.listing("ServiceNodes")


async def _instances_at(call: Call, address: str) -> Any:
    """Answer a reverse lookup of DNS. The client uses only the first instance."""
    parameters = [("filter", f"ServiceAddress == {json.dumps(address)}")]
    names = await call.get("/v1/catalog/services", "", parameters)
    if (name := next(iter(names.value()), None)) is None:
        return names.meta
    return await (await call.get("/v1/catalog/service/", name, parameters)).listing("ServiceNodes")


def service_name(call: Call) -> str:
    if not (name := call.text("ServiceName")):
        raise CallError("Must provide service name")
    return name


def tag_parameters(call: Call) -> list[tuple[str, str]]:
    if not call.argument("TagFilter", bool):
        return []
    single = call.text("ServiceTag")  # the field that older clients send
    return [
        ("tag", tag) for tag in ([single] if single else call.argument("ServiceTags", list[str]))
    ]


@methods.add("Catalog.NodeServices")
async def node_services(call: Call) -> Any:
    reply = await call.get("/v1/catalog/node/", call.text("Node"))
    return {"NodeServices": reply.value(), **reply.meta}


@methods.add("Catalog.NodeServiceList")
async def node_service_list(call: Call) -> Any:
    reply = await call.get("/v1/catalog/node-services/", call.text("Node"), AS_REGISTERED)
    # Always send `TaggedAddresses`. The agent's own copy of a service has this map, but our JSON
    # omits it when empty.
    found = await reply.struct("Services", lambda service: {"TaggedAddresses": {}, **service})
    return {"NodeServices": found, **reply.meta}
