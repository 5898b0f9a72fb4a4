"""`?cached` and blocking reads on a client agent, with a real server behind its views."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import httpx
import pytest

from registry.agent import reads
from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from registry.agent.reads import wait_at_any_age
from registry.agent.views.local import LocalViews
from registry.agent.views.remote import RemoteView, RemoteViews
from registry.agent.views.view import View, Views
from registry.agent.watches.sources import results
from registry.config.values import AgentConfig
from registry.http.endpoints import health
from registry.http.responses.long_responses import set_list
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.catalog.commands import Register
from registry.state.catalog.health import ServiceHealth
from registry.state.kv import KvSet
from registry.state.topics import kv_topic
from registry.testing.api_server import make_facade, serving
from registry.testing.plain_http import plain_client
from registry.values.catalog import Service
from registry.values.definitions import WatchDefinition
from registry.values.telemetry.recorder import NullRecorder
from support.access.guarded import ROOT, Guarded, guarded_agent, rules
from support.agents.servers import LocalCluster, LocalServer, client_of, cluster_of
from support.timing.waiting import until

WEB = "/v1/health/service/web"


@dataclass
class Scene:
    cluster: LocalCluster
    member: LocalServer
    agent: AgentFacade
    views: RemoteViews
    http: httpx.AsyncClient
    #: One item for each request that the agent has sent to a server, apart from its subscription.
    calls: list[str]

    async def register(self, port: int) -> None:
        service = Service(id="web", name="web", port=port, meta={"a": "b"})
        await self.member.server.write(Register(node="n", address="10.0.0.1", service=service))

    async def view(self) -> RemoteView:
        """Return the view of `WEB`, when the subscription follows it."""
        view = await self.views.open(ServiceHealth(name="web"), "")
        assert isinstance(view, RemoteView)
        await until(lambda: view.is_confirmed and not view.age_s)
        self.calls.clear()
        return view

    @asynccontextmanager
    async def watching(self, path: str, count: int = 1) -> AsyncIterator[list[httpx.Response]]:
        """Send blocking reads. The list has their responses after the block."""
        responses: list[httpx.Response] = []
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self.http.get(path)) for _ in range(count)]
            yield responses
        responses += [task.result() for task in tasks]


@pytest.fixture
async def scene() -> AsyncIterator[Scene]:
    calls: list[str] = []
    async with (
        cluster_of(1) as cluster,
        client_of(cluster.addresses, count=calls.append) as backend,
    ):
        views = RemoteViews(backend, 16 << 20, NullRecorder())
        agent = make_facade(backend=backend, views=views, config=AgentConfig(server=False))
        async with (
            asyncio.TaskGroup() as group,
            serving(agent) as server,
            plain_client(f"http://127.0.0.1:{server.port}", timeout_s=60) as http,
        ):
            following = group.create_task(views.run())
            scene = Scene(cluster, await cluster.leader(), agent, views, http, calls)
            await scene.register(1)
            yield scene
            following.cancel()


@pytest.fixture(autouse=True)
def _a_stall_is_no_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.agent.views.subscription.SILENT_S", 3600)


def port_in(response: httpx.Response) -> Any:
    return response.json()[0]["Service"]["Port"]


def cache_state(response: httpx.Response) -> tuple[str | None, str | None]:
    return response.headers.get("X-Cache"), response.headers.get("Age")


# `?cached`


@pytest.mark.parametrize(
    "path",
    ["health/service/web", "health/connect/web", "catalog/service/web", "catalog/services"],
)
async def test_only_the_first_cached_read_asks_a_server(scene: Scene, path: str) -> None:
    plain = await scene.http.get(f"/v1/{path}")
    scene.calls.clear()
    responses = [await scene.http.get(f"/v1/{path}?cached") for _ in range(3)]
    assert [each.headers["X-Cache"] for each in responses] == ["MISS", "HIT", "HIT"]
    assert {each.content for each in responses} == {plain.content}
    assert len(scene.calls) == 1


async def test_a_result_is_encoded_once(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    shown: list[object] = []
    show = health.instance_object
    monkeypatch.setattr(health, "instance_object", lambda row: shown.append(row) or show(row))
    view = await scene.view()
    for port in (2, 3):
        before = view.result
        await scene.register(port)
        await view.changed(before.index)
        for headers in ({}, {}, {"Cache-Control": "max-age=0"}):
            response = await scene.http.get(f"{WEB}?cached", headers=headers)
            assert (port_in(response), cache_state(response)) == (port, ("HIT", "0"))
    assert (len(shown), scene.calls) == (2, [])


async def test_the_headers_of_a_hit_follow_the_age(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    await scene.view()
    for age_s, expected in ((0, "0 true 0"), (2.5, "2 false 2000"), (0, "0 true 0")):
        monkeypatch.setattr(RemoteView, "age_s", age_s)
        headers = (await scene.http.get(f"{WEB}?cached")).headers
        names = "Age", "X-Consul-KnownLeader", "X-Consul-LastContact"
        assert " ".join(headers[name] for name in names) == expected


@pytest.mark.parametrize(("limit", "said"), [("3s", "HIT"), ("2s", "MISS")])
async def test_max_stale_limits_the_age(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, limit: str, said: str
) -> None:
    await scene.view()
    monkeypatch.setattr(RemoteView, "age_s", 2.5)
    assert (await scene.http.get(f"{WEB}?cached&max_stale={limit}")).headers["X-Cache"] == said


async def test_a_cached_read_that_waits_is_a_miss(scene: Scene) -> None:
    index = (await scene.view()).result.index
    for given, said in ((index - 1, "HIT"), (index, "MISS"), (index + 99, "MISS"), (0, "HIT")):
        response = await scene.http.get(f"{WEB}?cached&index={given}&wait=1ms")
        assert (port_in(response), response.headers["X-Cache"]) == (1, said)
    assert scene.calls == []


async def test_on_a_server_a_hit_has_each_write_and_follows_the_token(agent: Guarded) -> None:
    token = await agent.issue(rules(service=":read", node=":read"))
    await agent.register("n1", "web")
    await agent.ok("POST query", body={"Name": "q", "Service": {"Service": "web"}})

    async def read(path: str) -> tuple[int, str | None, bool]:
        response = await agent.send(f"GET {path}?cached", token.secret)
        return response.status_code, response.headers.get("X-Cache"), '"n2"' in response.text

    paths = "health/service/web", "query/q/execute"
    for said in ("MISS", "HIT", "HIT"):
        assert [await read(path) for path in paths] == [(200, said, False)] * 2
    await agent.register("n2", "web")
    assert [await read(path) for path in paths] == [(200, "HIT", True)] * 2
    assert (await agent.send("GET query/q/execute?cached")).headers["X-Cache"] == "MISS"
    await agent.ok(f"DELETE acl/token/{token.accessor}")
    assert [await read(path) for path in paths] == [(403, None, False)] * 2


async def test_on_a_server_a_cached_read_ends_if_only_the_index_has_risen(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The result of a hidden service has the index of all services, but not their topics."""
    read = LocalViews.read
    left = iter(range(10))

    def counted(*arguments: Any) -> Any:
        assert next(left, None) is not None, "an endless loop, which would not even yield"
        return read(*arguments)

    async with guarded_agent() as agent:
        await agent.register("n1", "web")
        path = "GET catalog/service/web?cached"
        index = int((await agent.send(path, "")).headers["X-Consul-Index"])
        await agent.register("n1", "other")
        monkeypatch.setattr(LocalViews, "read", counted)
        response = await agent.send(f"{path}&index={index}", "")
        assert response.status_code == 200
        assert int(response.headers["X-Consul-Index"]) > index


