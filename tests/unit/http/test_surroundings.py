"""Plugins around the API: identification of clients, and middleware."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import httpx
import msgspec
import pytest
from starlette.routing import Route

from registry.hooks import (
    AccessDenied,
    AuthMethod,
    HttpCall,
    HttpMiddleware,
    HttpResponse,
    HttpRoute,
    Identity,
    hookimpl,
)
from registry.plugins import Plugins
from registry.testing.serving import make_facade, serving

Client = httpx.AsyncClient


class AroundPlugin:
    """A plugin with middleware and auth methods made from functions."""

    def __init__(
        self,
        *,
        before: Callable[..., Any] | None = None,
        after: Callable[..., Any] | None = None,
        authenticate: Callable[..., Any] | None = None,
        required: bool = False,
        prefix: str = "/v1/",
        name: str = "mine",
    ) -> None:
        self.middleware = HttpMiddleware(name=name, prefix=prefix, before=before, after=after)
        self.methods = (
            [AuthMethod(name=name, authenticate=authenticate, required=required)]
            if authenticate
            else []
        )

    @hookimpl
    def registry_http_middleware(self) -> list[HttpMiddleware]:
        return [self.middleware]

    @hookimpl
    def registry_auth_methods(self) -> list[AuthMethod]:
        return self.methods


@asynccontextmanager
async def agent(*around: object) -> AsyncIterator[tuple[Client, Plugins]]:
    plugins = Plugins()
    for number, plugin in enumerate(around):
        plugins.add(f"plugin{number}", plugin)
    async with (
        serving(make_facade(plugins=plugins)) as server,
        Client(base_url=f"http://127.0.0.1:{server.port}") as client,
    ):
        yield client, plugins
    plugins.close()


def errors(plugins: Plugins) -> list[str]:
    return [error for entry in plugins.report() for error in entry["Errors"]]


async def test_registry_http_middleware() -> None:
    seen: list[HttpCall] = []

    def before(call: HttpCall) -> None:
        seen.append(call)

    async def after(call: HttpCall, response: HttpResponse) -> HttpResponse:
        return msgspec.structs.replace(
            response, headers=(*response.headers, ("X-Seen", call.method))
        )

    async with agent(AroundPlugin(before=before, after=after)) as (client, _):
        response = await client.put("/v1/kv/a%20b?flags=3", content=b"1", headers={"X-Mine": "yes"})
        assert (response.text.strip(), response.headers["X-Seen"]) == ("true", "PUT")
    (call,) = seen
    assert (call.method, call.path, call.query) == ("PUT", "/v1/kv/a b", "flags=3")
    assert (call.headers["x-mine"], call.client, call.identity) == ("yes", "127.0.0.1", None)


async def test_middleware_may_replace_the_response() -> None:
    def before(call: HttpCall) -> HttpResponse | None:
        return HttpResponse(status=418, body=b"no coffee") if call.path.endswith("coffee") else None

    async with agent(AroundPlugin(before=before)) as (client, _):
        response = await client.get("/v1/kv/coffee")
        assert (response.status_code, response.text) == (418, "no coffee")
        assert (await client.get("/v1/kv/tea")).status_code == 404


async def test_middleware_sees_errors_but_no_streams() -> None:
    shown: list[tuple[str, int, bytes]] = []

    def after(call: HttpCall, response: HttpResponse) -> None:
        shown.append((call.path, response.status, response.body))

    async with agent(AroundPlugin(after=after)) as (client, _):
        assert (await client.get("/v1/kv/")).status_code == 400
        assert (await client.get("/v1/kv/none?index=x")).status_code == 400
        async with client.stream("GET", "/v1/agent/monitor"):
            pass
    assert shown == [
        ("/v1/kv/", 400, b"Missing key name"),
        ("/v1/kv/none", 400, b"Invalid index"),
    ]


async def test_the_first_plugin_is_outermost_and_prefixes_apply() -> None:
    notes: list[str] = []

    def note(name: str) -> dict[str, Any]:
        return {
            "name": name,
            "before": lambda call: notes.append(f"{name} before"),
            "after": lambda call, response: notes.append(f"{name} after"),
        }

    first, second = AroundPlugin(**note("first")), AroundPlugin(**note("second"))
    elsewhere = AroundPlugin(**note("elsewhere"), prefix="/v1/catalog/")
    async with agent(first, second, elsewhere) as (client, _):
        await client.get("/v1/kv/a")
    assert notes == ["first before", "second before", "second after", "first after"]


def by_token(call: HttpCall) -> Identity | None:
    token = call.headers.get("x-consul-token")
    if token is None:
        return None
    if token != "secret":
        raise AccessDenied("unknown token", 401)
    return Identity("alice", ("admin",))


async def test_registry_auth_methods() -> None:
    def after(call: HttpCall, response: HttpResponse) -> HttpResponse:
        who = call.identity.name if call.identity else "nobody"
        return msgspec.structs.replace(response, headers=(("X-Who", who),))

    async with agent(AroundPlugin(authenticate=by_token, after=after)) as (client, _):
        anonymous = await client.get("/v1/kv/a")
        known = await client.get("/v1/kv/a", headers={"X-Consul-Token": "secret"})
        wrong = await client.get("/v1/kv/a", headers={"X-Consul-Token": "guess"})
    assert (anonymous.headers["X-Who"], known.headers["X-Who"]) == ("nobody", "alice")
    assert (wrong.status_code, wrong.text) == (401, "unknown token")


async def test_middleware_may_deny_by_identity() -> None:
    def before(call: HttpCall) -> None:
        if call.method != "GET" and call.identity is None:
            raise AccessDenied("say who you are", 403)

    async with agent(AroundPlugin(authenticate=by_token, before=before)) as (client, _):
        assert (await client.put("/v1/kv/a", content=b"1")).text == "say who you are"
        response = await client.put("/v1/kv/a", content=b"1", headers={"X-Consul-Token": "secret"})
        assert json.loads(response.text) is True


async def test_failing_plugins_are_skipped() -> None:
    def fail(*arguments: Any) -> None:
        raise LookupError("nobody")

    def nonsense(*arguments: Any) -> str:
        return "text"

    around = [
        AroundPlugin(before=fail, after=fail, authenticate=fail, name="fails"),
        AroundPlugin(before=nonsense, after=nonsense, authenticate=nonsense, name="nonsense"),
    ]
    async with agent(*around) as (client, plugins):
        for _ in range(10):
            assert (await client.put("/v1/kv/a", content=b"1")).status_code == 200
        found = set(errors(plugins))
        left_alone = [entry["LeftAlone"].keys() for entry in plugins.report()]
    assert found == {
        "registry_http_middleware: LookupError: nobody",
        "registry_http_middleware: gave str, expected HttpResponse",
        "registry_auth_methods: LookupError: nobody",
        "registry_auth_methods: gave str, expected Identity",
    }
    assert left_alone[0] == {"registry_http_middleware", "registry_auth_methods"}


@pytest.mark.parametrize("required", [False, True])
async def test_a_required_auth_method_denies_access_if_it_fails(required: bool) -> None:
    def fail(call: HttpCall) -> None:
        raise LookupError("no database")

    async with agent(AroundPlugin(authenticate=fail, required=required)) as (client, _):
        response = await client.put("/v1/kv/a", content=b"1")
    if required:
        assert response.status_code == 403
        assert response.text.startswith("authentication is not possible now: plugin plugin0 failed")
    else:
        assert response.status_code == 200


@pytest.mark.parametrize(
    ("identity", "reason"),
    [
        (Identity(5), "Identity.name: Expected `str`, got `int`"),  # type: ignore[arg-type]
        (Identity("ann", "dev"), "Identity.roles: Expected `array`, got `str`"),  # type: ignore[arg-type]
    ],
)
async def test_an_identity_with_an_invalid_field(identity: Identity, reason: str) -> None:
    """It would get into the Raft log together with the write."""
    async with agent(AroundPlugin(authenticate=lambda call: identity)) as (client, plugins):
        assert (await client.put("/v1/kv/a", content=b"1")).text == "true"
        assert errors(plugins) == [f"registry_auth_methods: {reason}"]


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (HttpResponse(body="text"), "HttpResponse.body: Expected `bytes`, got `str`"),  # type: ignore[arg-type]
        (HttpResponse(status=99999), "HttpResponse.status: Expected `int` <= 599"),
    ],
)
async def test_a_response_with_an_invalid_field(response: HttpResponse, reason: str) -> None:
    async with agent(AroundPlugin(before=lambda call: response)) as (client, plugins):
        assert (await client.get("/v1/status/leader")).status_code == 200
        assert errors(plugins) == [f"registry_http_middleware: {reason}"]


async def test_a_denial_with_invalid_arguments_still_denies() -> None:
    def deny(call: HttpCall) -> None:
        raise AccessDenied(5, 200)  # type: ignore[arg-type]

    async with agent(AroundPlugin(authenticate=deny)) as (client, _):
        response = await client.get("/v1/status/leader")
        assert (response.status_code, response.text) == (403, "5")


async def test_a_plugin_cannot_replace_a_core_route() -> None:
    class Taking:
        @hookimpl
        def registry_http_routes(self) -> list[HttpRoute]:
            return [HttpRoute(Route("/v1/kv/", _never))]

    async with agent(Taking()) as (client, plugins):
        assert (await client.get("/v1/kv/?keys")).status_code == 200
        assert errors(plugins) == ["registry_http_routes: GET /v1/kv/ is served twice"]


async def _never(request: Any) -> Any:
    raise NotImplementedError
