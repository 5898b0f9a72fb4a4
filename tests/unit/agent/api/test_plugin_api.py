"""`context.api` on one agent: its operations, the declared permissions, watches and snapshots."""

import asyncio
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from registry.errors import (
    CommandRefused,
    Corrupt,
    PermissionDenied,
    Rejected,
    TooLarge,
    TransactionFailed,
    Unavailable,
    WaitedTooLong,
)
from registry.hooks import HttpRoute, hookimpl
from registry.plugin_api import Api, KeyOperation, Rule, SnapshotInfo
from registry.testing.in_process import InProcessAgent, agent_in_process
from registry.values.catalog import Check, Node, Service
from support.access.guarded import ROOT, guarded_agent
from support.plugins.acting_plugin import EVERYTHING, ActingPlugin
from support.timing.waiting import until

NODE = Node(node="db1", address="10.0.0.1")


@asynccontextmanager
async def started(*rules: Rule) -> AsyncIterator[tuple[Api, InProcessAgent]]:
    plugin = ActingPlugin(*rules)
    async with agent_in_process({"mine": plugin}) as agent:
        yield await plugin.api(), agent


async def test_keys_and_transactions() -> None:
    async with started(*EVERYTHING) as (api, agent):
        assert await api.kv.put("a/1", b"one", flags=7, cas=0)
        assert not await api.kv.put("a/1", b"two", cas=0)
        entry = await api.kv.get("a/1")
        assert entry is not None
        assert (entry.value, entry.flags) == (b"one", 7)
        assert (await agent.http.get("/v1/kv/a/1?raw")).content == b"one"

        moves = [KeyOperation("set", "a/b/2", b"two"), KeyOperation("delete-cas", "a/1", index=1)]
        with pytest.raises(TransactionFailed) as failure:
            await api.kv.transaction(moves)
        assert list(failure.value.reasons) == [1]
        assert await api.kv.list("a/") == [entry]
        (written, read) = await api.kv.transaction([moves[0], KeyOperation("get", "a/1")])
        assert (written.key, read) == ("a/b/2", entry)
        assert await api.kv.transaction([KeyOperation("get", "a/1")]) == [entry]
        assert await api.kv.keys("a/", separator="/") == ["a/1", "a/b/"]

        assert not await api.kv.delete("a/1", cas=1)
        assert await api.kv.delete("a/1", cas=entry.modify_index)
        await api.kv.delete_tree("a/")
        assert (await api.kv.get("a/1"), await api.kv.list("")) == (None, [])


async def test_cached_reads_on_a_server_are_current_and_keep_to_the_declaration() -> None:
    plugin = ActingPlugin(Rule("key", "read", prefix="a/"))
    async with guarded_agent({"mine": plugin}) as agent:
        api = (await plugin.api()).using(consistency="cached")
        for keys in (["a/1"], ["a/1", "a/2"]):
            await agent.ok(f"PUT kv/{keys[-1]}", body=1)
            await agent.ok("PUT kv/b", body=1)
            assert await api.kv.keys("") == keys
            assert [each.key for each in await api.kv.list("")] == keys
        with pytest.raises(PermissionDenied):
            await api.kv.get("b")
        with pytest.raises(Rejected, match="max_age_s"):
            api.using(max_age_s=float("nan"))


async def test_invalid_arguments_never_reach_the_log() -> None:
    wrong: Any = "text"
    async with started(*EVERYTHING) as (api, _):
        with pytest.raises(Rejected, match="value"):
            await api.kv.put("a", wrong)
        with pytest.raises(Rejected, match="flags"):
            await api.kv.put("a", b"", flags=-1)
        with pytest.raises(Rejected, match="port"):
            await api.catalog.register(NODE, Service(name="db", port=wrong))
        with pytest.raises(Rejected, match="passing_only"):
            await api.health.service("db", passing=wrong)
        with pytest.raises(Rejected, match="Scripts are disabled"):
            await api.agent.register({"Name": "a", "Check": {"Args": ["true"], "Interval": "1s"}})
        with pytest.raises(TooLarge):
            await api.kv.put("a", bytes(1 << 20))
        with pytest.raises(CommandRefused, match="invalid session"):
            await api.kv.acquire("a", str(uuid.uuid4()))
        assert await api.kv.put("a", b"")