async def test_a_view_that_wakes_its_read_for_nothing_does_not_stop_the_loop() -> None:
    has_yielded = asyncio.Event()

    class Restless(View):
        def use(self, result: ReadResult) -> bool:
            return True

        async def changed(self, min_index: int) -> None:
            assert has_yielded.is_set() or not rounds, "a second round in one iteration"
            rounds.append(asyncio.get_running_loop().call_soon(has_yielded.set))
            if len(rounds) == 2:
                self.result = ReadResult(index=2, value=None)

    class OneView(Views):
        def peek(self, query: Query, token: str) -> View:
            return view

        async def open(self, query: Query, token: str) -> View:
            return view

    rounds: list[object] = []
    views = OneView(cast("Any", None))
    view = Restless(views, ServiceHealth(name="web"), "", ReadResult(index=1, value=None))
    assert await wait_at_any_age(views, view, ReadOptions(min_index=1, wait_ms=60_000)) is view


# Blocking reads


@pytest.mark.parametrize("mode", ["stale", "cached"])
async def test_watchers_cost_the_server_no_reads(scene: Scene, mode: str) -> None:
    view = await scene.view()
    async with scene.watching(f"{WEB}?{mode}&index={view.result.index}", 5) as responses:
        await until(lambda: len(view.waiters) == 5)
        await scene.register(2)
    assert ([port_in(each) for each in responses], scene.calls) == ([2] * 5, [])
    assert {each.headers["X-Consul-Index"] for each in responses} == {str(view.result.index)}


