"""The Starlette routes and mounted applications of plugins."""

import asyncio
import json
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import msgspec
import pytest
from openapi_spec_validator import validate
from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import Receive, Scope, Send

from registry.config.values import AgentConfig
from registry.hooks import HttpRoute, PluginContext, RouteState, hookimpl
from registry.plugins import Plugins
from registry.testing.api_server import NoDatacenters, make_facade, serving
from registry.testing.consensus import InstantBackend
from registry.testing.in_process import agent_in_process
from registry.testing.plain_http import plain_client
from support.access.guarded import ROOT, guarded_agent
from support.plugins.plugin_context import mark_started
from support.timing.waiting import until

Serve = Callable[..., Awaitable[httpx.AsyncClient]]


def plugin_with(*routes: HttpRoute) -> SimpleNamespace:
    return SimpleNamespace(registry_http_routes=hookimpl(lambda: routes))


@pytest.fixture
def plugins() -> Iterator[Plugins]:
    plugins = Plugins()
    yield plugins
    plugins.close()


@pytest.fixture
async def serve(plugins: Plugins) -> AsyncIterator[Serve]:
    """Return `await serve(route, …)`, which returns a client of a server with these routes."""
    async with AsyncExitStack() as stack:

        async def start(*routes: HttpRoute, **more: Any) -> httpx.AsyncClient:
            plugins.add("mine", plugin_with(*routes))
            mark_started(plugins, "registry_http_routes")
            config = AgentConfig(node_name="node1")
            facade = make_facade(plugins=plugins, config=config, **more)
            server = await stack.enter_async_context(serving(facade))
            for route in plugins.http_routes():
                await route.start()
            return await stack.enter_async_context(plain_client(f"http://127.0.0.1:{server.port}"))

        yield start


def errors(plugins: Plugins) -> list[str]:
    found = (error for entry in plugins.report() for error in entry["Errors"])
    return [error.removeprefix("registry_http_routes: ") for error in found]


async def echo(request: Request) -> Response:
    """Repeat the parameters of the path.

    And name the thread."""
    return JSONResponse([request.path_params, threading.current_thread().name])


async def test_registry_http_routes(serve: Serve) -> None:
    client = await serve(HttpRoute(Route("/v1/mine/{number:int}/{rest:path}", echo)))
    response = await client.get("/v1/mine/7/a//b%0A")
    assert response.json() == [{"number": 7, "rest": "a//b\n"}, "plugin-mine"]
    assert response.headers["Content-Encoding"] == "gzip"
    assert "\n    " in (await client.get("/v1/mine/7/a?pretty")).text
    assert (await client.get("/v1/mine/seven/a")).status_code == 404
    assert (await client.get("/v1/mine")).status_code == 301
    refused = await client.put("/v1/mine/7/a")
    assert (refused.status_code, refused.headers["Allow"]) == (405, "OPTIONS,GET")


async def test_a_plugin_may_add_routes_but_not_replace_any(serve: Serve, plugins: Plugins) -> None:
    routes = (Route("/v1/kv/{key:path}", echo), Mount("/v1/kv/a", routes=[]), Route("/v1/b", echo))
    client = await serve(*map(HttpRoute, routes))
    assert (await client.get("/v1/kv/a/b")).status_code == 404
    assert (await client.get("/v1/b")).status_code == 200
    assert errors(plugins) == ["GET /v1/kv/{key:path} is served twice", "/v1/kv/a is served twice"]


async def test_the_document_has_plugin_routes(serve: Serve) -> None:
    async def undo(request: Request) -> Response:
        """Undo a change

        `?at=` says which.
        """
        return Response()

    client = await serve(
        HttpRoute(Route("/v1/mine/{a}/of/{b:path}", echo)),
        HttpRoute(Route("/v1/undo", undo, methods=["PUT"])),
    )
    document = (await client.get("/v1/openapi.json")).json()
    validate(document)
    (operation,) = document["paths"]["/v1/mine/{a}/of/{b}"].values()
    assert operation["summary"] == "Repeat the parameters of the path."
    assert document["paths"]["/v1/undo"]["put"]["summary"] == "Undo a change"
    assert "`?at=` says which." in document["paths"]["/v1/undo"]["put"]["description"]


# The agent in the scope


async def describe_context(request: Request) -> Response:
    context = request.state.context
    return JSONResponse([context.plugin, context.state, context.node_name])


