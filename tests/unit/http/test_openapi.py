"""The API document: it is made from the routes, complete, and consistent with the handlers."""

import json
import re
from collections.abc import AsyncIterator, Iterator
from typing import Any
from urllib.parse import quote

import httpx
import pytest
from openapi_spec_validator import validate

from registry.http import openapi
from registry.http.app import build_routes
from registry.http.dispatch import pipeline
from registry.http.dispatch.routing import RoutedPattern, Router
from registry.http.extensions import http_hook
from registry.http.operations import ErrorResponse, Operation, QueryFlag, matches
from registry.http.requests.query_string import Parameters
from registry.http.server import HttpServer
from registry.testing.api_server import make_facade
from registry.testing.consensus import InstantBackend
from registry.testing.handlers import Handlers
from registry.testing.plain_http import plain_client
from support.agents.local_agent import make_local, make_sync
from support.http_api.endpoints import TABLES
from support.timing.manual_clock import ManualClock

#: Parameters that `pipeline` reads for every request.
RIM = {"pretty", "cached", "token"}

#: Routes with an endless response, and those that stop the agent.
NOT_CALLED = {"/v1/agent/monitor", "/v1/agent/metrics/stream", "/v1/agent/leave"}


def core() -> Router:
    router = Router(TABLES)
    router.include(openapi.routes_of(router))
    return router


ROUTER = core()
ENDPOINTS = ROUTER.endpoints()
DOCUMENT = openapi.document(ENDPOINTS)


def forms(endpoint: RoutedPattern) -> Iterator[tuple[str, Operation]]:
    for method, operations in endpoint.operations.items():
        for operation in operations:
            yield method, operation


def parameters_of(operation: dict[str, Any]) -> dict[str, dict[str, Any]]:
    found = {}
    for reference in operation["parameters"]:
        name = reference["$ref"].removeprefix("#/components/parameters/")
        parameter = DOCUMENT["components"]["parameters"][name]
        found[parameter["name"]] = parameter
    return found


@pytest.mark.slow
def test_the_document_is_valid() -> None:
    validate(DOCUMENT)


def test_the_flags_of_writes_refuse_unclear_values() -> None:
    """Otherwise `?force=no` means yes. For the remaining flags, that does no harm."""
    lenient = {
        each.name
        for endpoint in ENDPOINTS
        for method, operation in forms(endpoint)
        for each in operation.parameters
        if method != "GET" and isinstance(each, QueryFlag) and not each.is_strict
    }
    assert lenient == {"stale", "consistent", "leader", "dry-run", "wan"}


def test_every_reference_leads_somewhere() -> None:
    """The validator does not follow the references to headers."""
    agent = make_facade()
    router = build_routes(agent.plugins.from_features(http_hook, agent))
    document = openapi.document(router.endpoints())
    references = set(re.findall(r'"#/components/(\w+)/([^"]+)"', json.dumps(document)))
    assert ("headers", "X-Consul-Index") in references
    assert [name for kind, name in references if name not in document["components"][kind]] == []


def test_every_route_of_the_core_is_described() -> None:
    for endpoint in ENDPOINTS:
        for method in endpoint.handlers:
            if method in ("GET", "PUT", "POST", "DELETE") and (method, endpoint.pattern) != (
                "POST",
                "/v1/query/",  # answered with 405
            ):
                assert endpoint.operations[method], f"{method} {endpoint.pattern} says nothing"


def test_an_argument_is_described_where_a_pattern_takes_one() -> None:
    for endpoint in ENDPOINTS:
        for method, operation in forms(endpoint):
            if not endpoint.pattern.endswith("/"):
                assert operation.path == (), f"{method} {endpoint.pattern}"
        takes = [bool(operation.path) for _, operation in forms(endpoint)]
        assert any(takes) == (endpoint.pattern.endswith("/") and endpoint.pattern != "/")


def test_operation_ids_are_unique() -> None:
    names = [each["operationId"] for path in DOCUMENT["paths"].values() for each in path.values()]
    assert len(names) == len(set(names)) > 130


def test_fields_that_may_be_unset_are_optional() -> None:
    schema = DOCUMENT["components"]["schemas"]["NodeServiceObject"]
    assert "Kind" in schema["properties"]
    assert "Kind" not in schema["required"]
    assert "Port" in schema["required"]


def test_schema_names_are_unique() -> None:
    """Schemas with the same name would get their module as prefix, which changes existing names."""
    assert not [name for name in DOCUMENT["components"]["schemas"] if "." in name]


def test_body_schemas_match_the_readers() -> None:
    paths = DOCUMENT["paths"]

    def members(path: str, *below: str) -> set[str]:
        schema = paths[path]["put"]["requestBody"]["content"]["application/json"]["schema"]
        for name in below:
            schema = schema["properties"][name]
        return set(schema.get("items", schema)["properties"])

    assert {"Node", "Address", "SkipNodeUpdate", "Checks"} <= members("/v1/catalog/register")
    assert {"Interval", "TLSSkipVerify", "DeregisterCriticalServiceAfter"} <= members(
        "/v1/catalog/register", "Check", "Definition"
    )
    assert {"Name", "EnableTagOverride", "Check", "Proxy"} <= members("/v1/agent/service/register")
    assert {"CheckID", "DockerContainerID", "GRPCUseTLS", "TTL"} <= members(
        "/v1/agent/service/register", "Check"
    )
    assert members("/v1/txn") == {"KV", "Node", "Service", "Check"}
    assert "IgnoreCheckIDs" in members("/v1/query/{id}", "Service")


