"""`Status` and `Coordinate`: the servers, and the round-trip times between nodes."""

from typing import Any

from .call import Call, Methods

methods = Methods()


@methods.add("Status.Ping")
async def ping(call: Call) -> Any:
    return {}


@methods.add("Status.Leader")
async def leader(call: Call) -> Any:
    return (await call.get("/v1/status/leader")).value()


@methods.add("Status.Peers")
async def peers(call: Call) -> Any:
    return (await call.get("/v1/status/peers")).value()


@methods.add("Coordinate.Update")
async def update_coordinate(call: Call) -> Any:
    await call.send("PUT", "/v1/coordinate/update", body=call.whole_body())
    return {}


@methods.add("Coordinate.ListDatacenters")
async def list_datacenters(call: Call) -> Any:
    return (await call.get("/v1/coordinate/datacenters")).value()


@methods.add("Coordinate.ListNodes")
async def list_coordinates(call: Call) -> Any:
    return await (await call.get("/v1/coordinate/nodes")).listing("Coordinates")


@methods.add("Coordinate.Node")
async def node_coordinates(call: Call) -> Any:
    return await (await call.get("/v1/coordinate/node/", call.text("Node"))).listing("Coordinates")