async def test_a_route_gets_the_context_of_its_own_plugin_and_agent() -> None:
    async def start(context: PluginContext) -> str:
        return f"started on {context.node_name}"

    async def fail() -> None:
        raise OSError("no database")

    plugins = {
        name: plugin_with(HttpRoute(Route(f"/v1/{name}", describe_context)))
        for name in ("plain", "stateful", "broken")
    }
    plugins["stateful"].registry_start = hookimpl(start)
    plugins["broken"].registry_start = hookimpl(fail)
    async with (
        agent_in_process(plugins, config={"node_name": "one"}) as one,
        agent_in_process(plugins, config={"node_name": "two"}) as two,
    ):
        for agent in (one, two):
            node = agent.node.config.node_name
            assert (await agent.http.get("/v1/plain")).json() == ["plain", None, node]
            stateful = await agent.http.get("/v1/stateful")
            assert stateful.json() == ["stateful", f"started on {node}", node]
        assert one.node.config.node_name != two.node.config.node_name
        broken = await one.http.get("/v1/broken")
        assert (broken.status_code, broken.text[:28]) == (503, "plugin broken is not started")


async def test_a_route_waits_for_the_start_and_works_after_the_stop(plugins: Plugins) -> None:
    plugins.add("mine", plugin_with())
    (record,) = plugins.records("registry_http_routes")
    async with asyncio.TaskGroup() as group:
        early = group.create_task(record.context_for_request())
        await asyncio.sleep(0)
        context = mark_started(plugins, "registry_http_routes")
    assert early.result() is context
    record.set_context(None)
    assert await record.context_for_request() is context


class Elsewhere(NoDatacenters):
    """Knows only the datacenter dc2."""

    def __init__(self, backend: InstantBackend) -> None:
        self.backend = backend

    def path(self, name: str) -> Any:
        return self.backend if name == "dc2" else None


async def write_then_read(request: Request) -> Response:
    state: RouteState = request.state
    await state.api.kv.put("k", await request.body())
    entry = await state.api.kv.get("k")
    assert entry is not None
    return JSONResponse([entry.value.decode(), state.caller.datacenter])


@pytest.mark.parametrize("datacenter", ["dc1", "dc2"])
async def test_a_handler_reads_and_writes_in_process(serve: Serve, datacenter: str) -> None:
    route = Route("/v1/mine", write_then_read, methods=["PUT"])
    elsewhere = Elsewhere(InstantBackend())
    client = await serve(HttpRoute(route, other_datacenters="serve"), datacenters=elsewhere)
    response = await client.put(f"/v1/mine?dc={datacenter}", content=b"body")
    assert response.json() == ["body", datacenter]
    assert (await client.get("/v1/kv/k")).is_success == (datacenter == "dc1")


@pytest.mark.parametrize("is_mounted", [False, True])
@pytest.mark.parametrize(("declared", "served"), [("", ""), ("serve", "dc2"), ("ignore", "dc1")])
async def test_another_datacenter_is_refused_by_default(
    serve: Serve, is_mounted: bool, declared: Any, served: str
) -> None:
    route: Route | Mount = Route("/v1/mine/a", write_then_read, methods=["PUT"])
    if is_mounted:
        route = Mount("/v1/mine", routes=[Route("/a", write_then_read, methods=["PUT"])])
    given = HttpRoute(route, other_datacenters=declared) if declared else HttpRoute(route)
    client = await serve(given, datacenters=Elsewhere(InstantBackend()))
    for query in ("dc=dc2", "datacenter=dc2"):
        response = await client.put(f"/v1/mine/a?{query}")
        if served:
            assert response.json() == ["", served]
        else:
            assert (response.status_code, "only dc1" in response.text) == (400, True)
    assert (await client.put("/v1/mine/a?dc=unknown")).is_success == (served == "dc1")
    assert (await client.get("/v1/kv/k")).is_success == (served == "dc1")
    for query in ("", "dc=", "dc=dc1"):
        assert (await client.put(f"/v1/mine/a?{query}")).json() == ["", "dc1"]