@pytest.mark.parametrize(
    ("path", "members", "is_open"),
    [
        ("/v1/catalog/register", "Service Proxy", False),
        ("/v1/catalog/register", "Service Connect", True),
        ("/v1/catalog/register", "Check Definition", True),
        ("/v1/agent/service/register", "Proxy", False),
        ("/v1/agent/service/register", "Connect", True),
        ("/v1/session/create", "", True),
    ],
)
def test_a_schema_allows_the_unknown_fields_that_its_reader_ignores(
    path: str, members: str, is_open: bool
) -> None:
    schema = DOCUMENT["paths"][path]["put"]["requestBody"]["content"]["application/json"]["schema"]
    for name in members.split():
        schema = schema["properties"][name]
    assert schema.get("additionalProperties", True) is is_open


def test_errors_from_500_up_have_a_pattern() -> None:
    errors = [ErrorResponse(500, "Bad limit: …"), ErrorResponse(404)]
    assert matches(errors, 500, "Bad limit: x\ny")
    assert matches(errors, 404, "")
    assert not matches(errors, 500, "Bad limit")
    assert not matches(errors, 500, "")
    assert not matches(errors, 404, "x")


# Serving the document


async def test_the_document_is_json_and_made_once(
    client: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = []

    def document(endpoints: Any) -> dict[str, Any]:
        made.append(1)
        return {"openapi": "3.1.0"}

    monkeypatch.setattr(openapi, "document", document)
    for _ in range(2):
        answer = await client.get("/v1/openapi.json")
        assert answer.headers["Content-Type"] == "application/json"
        assert answer.json() == {"openapi": "3.1.0"}
    assert made == [1]


async def test_the_whole_document_is_served(server: HttpServer) -> None:
    async with plain_client(f"http://127.0.0.1:{server.port}") as session:
        assert (await session.get("/v1/openapi.json")).json() == DOCUMENT


# Handlers read only declared parameters


class Recording(Parameters):
    """Query parameters that record which names a handler reads."""

    __slots__ = ("asked",)

    def __init__(self, pairs: list[tuple[str, bytes]]) -> None:
        super().__init__(pairs)
        self.asked: set[str] = set()

    def __contains__(self, name: str) -> bool:
        self.asked.add(name)
        return super().__contains__(name)

    def get(self, name: str, default: str = "") -> str:
        self.asked.add(name)
        return super().get(name, default)

    def get_bytes(self, name: str) -> bytes:
        self.asked.add(name)
        return super().get_bytes(name)

    def get_all(self, name: str) -> list[str]:
        self.asked.add(name)
        return super().get_all(name)


@pytest.fixture
async def handlers() -> Handlers:
    clock = ManualClock()
    backend = InstantBackend()
    local = make_local(clock, backend=backend)
    sync = make_sync(local, backend)
    facade = make_facade(local=local, sync_local=sync.flush, backend=backend)
    return Handlers(facade, *TABLES, openapi.routes_of(ROUTER))


async def nothing() -> AsyncIterator[bytes]:
    for chunk in list[bytes]():
        yield chunk


def value_for(parameter: dict[str, Any]) -> str:
    """Return a valid value of the parameter."""
    schema = parameter["schema"].get("items", parameter["schema"])
    if parameter["name"] in ("index", "wait", "max_stale", "near"):
        return {"index": "1", "wait": "1ms", "max_stale": "1s"}.get(parameter["name"], "n1")
    if "enum" in schema:
        return str(schema["enum"][-1])
    return "1" if schema["type"] == "integer" else "x"


def queries(operation: dict[str, Any]) -> Iterator[str]:
    """Yield query strings with no parameter, with each one alone, and with all."""
    known = [one for one in parameters_of(operation).values() if one["in"] == "query"]
    needed = [one for one in known if one["required"]]
    for chosen in ([], *([one] for one in known), known):
        pairs = [f"{one['name']}={quote(value_for(one))}" for one in [*needed, *chosen]]
        yield "&".join(dict.fromkeys([*pairs, *(["wait=1ms"] if chosen else [])]))


@pytest.mark.parametrize("path", sorted(DOCUMENT["paths"].keys() - NOT_CALLED))
async def test_every_parameter_read_by_a_handler_is_declared(
    path: str, handlers: Handlers, monkeypatch: pytest.MonkeyPatch
) -> None:
    made: list[Recording] = []

    def parse(raw: bytes) -> Parameters:
        pairs = [part.partition("=") for part in raw.decode().split("&") if part]
        made.append(Recording([(name, value.encode()) for name, _, value in pairs]))
        return made[-1]

    monkeypatch.setattr(pipeline, "parse_query", parse)
    await handlers.request("PUT", "/v1/kv/x", b"y")
    for method, operation in DOCUMENT["paths"][path].items():
        declared = set(parameters_of(operation))
        for query in queries(operation):
            url = re.sub(r"\{\w+\}", "x", path)
            made.clear()
            body = b"{}" if method in ("put", "post") else b""
            answer = await handlers.request(method.upper(), f"{url}?{query}", body)
            async for _ in answer.stream or nothing():
                """An unread stream would stay open."""
            (recorded,) = made
            assert recorded.asked - declared <= RIM, f"{method} {url}?{query}"


def test_the_agent_s_own_member_has_the_name_that_the_response_uses() -> None:
    assert "Member" in DOCUMENT["components"]["schemas"]["SelfObject"]["properties"]
