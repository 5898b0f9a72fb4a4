"""The operator endpoints with unusual parameters and bodies."""

import asyncio

import pytest

from registry.calls.cluster import FactsCall, ServerFacts
from registry.http.endpoints import autopilot, operator
from registry.testing.api_server import make_facade
from registry.testing.consensus import InstantBackend
from registry.testing.handlers import Handlers

AUTOPILOT = "/v1/operator/autopilot/configuration"


def one_server() -> InstantBackend:
    """A backend with the Raft configuration of a single server."""
    backend = InstantBackend()
    server = {"ID": "id1", "Node": "node1", "Address": "127.0.0.1:8300", "Leader": True}
    backend.answers[FactsCall] = lambda call: ServerFacts("", [], 3, [server])
    return backend


@pytest.fixture
def api() -> Handlers:
    return Handlers(make_facade(backend=one_server()), operator.routes, autopilot.routes)


@pytest.mark.parametrize(
    ("query", "status", "text"),
    [
        ("index=x", 400, "Invalid index"),
        ("wait=x", 400, "Invalid wait time: write a number with its unit, such as 5s or 2m"),
        (
            "stale&consistent",
            400,
            "Cannot specify ?stale with ?consistent, conflicting semantics.",
        ),
        ("dc=nowhere", 500, "No path to datacenter"),
    ],
)
@pytest.mark.parametrize(
    "path", ["raft/configuration", "autopilot/configuration", "autopilot/health"]
)
async def test_operator_reads_validate_read_parameters(
    api: Handlers, path: str, query: str, status: int, text: str
) -> None:
    response = await api.request("GET", f"/v1/operator/{path}?{query}")
    assert (response.status, response.body.decode()) == (status, text)


async def test_autopilot_settings_never_block(api: Handlers) -> None:
    await asyncio.wait_for(api.json("GET", f"{AUTOPILOT}?index=1000&wait=10m"), 5)


@pytest.mark.parametrize(
    ("given", "shown"), [("1.5e9", "1.5s"), ("1500.9", "1.5µs"), ('"1.5s"', "1.5s")]
)
async def test_durations_are_texts_or_numbers(api: Handlers, given: str, shown: str) -> None:
    body = b'{"LastContactThreshold": %b}' % given.encode()
    assert await api.json("PUT", AUTOPILOT, body) is True
    assert (await api.json("GET", AUTOPILOT))["LastContactThreshold"] == shown


@pytest.mark.parametrize(
    ("query", "body", "status", "text"),
    [
        ("dc=nowhere", b"{", 400, "Bad request: Error parsing autopilot config: "),
        ("dc=nowhere&cas=x", b"{}", 400, "Bad request: Error parsing cas value: "),
        ("dc=nowhere", b"{}", 500, "No path to datacenter"),
        ("", b'{"LastContactThreshold": 1e300}', 400, "Bad request: Error parsing autopilot"),
    ],
)
async def test_invalid_settings_are_reported_before_an_unknown_datacenter(
    api: Handlers, query: str, body: bytes, status: int, text: str
) -> None:
    response = await api.request("PUT", f"{AUTOPILOT}?{query}", body)
    assert response.status == status
    assert response.body.decode().startswith(text)


async def test_an_unknown_peer_is_quoted_in_the_error(api: Handlers) -> None:
    response = await api.request("DELETE", "/v1/operator/raft/peer?address=%22%0a")
    assert response.body == rb'address "\"\n" was not found in the Raft configuration'
