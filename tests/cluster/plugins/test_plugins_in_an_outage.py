"""While DNS answers without servers, so do the plugins that serve discovery."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import dns.asyncquery
import dns.message
import pytest

from registry.agent.caller import Caller
from registry.errors import PermissionDenied, TokenNotFound, Unavailable
from registry.plugin_api import Api, Rule
from registry.state.base import ReadOptions
from support.access.guarded import ACL, ROOT, Guarded, guarded_agent
from support.plugins.acting_plugin import ActingPlugin
from support.timing.waiting import until

pytestmark = pytest.mark.slow

DECLARED = (Rule("service", "read", name="web"), Rule("node", "read"), Rule("key", "read", "a"))


class Pair(NamedTuple):
    server: Guarded
    client: Guarded
    api: Api  # of a plugin on the client agent, with the permissions `DECLARED`
    stop_server: Callable[[], Awaitable[None]]


@asynccontextmanager
async def pair(root: Path, hold: str, down_policy: str = "extend-cache") -> AsyncIterator[Pair]:
    """A server with the services "web" and "payroll", and a client agent that caches no token for
    long. A request waits `hold` for a server."""
    plugin = ActingPlugin(*DECLARED)
    async with AsyncExitStack() as servers:
        server = await servers.enter_async_context(
            guarded_agent(arguments=("-server", "-bootstrap"), data_dir=root / "server")
        )
        await until(server.is_ready)
        for name in ("web", "payroll"):
            await server.register("host", name)
        async with guarded_agent(
            {"mine": plugin},
            arguments=(),
            data_dir=root / "client",
            selection={"settings": {"eureka": {"services": ["*"]}}},
            node_name="client",
            retry_join=[f"127.0.0.1:{server.ports.serf_lan}"],
            leave_on_terminate=False,
            acl=ACL
            | {"token_ttl": "1ms", "down_policy": down_policy}
            | {"tokens": {"agent": ROOT, "dns": ROOT}},
            performance={"rpc_hold_timeout": hold},
        ) as client:
            await until(client.is_ready)
            yield Pair(server, client, await plugin.api(), servers.aclose)


async def addresses_in_dns(agent: Guarded) -> list[str]:
    question = dns.message.make_query("web.service.consul", "A")
    answer = await dns.asyncquery.udp(question, "127.0.0.1", timeout=10, port=agent.ports.dns)
    return [str(record) for records in answer.answer for record in records]


async def applications(agent: Guarded, token: str, query: str = "") -> list[str]:
    """The names in the list that a client of Eureka gets."""
    headers = {"X-Consul-Token": token, "Accept": "application/json"}
    listed = (await agent.http.get(f"/eureka/apps{query}", headers=headers)).raise_for_status()
    return sorted(each["name"] for each in listed.json()["applications"]["application"])


@pytest.mark.essential
async def test_routes_of_discovery_answer_with_the_permissions_of_the_caller(
    tmp_path: Path,
) -> None:
    """The hold time is longer than the client's patience, so no step may wait for a server."""

    async def has_aged() -> bool:
        return await age_s() >= 1

    async def age_s() -> int:
        answer = await client.http.get("/eureka/apps", headers={"X-Consul-Token": ROOT})
        return int(answer.headers["Age"])

    async with pair(tmp_path, hold="10m") as (server, client, _, stop_server):
        weak = await server.token(service="=web:read", node=":read")
        expected = {weak: ["WEB"], ROOT: ["PAYROLL", "WEB"]}
        assert await addresses_in_dns(client) == ["10.0.0.1"]
        assert {token: await applications(client, token) for token in expected} == expected
        assert await age_s() == 0
        await stop_server()
        assert await addresses_in_dns(client) == ["10.0.0.1"]
        assert {token: await applications(client, token) for token in expected} == expected
        assert await applications(client, weak, "?stale") == ["WEB"]
        await until(has_aged)


async def test_spring_gets_its_configuration(tmp_path: Path) -> None:
    async def read() -> Any:
        path = "/spring-config/instance=web-1/web/default"
        headers = {"X-Config-Token": ROOT}
        found = (await client.http.get(path, headers=headers)).raise_for_status().json()
        return found["propertySources"][0]["source"]

    async with pair(tmp_path, hold="10m") as (server, client, api, stop_server):
        await server.ok(
            "PUT release/apply", body={"Files": {"web/default.yaml": "a: 1"}, "Now": True}
        )
        assert await read() == {"a": 1}
        await stop_server()
        await until(lambda: api._actor.agent.servers.views.age_in_outage_s(ROOT))
        assert await read() == {"a": 1}


