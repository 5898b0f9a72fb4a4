"""A handler gets a frozen request whose datacenter and read options are resolved."""

from typing import Any

import pytest

from registry.http.api import ApiRequest, Routes
from registry.http.requests.params import DATACENTER
from registry.state.base import Command
from registry.state.kv import KvSet
from registry.testing.api_server import make_facade
from registry.testing.consensus import InstantBackend
from registry.testing.handlers import Handlers
from support.http_api.endpoints import TABLES

routes = Routes()


@routes.put("/careless", DATACENTER)
async def careless(request: ApiRequest) -> None:
    """Write without looking at any parameter."""
    await request.caller.write(KvSet(key=b"k", value=b"v"))


@routes.get("/frozen")
async def frozen(request: ApiRequest) -> bool:
    """Try to replace the agent."""
    with pytest.raises(AttributeError):
        request.agent = make_facade()  # type: ignore[misc]
    return True


class CountingBackend(InstantBackend):
    writes = 0

    async def write(self, command: Command, token: str = "") -> Any:
        self.writes += 1
        return await super().write(command)


class TwoDatacenters:
    def __init__(self) -> None:
        self.here = CountingBackend()
        self.there = CountingBackend()
        facade = make_facade(backend=self.here, datacenters=self)
        self.api = Handlers(facade, routes, *TABLES)

    def path(self, name: str) -> Any:
        return self.there if name == "dc2" else None


WRITES = [
    ("PUT", "/careless", None),
    ("PUT", "/v1/kv/k", None),
    ("DELETE", "/v1/kv/k", None),
    ("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": "k"}}]),
    ("PUT", "/v1/catalog/register", {"Node": "n", "Address": "192.0.2.1"}),
    ("PUT", "/v1/catalog/deregister", {"Node": "n"}),
    ("PUT", "/v1/session/create", None),
    ("PUT", "/v1/session/renew/x", None),
    ("PUT", "/v1/session/destroy/x", None),
    ("POST", "/v1/query", {"Name": "q", "Service": {"Service": "web"}}),
    ("PUT", "/v1/query/x", {"Name": "q", "Service": {"Service": "web"}}),
    ("DELETE", "/v1/query/x", None),
    ("PUT", "/v1/coordinate/update", {"Node": "n", "Coord": {"Vec": [0] * 8}}),
    ("PUT", "/v1/operator/autopilot/configuration", {}),
]


@pytest.mark.parametrize("name", ["dc", "datacenter", "dc=&datacenter", "datacenter=dc1&dc"])
@pytest.mark.parametrize(("method", "path", "body"), WRITES)
async def test_a_write_reaches_only_the_requested_datacenter(
    method: str, path: str, body: Any, name: str
) -> None:
    world = TwoDatacenters()
    unknown = await world.api.request(method, f"{path}?{name}=nowhere", json=body)
    assert (unknown.status, unknown.body) == (500, b"No path to datacenter")
    await world.api.request(method, f"{path}?{name}=dc2", json=body)
    assert (world.here.writes, world.there.writes) == (0, 1)
    await world.api.request(method, path, json=body)
    assert (world.here.writes, world.there.writes) == (1, 1)


async def test_a_registration_names_its_datacenter_in_the_body() -> None:
    world = TwoDatacenters()
    body = {"Datacenter": "dc2", "Node": "n", "Address": "192.0.2.1"}
    assert await world.api.json("PUT", "/v1/catalog/register", json=body)
    assert (world.here.writes, world.there.writes) == (0, 1)


@pytest.mark.parametrize("action", ["register", "deregister"])
@pytest.mark.parametrize("asked", ["dc2", "nowhere"])
async def test_the_local_datacenter_in_the_body_wins(action: str, asked: str) -> None:
    world = TwoDatacenters()
    body = {"Datacenter": "dc1", "Node": "n", "Address": "192.0.2.1"}
    assert await world.api.json("PUT", f"/v1/catalog/{action}?dc={asked}", json=body)
    assert (world.here.writes, world.there.writes) == (1, 0)


async def test_a_request_is_frozen() -> None:
    assert await TwoDatacenters().api.json("GET", "/frozen")


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("ns=a&max_stale=x&index=x&flags=x", b"Bad request: Invalid query parameter"),
        ("max_stale=x&index=x&flags=x", b"Invalid max_stale"),
        ("index=x&flags=x", b"Invalid index"),
        ("flags=x", b"strconv.ParseUint"),
        ("", b"No path to datacenter"),
    ],
)
async def test_the_order_of_errors(query: str, text: bytes) -> None:
    response = await TwoDatacenters().api.request("PUT", f"/v1/kv/k?dc=nowhere&{query}")
    assert response.body.startswith(text)