async def test_tokens_share_an_encoding_only_if_they_see_the_same_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown: list[object] = []
    waiting: set[RemoteView] = set()
    show = health.instance_object
    changed = RemoteView.changed
    monkeypatch.setattr(health, "instance_object", lambda row: shown.append(row) or show(row))
    monkeypatch.setattr(RemoteView, "changed", lambda it, at: waiting.add(it) or changed(it, at))

    async def when_all_are_awake(*arguments: Any) -> None:
        await until(lambda: not any(view.waiters for view in waiting))
        await set_list(*arguments)

    monkeypatch.setattr("registry.http.reads.set_list", when_all_are_awake)
    async with guarded_agent() as leader:
        for node in ("a1", "b1"):
            await leader.register(node, "web")
        tokens = [await leader.token(service=":read", node=f"{it}:read") for it in ("a", "a1", "b")]
        arguments = (f"-join=127.0.0.1:{leader.ports.serf_lan}", "-node=here")
        async with guarded_agent(None, arguments, tmp_path, {}, {"agent": ROOT}) as client:
            await client.until("health/node/here?stale")
            index = (await client.send(f"GET {WEB}?stale")).headers["X-Consul-Index"]
            async with asyncio.TaskGroup() as group:
                watches = []
                for count, token in enumerate(tokens, 1):
                    line = f"GET {WEB}?stale&index={index}"
                    watches.append(group.create_task(client.ok(line, token)))
                    await until(lambda count=count: len(waiting) == count)
                shown.clear()
                await leader.register("c1", "web")
    seen = [[row["Node"]["Node"] for row in each.result()] for each in watches]
    assert (seen, len(shown)) == ([["a1"], ["a1"], ["b1"]], 2)


@pytest.mark.parametrize("mode", ["leader", "max_stale=1h"])
async def test_other_modes_wait_on_the_view_and_then_ask(scene: Scene, mode: str) -> None:
    view = await scene.view()
    async with scene.watching(f"{WEB}?{mode}&index={view.result.index}") as responses:
        await until(lambda: len(view.waiters) == 1)
        assert scene.calls == []
        await scene.register(2)
    assert (port_in(responses[0]), len(scene.calls)) == (2, 1)


@pytest.mark.parametrize(
    ("query", "calls"),
    [("stale&index={}", 0), ("index={}", 1), ("consistent&index={}", 1), ("stale&index={}0", 1)],
)
async def test_who_answers_when_the_wait_is_over(scene: Scene, query: str, calls: int) -> None:
    view = await scene.view()
    response = await scene.http.get(f"{WEB}?wait=1ms&{query.format(view.result.index)}")
    assert (port_in(response), len(scene.calls)) == (1, calls)


async def test_a_stale_read_that_does_not_block_asks_a_server(scene: Scene) -> None:
    await scene.view()
    await scene.http.get(f"{WEB}?stale&index=1")
    await scene.http.get(f"{WEB}?stale")
    assert len(scene.calls) == 1


async def test_watchers_leave_half_of_the_memory_to_other_views(scene: Scene) -> None:
    for number in range(6):  # each view takes a seventh of the memory
        await scene.member.server.write(KvSet(key=b"%d" % number, value=bytes(400_000)))
        assert (await scene.http.get(f"/v1/kv/{number}?raw&stale&index=1")).is_success
    assert len(scene.views.table) == 4


async def test_a_watcher_leaves_a_view_that_is_cut_off(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So it fails after the hold time, like any read without a leader."""
    for module in ("view", "remote"):
        monkeypatch.setattr(f"registry.agent.views.{module}.AGE_S_MIN", 0.01)
    view = await scene.view()
    async with scene.watching(f"{WEB}?index={view.result.index}") as responses:
        await until(lambda: len(view.waiters) == 1)
        await scene.cluster.kill(scene.member)
        await until(lambda: scene.calls)
        scene.cluster.restart(scene.member)
        await scene.cluster.leader()
        await scene.register(2)
    assert port_in(responses[0]) == 2


async def test_the_server_counts_those_who_wait_for_a_lock(scene: Scene) -> None:
    server = scene.member.server
    session = await scene.http.put("/v1/session/create", json={"Node": "n", "Checks": []})
    assert (await scene.http.put(f"/v1/kv/a?acquire={session.json()['ID']}")).json()
    index = (await scene.http.get("/v1/kv/a")).headers["X-Consul-Index"]
    async with scene.watching(f"/v1/kv/a?stale&index={index}", 3):
        await until(lambda: server.reads.blocking == 3)
        assert server.machine.topics.count(kv_topic(b"a")) == 3
        await server.write(KvSet(key=b"a", value=b"2"))


async def test_a_watch_of_the_agent_shares_the_view(scene: Scene) -> None:
    view = await scene.view()
    watch = results(WatchDefinition(type="service", service="web", stale=True), scene.agent)
    await anext(watch)
    for port in (2, 3):
        await scene.register(port)
        await until(lambda: view.result.value[0].service.port == port)  # noqa: B023
        assert (await anext(watch))[1][0].service.port == port
    assert len(scene.calls) == 1


async def test_a_plugin_cannot_change_a_view(scene: Scene) -> None:
    view = await scene.view()
    options = ReadOptions(mode="stale", min_index=1, wait_ms=1)
    found = await reads.read(Caller.of(scene.agent, ""), view.query, options)
    assert (found.value, scene.calls) == (view.result.value, [])
    found.value[0].service.meta.clear()
    assert view.result.value[0].service.meta == {"a": "b"}