async def test_lists_have_a_service_that_came_after_the_last_request(tmp_path: Path) -> None:
    paths = ["/eureka/apps", "/eureka/apps/delta", "/eureka/vips/s7"]

    async def have_it() -> list[bool]:
        answers = [await client.http.get(path, headers={"X-Consul-Token": ROOT}) for path in paths]
        return ["newcomer" in each.raise_for_status().text for each in answers]

    async with pair(tmp_path, hold="200ms") as (server, client, api, stop_server):
        assert not any(await have_it())
        await server.register("newcomer", "s7")
        await views_have_caught_up(api, ROOT)
        await stop_server()
        assert all(await have_it())


async def views_have_caught_up(api: Any, token: str) -> None:
    """Wait until each view of the token on the client agent has what the server would answer."""
    caller = Caller.of(api._actor.agent, token)

    async def is_current() -> bool:
        for view in [each for each in caller.views.table if each.token == token]:
            latest = await caller.read(view.query, ReadOptions())
            if not view.use(view.result) or view.result.value != latest.value:
                return False
        return True

    await until(is_current)


@pytest.mark.parametrize("down_policy", ["extend-cache", "allow"])
async def test_routes_do_not_wait_for_a_token_that_changed_before_the_outage(
    tmp_path: Path, down_policy: str
) -> None:

    async with pair(tmp_path, "10m", down_policy) as (server, client, plain, stop_server):
        token = await server.token(service=":read", node=":read")
        assert await applications(client, token) == ["PAYROLL", "WEB"]
        await server.change(token, service="=web:read", node=":read")
        await views_have_caught_up(plain, token)
        await stop_server()
        async with asyncio.timeout(10):
            assert await applications(client, token) == ["WEB"]
            permissions = await plain.using(consistency="cached", token=token).permissions()
            assert not permissions.allows("service", "payroll", "read")


async def test_cached_reads_outlast_the_servers_and_tell_their_age(tmp_path: Path) -> None:
    async def read() -> tuple[Any, ...]:
        entry = await api.kv.get("a")
        (instance,) = await api.health.service("web")
        return dict(await api.catalog.services()), instance.node.node, entry and entry.value

    async def has_aged() -> bool:
        result = await api.health.service("web").fetch()
        return result.last_contact_ms >= 1000 and not result.known_leader

    async with pair(tmp_path, hold="200ms") as (server, client, plain, stop_server):
        api = plain.using(consistency="cached")
        await server.ok("PUT kv/a", body=1)
        assert await read() == ({"web": []}, "host", b"1")
        assert (await api.health.service("web").fetch()).last_contact_ms == 0
        everything = await client.ok("GET health/service/payroll?cached")
        await stop_server()
        await until(has_aged)
        assert await read() == ({"web": []}, "host", b"1")
        # The plugin's token has this view, but the plugin has not declared the service.
        assert await client.ok("GET health/service/payroll?cached") == everything
        with pytest.raises(PermissionDenied):
            await api.health.service("payroll")
        for needs_a_server in (
            plain.health.service("web"),
            api.using(consistency="consistent").health.service("web"),
            api.using(max_age_s=0.5).health.service("web"),
            api.using(token="another").health.service("web"),
            api.catalog.nodes(),  # never asked for
        ):
            with pytest.raises(Unavailable):
                await needs_a_server


async def test_cached_reads_follow_changes_and_revocations(tmp_path: Path) -> None:
    async with pair(tmp_path, hold="7s") as (server, _, plain, _):
        token = await server.issue(
            'service "web" { policy = "read" }\nnode_prefix "" { policy = "read" }'
        )
        api = plain.using(consistency="cached", token=token.secret)
        (await api.health.service("web"))[0].checks.clear()  # must not change the view
        async with asyncio.timeout(30), aclosing(api.health.service("web").watch()) as changes:
            assert [len(each.checks) for each in await anext(changes)] == [1]
            await server.register("second", "web")
            assert [each.node.node for each in await anext(changes)] == ["host", "second"]
            await server.ok(f"DELETE acl/token/{token.accessor}")
            with pytest.raises(TokenNotFound):
                await anext(changes)
        with pytest.raises(TokenNotFound):
            await api.health.service("web")