async def test_wrong_types_and_ranges_are_rejected() -> None:
    wrong: Any = 5
    calls: list[tuple[Callable[[Any], Awaitable[object]], str]] = [
        (lambda api: api.kv.put("a", None), "must be bytes, not NoneType"),
        (lambda api: api.kv.put("a", "text"), "must be bytes, not str"),
        (lambda api: api.kv.transaction([KeyOperation("set", "a", wrong)]), "must be bytes"),
        (lambda api: api.kv.put("a\ud800", b""), "surrogates"),
        (lambda api: api.kv.get(5), "must be str, not int"),
        (lambda api: api.kv.delete_tree(None), "must be str"),
        (lambda api: api.health.node(5), "must be str"),
        (lambda api: api.health.checks("zap"), "Invalid check status"),
        (lambda api: api.health.service("web", tags="abc"), "tags must be a list"),
        (lambda api: api.sessions.create(checks="serfHealth"), "checks must be a list"),
        (lambda api: api.sessions.create(ttl_s=float("nan")), "ttl_s must be from"),
        (lambda api: api.sessions.create(lock_delay_s=-5), "lock_delay_s must be from 0 to 60"),
    ]
    async with started(*EVERYTHING) as (api, _):
        for call, text in calls:
            with pytest.raises(Rejected, match=text):
                await call(api)


async def test_sessions_hold_locks() -> None:
    async with started(Rule("key", "write"), Rule("session", "write", "test-node")) as (api, agent):
        await until(lambda: _has_node_check(agent))
        with pytest.raises(Rejected, match="ttl_s must be from"):
            await api.sessions.create(ttl_s=0.001)
        first, second = [await api.sessions.create(ttl_s=60, lock_delay_s=0) for _ in range(2)]
        assert [await api.kv.acquire("lock", each.id) for each in (first, second)] == [True, False]
        assert await api.sessions.renew(first.id) == await api.sessions.get(first.id) == first
        await api.sessions.destroy(first.id)
        assert (await api.sessions.renew(first.id), await api.sessions.list()) == (None, [second])
        assert await api.kv.acquire("lock", second.id)
        assert await api.kv.release("lock", second.id)

        await agent.http.put("/v1/catalog/register", json={"Node": "other", "Address": "10.0.0.2"})
        created = await agent.http.put("/v1/session/create", json={"Node": "other", "Checks": []})
        with pytest.raises(PermissionDenied):
            await api.sessions.destroy(created.json()["ID"])


async def _has_node_check(agent: InProcessAgent) -> bool:
    return "serfHealth" in (await agent.http.get("/v1/health/node/test-node")).text


async def test_catalog_and_health() -> None:
    async with started(*EVERYTHING) as (api, _):
        check = Check(name="up", service_id="db", status="critical")
        await api.catalog.register(NODE, Service(name="db", port=5432, tags=("main",)), [check])
        assert (await api.catalog.services())["db"] == ["main"]
        assert [each.port for each in await api.catalog.node_services("db1")] == [5432]
        (instance,) = await api.health.service("db", tags=["main"])
        assert (instance.node.datacenter, instance.node in await api.catalog.nodes()) == (
            "dc1",
            True,
        )
        assert (
            await api.health.node("db1") == await api.health.checks("critical") == instance.checks
        )
        assert await api.health.service("db", passing=True) == []
        await api.catalog.deregister("db1", service_id="db")
        assert await api.health.service("db") == []