async def test_data_that_a_route_declares_can_be_blocked() -> None:
    async def show(request: Request) -> Response:
        request.state.caller.declare(**request.path_params)
        return Response()

    plugin = plugin_with(HttpRoute(Route("/v1/mine/{kind}/{name}", show)))
    blocked = {"block_endpoints": ["/v1/kv/ab", "/v1/health/service/db"]}
    expected = {"key/a": 200, "key/ab": 403, "prefix/a": 403, "service/db": 403, "node/db": 200}
    async with guarded_agent({"mine": plugin}, tokens={}, http_config=blocked) as agent:
        assert {path: await agent.status(f"GET /v1/mine/{path}") for path in expected} == expected


async def test_the_rules_of_the_api_apply_to_a_mount(tmp_path: Path) -> None:
    async def show(request: Request) -> Response:
        return JSONResponse([request.state.caller.token, request.auth.allows("key", "b", "read")])

    mount = Mount("/v1/mine", Starlette(routes=[Route("/{key}", show)]))
    plugin = plugin_with(HttpRoute(mount, needs=("key", "{argument}", "read")))
    log = tmp_path / "audit.json"
    async with guarded_agent(
        {"mine": plugin},
        tokens={},
        http_config={"block_endpoints": ["/v1/mine/c", "/v1/kv/d"]},
        audit={"enabled": True, "sink": {"file": {"path": str(log)}}},
        telemetry={"prometheus_retention_time": "1m"},
    ) as agent:
        token = await agent.token(key="=a:read")
        assert (await agent.send("GET /v1/mine/a", token)).json() == [token, False]
        assert (await agent.send("GET /v1/mine/a")).json() == [ROOT, True]
        assert await agent.status("GET /v1/mine/b", token) == 403
        assert [await agent.status(f"GET /v1/mine/{key}") for key in "cd"] == [403, 403]
        foreign = {"Host": "evil.example.com", "X-Consul-Token": ROOT}
        assert (await agent.http.put("/v1/mine/a", headers=foreign)).status_code == 403
        metrics = await agent.send("GET /v1/agent/metrics?format=prometheus")
        assert 'path="v1_mine_"' in metrics.text
    events = [json.loads(line)["payload"] for line in log.read_text().splitlines()]
    assert any(
        each["request"]["endpoint"] == "/v1/mine/b" and "denied" in each.get("response", ())
        for each in events
    )


@pytest.mark.parametrize("is_mounted", [False, True])
async def test_an_application_gets_no_path_with_a_second_meaning(
    tmp_path: Path, is_mounted: bool
) -> None:
    root = tmp_path / "v1" / "files"
    for name in ("pub/a", "pub/secret", "pub/blocked", "priv/a"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(name)
    mount = Mount("/v1/files", StaticFiles(directory=root))
    route = mount if is_mounted else Route("/v1/files/{name:path}", StaticFiles(directory=tmp_path))
    plugin = plugin_with(HttpRoute(route, needs=("key", "{argument}", "read")))
    http_config = {"block_endpoints": ["/v1/files/pub/blocked"]}
    expected = {
        "pub/a": 200,
        "pub%2fa": 200,
        "priv/a": 403,
        "pub/secret/": 403,
        "pub/%2e%2e/priv/a": 400,
        "pub/..%2fpriv/a": 400,
        "pub/..%5cpriv/a": 400,
        "pub/%2e/blocked": 400,
        "pub/%2fblocked": 400,
        "pub/secret/%2e": 400,
        "pub/secret%0a": 400,  # the `$` of Starlette's patterns matches before a line break
    }
    async with guarded_agent({"mine": plugin}, tokens={}, http_config=http_config) as agent:
        token = await agent.token(key="pub/:read =pub/secret:deny")
        found = {path: await agent.status(f"GET /v1/files/{path}", token) for path in expected}
    assert found == expected


async def test_a_redirect_keeps_the_prefix_of_a_proxy(serve: Serve) -> None:
    client = await serve(HttpRoute(Mount("/v1/mine", Starlette(routes=[Route("/a", echo)]))))
    for headers, location in (
        ({}, "/v1/mine/a?b"),
        ({"X-Forwarded-Prefix": "/consul"}, "/consul/v1/mine/a?b"),
        ({"X-Forwarded-For": "192.0.2.1"}, "../../../v1/mine/a?b"),
    ):
        assert (await client.get("/v1/mine/a/?b", headers=headers)).headers["Location"] == location


async def test_a_body_with_two_lengths_is_rejected(serve: Serve) -> None:
    client = await serve()
    reader, writer = await asyncio.open_connection("127.0.0.1", client.base_url.port)
    writer.write(b"PUT /v1/kv/a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n")
    writer.write(b"Content-Length: 11\r\n\r\n1\r\na\r\n0\r\n\r\n")
    async with asyncio.timeout(10):
        assert await reader.readline() == b"HTTP/1.1 400 Bad Request\r\n"
        await reader.read()  # until the server closes
    writer.close()


# Streams


async def test_a_stream_that_loses_its_permissions_is_incomplete() -> None:
    async def lines() -> AsyncIterator[bytes]:
        yield b"first"
        await asyncio.Future()

    async def export(request: Request) -> Response:
        return StreamingResponse(lines())

    plugin = plugin_with(HttpRoute(Route("/v1/mine", export), needs=("key", "a", "read")))
    async with guarded_agent({"mine": plugin}, tokens={}) as agent:
        token = await agent.token(key="=a:read")
        async with agent.http.stream("GET", f"/v1/mine?token={token}") as response:
            await agent.change(token, key="=b:read")
            with pytest.raises(httpx.RemoteProtocolError):
                await response.aread()


async def test_bodies_stream_in_both_directions(serve: Serve) -> None:
    async def shout(request: Request) -> Response:
        return StreamingResponse(part.upper() async for part in request.stream())

    client = await serve(HttpRoute(Route("/v1/mine", shout, methods=["POST"])))
    reader, writer = await asyncio.open_connection("127.0.0.1", client.base_url.port)
    writer.write(b"POST /v1/mine HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
    async with asyncio.timeout(10):
        for part in (b"3\r\none\r\n", b"3\r\ntwo\r\n", b"0\r\n\r\n"):
            writer.write(part)
            await reader.readuntil(part.upper())
    writer.close()


@pytest.mark.parametrize("is_chunked", [False, True])
async def test_a_body_has_a_limit(serve: Serve, plugins: Plugins, is_chunked: bool) -> None:
    async def count(request: Request) -> Response:
        return JSONResponse(len(await request.body()))

    async def chunks(size: int) -> AsyncIterator[bytes]:
        yield bytes(size)

    client = await serve(HttpRoute(Route("/v1/mine", count, methods=["PUT"]), body_bytes_max=9))
    body = chunks if is_chunked else bytes
    assert (await client.put("/v1/mine", content=body(9))).json() == 9
    assert (await client.put("/v1/mine", content=body(10))).status_code == 413
    assert errors(plugins) == []


@pytest.mark.parametrize("has_begun", [False, True])
async def test_a_disconnect_cancels_the_route(
    serve: Serve, has_begun: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.http.connections.admission.HALF_CLOSE_S", 0)
    waits = threading.Event()
    ended = threading.Event()

    class Waiting:
        async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
            if has_begun:
                await send({"type": "http.response.start", "status": 200})
            try:
                waits.set()
                await asyncio.Future()
            finally:
                ended.set()

    client = await serve(HttpRoute(Route("/v1/mine", Waiting())))
    _, writer = await asyncio.open_connection("127.0.0.1", client.base_url.port)
    writer.write(b"GET /v1/mine HTTP/1.1\r\nHost: a\r\n\r\n")
    await until(waits.is_set)
    writer.close()
    await until(ended.is_set)


async def test_a_background_task_outlives_its_request(serve: Serve) -> None:
    may_end = threading.Event()
    ended = threading.Event()

    async def later() -> None:
        await until(may_end.is_set)
        ended.set()

    async def respond(request: Request) -> Response:
        return Response(background=BackgroundTask(later))

    client = await serve(HttpRoute(Route("/v1/mine", respond)))
    assert (await client.get("/v1/mine")).status_code == 200
    await client.aclose()
    may_end.set()
    await until(ended.is_set)


# Failures


async def raises() -> Any:
    raise LookupError("nobody")


async def hangs() -> Any:
    await asyncio.Future()


async def gives_text() -> Any:
    return "text"


async def calls_text() -> Any:
    return (await gives_text())()


async def gives_a_wrong_status() -> Any:
    return Response(status_code=700)


async def gives_a_wrong_header() -> Any:
    return Response(headers={"a\r\nb": "c"})


async def gives_a_wrong_body() -> Any:
    response = Response(b"text")
    response.body = "text"
    return response


@pytest.mark.parametrize("is_mounted", [False, True])
@pytest.mark.parametrize(
    ("act", "reason"),
    [
        (raises, "LookupError: nobody"),
        (hangs, "TimeoutError: took longer than 0.1 s"),
        (gives_text, "returned str, expected a Response of Starlette, such as JSONResponse"),
        (calls_text, "TypeError: 'str' object is not callable"),
        (
            gives_a_wrong_status,
            "TypeError: returned the status 700, expected a number from 200 to 599",
        ),
        (gives_a_wrong_header, "TypeError: returned the invalid header b'a\\r\\nb'"),
        (gives_a_wrong_body, "TypeError: returned str, expected bytes"),
    ],
)
async def test_the_error_of_a_failing_route_names_its_plugin(
    serve: Serve, plugins: Plugins, act: Any, reason: str, is_mounted: bool
) -> None:
    async def endpoint(request: Request) -> Any:
        return await act()

    mount = Mount("/v1/mine", Starlette(routes=[Route("/a", endpoint)]))
    route = mount if is_mounted else Route("/v1/mine/a", endpoint)
    client = await serve(HttpRoute(route, limit_s=0.1 if act is hangs else 30))
    response = await client.get("/v1/mine/a")
    assert response.status_code == 500
    assert (
        response.text == "plugin mine failed in registry_http_routes; the agent's log has details"
    )
    assert errors(plugins) == [reason]


async def test_a_stream_must_contain_bytes(serve: Serve, plugins: Plugins) -> None:
    class Wrong:
        async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
            await send({"type": "http.response.start", "status": 200})
            for part in (b"a", "b"):
                await send({"type": "http.response.body", "body": part, "more_body": True})

    client = await serve(HttpRoute(Route("/v1/mine", Wrong())))
    with pytest.raises(httpx.RemoteProtocolError):
        await client.get("/v1/mine")
    assert errors(plugins) == ["TypeError: returned str, expected bytes"]


async def test_an_http_exception_is_no_failure(serve: Serve, plugins: Plugins) -> None:
    async def refuse(request: Request) -> Response:
        raise HTTPException(409, "taken")

    response = await (await serve(HttpRoute(Route("/v1/mine", refuse)))).get("/v1/mine")
    assert (response.status_code, response.text, errors(plugins)) == (409, "taken", [])


# The lifespan


async def test_a_mounted_application_has_its_lifespan() -> None:
    events = []

    @asynccontextmanager
    async def lifespan(app: Starlette) -> AsyncIterator[dict[str, str]]:
        events.append("start")
        yield {"word": threading.current_thread().name}
        events.append("stop")

    async def speak(request: Request) -> Response:
        return PlainTextResponse(request.state.word)

    def application(lifespan: Any) -> Starlette:
        return Starlette(routes=[Route("/word", speak)], lifespan=lifespan)

    loaded = {
        "good": plugin_with(HttpRoute(Mount("/v1/good", application(lifespan)))),
        "bad": plugin_with(HttpRoute(Mount("/v1/bad", application(lambda app: 1 / 0)))),
    }
    async with agent_in_process(loaded) as agent:
        assert (await agent.http.get("/v1/good/word")).text == "plugin-good"
        assert (await agent.http.get("/v1/bad/word")).status_code == 503
        assert "ZeroDivisionError" in (await agent.http.get("/v1/agent/plugins")).text
        assert events == ["start"]
    assert events == ["start", "stop"]


async def test_a_reload_begins_and_ends_a_lifespan() -> None:
    events = []

    @asynccontextmanager
    async def lifespan(app: Starlette) -> AsyncIterator[None]:
        events.append("start")
        yield
        events.append("stop")

    class Settings(msgspec.Struct):
        word: str

    app = Starlette(routes=[Route("/a", echo)], lifespan=lifespan)
    plugin = plugin_with(HttpRoute(Mount("/v1/mine", app)))
    plugin.registry_settings = hookimpl(lambda: Settings)
    async with agent_in_process({"mine": plugin}) as agent:
        for settings, status in (({"mine": {"word": "a"}}, 200), ({}, 404)) * 2:
            agent.write_config("mine.json", {"plugins": {"settings": settings}})
            assert (await agent.http.put("/v1/agent/reload")).status_code == 200
            assert (await agent.http.get("/v1/mine/a")).status_code == status
        assert events == ["start", "stop"] * 2