async def test_a_registration_needs_the_rules_for_all_that_it_changes() -> None:
    rules = Rule("node", "write", "db1"), Rule("service", "write", "db")
    async with started(*rules) as (api, agent):
        theirs = str(uuid.uuid4())
        mine = str(uuid.uuid4())
        body = {"Node": "web1", "ID": theirs, "Address": "10.0.0.2"}
        await agent.http.put("/v1/catalog/register", json=body)
        proxy = Service(
            name="db", kind="connect-proxy", port=1, proxy={"DestinationServiceName": "web"}
        )
        outcomes = await asyncio.gather(
            api.catalog.register(NODE, proxy),
            api.catalog.register(NODE, None, [Check(name="up", service_name="web")]),
            api.catalog.register(msgspec.structs.replace(NODE, id=theirs)),
            return_exceptions=True,
        )
        assert list(map(type, outcomes)) == [PermissionDenied] * 3
        for _ in range(2):
            await api.catalog.register(msgspec.structs.replace(NODE, id=mine))


async def test_an_alias_check_does_not_get_the_token_of_the_server() -> None:
    plugin = ActingPlugin(Rule("service", "write", "web"))
    async with guarded_agent({"mine": plugin}, tokens={}):
        api = await plugin.api()
        for check in ({"AliasNode": "undeclared"}, {"AliasService": "undeclared"}):
            with pytest.raises(Rejected, match="alias check"):
                await api.agent.register({"Name": "web", "Check": check})
            await api.using(token=ROOT).agent.register({"Name": "web", "Check": check})


async def test_a_local_service_reaches_the_catalog_without_a_token() -> None:
    plugin = ActingPlugin(Rule("service", "write", "web"), Rule("node", "read"))
    async with guarded_agent({"mine": plugin}, tokens={}):
        api = await plugin.api()
        with pytest.raises(PermissionDenied):
            await api.agent.register({"Name": "db"})
        await api.agent.register({"Name": "web", "Check": {"CheckID": "alive", "TTL": "1h"}})
        assert [each.name for each in await api.agent.services()] == ["web"]
        await api.agent.update_ttl("alive", "passing")
        await until(lambda: _passes(api))
        assert [await api.agent.deregister("web") for _ in range(2)] == [True, False]
        assert await api.health.service("web") == []


async def _passes(api: Api) -> bool:
    return bool(await api.health.service("web", passing=True))


@pytest.mark.slow
async def test_a_local_service_and_its_token_are_not_stored(tmp_path: Path) -> None:
    plugin = ActingPlugin(*EVERYTHING)
    arguments = ("-server", "-bootstrap")
    async with agent_in_process({"mine": plugin}, arguments=arguments, data_dir=tmp_path) as agent:
        await agent.http.put("/v1/agent/service/register", json={"Name": "stored"})
        await (await plugin.api()).agent.register({"Name": "web", "Check": {"TTL": "1h"}})
    async with agent_in_process(arguments=arguments, data_dir=tmp_path) as agent:
        assert list((await agent.http.get("/v1/agent/services")).json()) == ["stored"]
        assert (await agent.http.get("/v1/agent/checks")).json() == {}


async def test_a_client_agent_without_servers_is_unavailable_and_not_denied(tmp_path: Path) -> None:
    plugin = ActingPlugin(*EVERYTHING)
    config = {"acl": {"enabled": True}, "performance": {"rpc_hold_timeout": "10ms"}}
    async with agent_in_process({"mine": plugin}, config=config, arguments=(), data_dir=tmp_path):
        with pytest.raises(Unavailable):
            await (await plugin.api()).agent.register({"Name": "web"})


UNDECLARED: dict[str, Callable[[Api], Awaitable[object]]] = {
    "get": lambda api: api.kv.get("other"),
    "list": lambda api: api.kv.list("other/"),
    "keys": lambda api: api.kv.keys("other/"),
    "put": lambda api: api.kv.put("shown/a", b""),
    "delete": lambda api: api.kv.delete("shown/a"),
    "delete_tree": lambda api: api.kv.delete_tree(""),
    "acquire": lambda api: api.kv.acquire("shown/a", ""),
    "release": lambda api: api.kv.release("shown/a", ""),
    "set": lambda api: api.kv.transaction([KeyOperation("set", "shown/a")]),
    "delete-tree": lambda api: api.kv.transaction([KeyOperation("delete-tree", "shown/")]),
    "check-index": lambda api: api.kv.transaction([KeyOperation("check-index", "other")]),
    "with a token": lambda api: api.using(token=ROOT).kv.get("other"),
    "nodes": lambda api: api.catalog.nodes(),
    "services": lambda api: api.catalog.services(),
    "node_services": lambda api: api.catalog.node_services("db1"),
    "register": lambda api: api.catalog.register(NODE),
    "deregister": lambda api: api.catalog.deregister("db1"),
    "instances": lambda api: api.health.service("consul"),
    "node": lambda api: api.health.node("db1"),
    "checks": lambda api: api.health.checks(),
    "local services": lambda api: api.agent.services(),
    "local register": lambda api: api.agent.register({"Name": "web"}),
    "local deregister": lambda api: api.agent.deregister("theirs"),
    "rerun_transforms": lambda api: api.agent.rerun_transforms("theirs"),
    "update_ttl": lambda api: api.agent.update_ttl("service:theirs", "passing"),
    "create": lambda api: api.sessions.create(),
    "renew": lambda api: api.sessions.renew(str(uuid.uuid4())),
    "sessions": lambda api: api.sessions.list(),
    "save": lambda api: anext(api.snapshots.save()),
    "keys_error": lambda api: api.snapshots.keys_error(
        SnapshotInfo(index=1, term=1, state_bytes=1)
    ),
}


async def test_what_is_not_declared_is_denied_also_without_access_control() -> None:
    async with started(Rule("key", "read", prefix="shown/")) as (api, agent):
        theirs = {"Name": "theirs", "Check": {"TTL": "1h"}}
        await agent.http.put("/v1/agent/service/register", json=theirs)
        outcomes = await asyncio.gather(
            *(call(api) for call in UNDECLARED.values()), return_exceptions=True
        )
        kinds = dict(zip(UNDECLARED, map(type, outcomes), strict=True))
        assert kinds == dict.fromkeys(UNDECLARED, PermissionDenied)
        assert [each for each in outcomes if "does not declare" not in str(each)] == []
        assert "does not declare key:read on 'other'" in str(outcomes[0])
        assert agent.report("mine")["Permissions"] == ['key_prefix "shown/" { policy = "read" }']


async def test_lists_have_only_what_is_declared() -> None:
    rules = Rule("key", "read", prefix="a/b/"), Rule("service", "read", "db"), Rule("node", "read")
    async with started(*rules) as (api, agent):
        for key in ("a/b/1", "a/c", "d/e"):
            await agent.http.put(f"/v1/kv/{key}")
        for name in ("db", "web"):
            body = {"Node": "db1", "Address": "10.0.0.1", "Service": {"Service": name}}
            await agent.http.put("/v1/catalog/register", json=body)
        tree = await api.kv.transaction([KeyOperation("get-tree", "a/")])
        assert [each.key for each in (*tree, *await api.kv.list(""))] == ["a/b/1"] * 2
        assert await api.kv.keys("", separator="/") == ["a/"]
        assert list(await api.catalog.services()) == ["db"]
        assert [each.name for each in await api.catalog.node_services("db1")] == ["db"]


class Settings(msgspec.Struct, frozen=True):
    prefix: str = "a/"


class WithSettings(ActingPlugin):
    @hookimpl
    def registry_settings(self) -> type[Settings]:
        return Settings

    @hookimpl
    def registry_permissions(self, settings: Settings) -> list[Rule]:  # type: ignore[override]
        return [Rule("key", "write", prefix=settings.prefix)]


async def test_registry_permissions() -> None:
    plugin = WithSettings()
    async with agent_in_process({"mine": plugin}) as agent:
        api = await plugin.api()
        changes = api.kv.get("a/1").watch()
        assert await anext(changes) is None
        agent.write_config("mine.json", {"plugins": {"settings": {"mine": {"prefix": "b/"}}}})
        await until(lambda: "b/" in str(agent.report("mine")["Permissions"]))
        assert await api.kv.put("b/1", b"")
        await agent.http.put("/v1/kv/a/1")
        with pytest.raises(PermissionDenied):
            await anext(changes)


async def test_many_watches_run_on_the_loop_of_the_plugin_and_end_with_their_task() -> None:
    plugin = ActingPlugin(*EVERYTHING)
    seen = list[bytes | None]()

    async def follow(api: Api, number: int) -> None:
        async for entry in api.kv.get(f"key{number % 100}").watch():
            seen.append(entry and entry.value)

    async def follow_all(api: Api) -> None:
        await asyncio.gather(*(follow(api, number) for number in range(1000)))

    async with agent_in_process({"mine": plugin}):
        api = await plugin.api()
        following = plugin.run(follow_all)
        await until(lambda: len(seen) == 1000 and len(asyncio.all_tasks()) > 1000)
        await api.kv.put("key7", b"new")
        await until(lambda: seen[1000:] == [b"new"] * 10)
        following.cancel()
        await until(lambda: len(asyncio.all_tasks()) < 200)


async def test_a_snapshot_is_saved_and_verified(tmp_path: Path) -> None:
    path = tmp_path / "backup.snap"
    async with started(*EVERYTHING) as (api, agent):
        await api.kv.put("a", b"saved")
        index = (await api.kv.get("a").fetch()).index
        async with aclosing(api.snapshots.save()) as parts:
            content = b"".join([part async for part in parts])
        path.write_bytes(content)
        assert (await api.snapshots.verify(path)).index >= index
        await api.kv.delete("a")
        await agent.http.put("/v1/snapshot", content=content)
        assert await api.kv.keys("") == ["a"]
        path.write_bytes(content[: len(content) // 2])
        with pytest.raises(Corrupt):
            await api.snapshots.verify(path)


class WithRoute(ActingPlugin):
    async def copy(self, request: Request) -> Response:
        api: Api = request.state.api
        await api.kv.put(request.path_params["key"], b"", cas=0)
        return JSONResponse([request.state.caller.token, await api.kv.keys("a")])

    @hookimpl
    def registry_http_routes(self) -> list[HttpRoute]:
        route = Route("/v1/mine/{key}", self.copy, methods=["PUT"])
        return [HttpRoute(route, needs=("key", "{each}", "write"))]


async def test_a_route_has_the_permissions_of_its_client_and_not_those_of_the_plugin() -> None:
    blocked = {"block_endpoints": ["/v1/kv/blocked"]}
    async with guarded_agent(
        {"mine": WithRoute(*EVERYTHING)}, tokens={}, http_config=blocked
    ) as agent:
        token = await agent.token(key="=a1:write")
        assert await agent.status("PUT /v1/mine/a2") == 200
        assert (await agent.send("PUT /v1/mine/a1", token)).json() == [token, ["a1"]]
        assert await agent.status("PUT /v1/mine/a3", token) == 403
        assert await agent.status("PUT /v1/mine/a1", "") == 403
        assert await agent.status("PUT /v1/mine/blocked") == 403


@pytest.mark.parametrize("as_plugin", [False, True])
async def test_a_route_that_has_written_gets_no_429(as_plugin: bool) -> None:
    async def refused(request: Request) -> Response:
        for key in request.query_params:
            await (request.state.context if as_plugin else request.state).api.kv.put(key, b"")
        raise WaitedTooLong

    class Plugin:
        @hookimpl
        def registry_permissions(self) -> list[Rule]:
            return [Rule("key", "write", prefix="a")]

        @hookimpl
        def registry_http_routes(self) -> list[HttpRoute]:
            route = Route("/mine", refused, methods=["PUT"])
            return [HttpRoute(route, needs=("key", "a", "write"))]

    async with agent_in_process({"mine": Plugin()}) as agent:
        assert "outcome unknown" in (await agent.http.put("/mine?a=1")).text
        assert (await agent.http.put("/mine")).status_code == 429
