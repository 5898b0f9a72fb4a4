"""`/v1/overrides` and `api.overrides`, with access control."""

from __future__ import annotations

from typing import Any

import pytest

from registry.agent.local import sync_reports
from registry.errors import CommandRefused, PermissionDenied
from registry.plugin_api import Rule
from registry.values.overrides import Override, Target
from support.access.guarded import guarded_agent
from support.plugins.acting_plugin import ActingPlugin
from support.timing.waiting import until

DRAIN = {"Service": "web", "Drained": True}
PASSING = "health/service/web?passing"
INVALID: tuple[dict[str, Any], ...] = (
    {"Service": ""},
    {"Service": "", "ServiceID": "web", "Node": "n"},
    {"Node": "n", "Zone": "a"},
    {"Drain": True},
    {"Weight": -1},
    {"Weight": 65536},
    {"AddTags": ["a"], "RemoveTags": ["A"]},
    {"AddTags": ["a" * 5000]},
    {"Meta": {"a b": ""}},
    {"Meta": {"eureka-vipAddress": "db"}},
    {"Meta": {"registry-fail-open": "half"}},
    {"Reason": "a" * 1025},
    {"DrainLabel": "a" * 65},
    {"TTL": "-1s"},
    {"TTL": 60},
    {"ExpiresAt": "1h"},
    {"ExpiresAt": "1960-01-01T00:00:00Z"},
)


async def test_a_drain_outlives_its_program_until_it_expires() -> None:
    async with guarded_agent() as agent:
        await agent.ok("PUT agent/service/register", body={"Name": "web"})
        for wrong in INVALID:
            assert await agent.status("PUT overrides", body=DRAIN | wrong) == 400, wrong
        refused = await agent.send("PUT overrides", body=DRAIN)
        assert (refused.status_code, "instance of: web;" in refused.text) == (409, True)
        done = await agent.ok("PUT overrides?force&reason=slow", body=DRAIN | {"TTL": "1h"})
        assert done == {"Written": True, "Instances": 1, "Drained": 1, "Shadowed": 0}
        for wrong_name in ("id", "ServiceID"):
            assert await agent.status(f"DELETE overrides?service=web&{wrong_name}=a") == 400
        assert await agent.status("DELETE overrides?service=web&service-id=") == 400
        assert await agent.status("DELETE overrides?service=web", body={"ServiceID": "a"}) == 400

        await agent.ok("PUT agent/service/deregister/web")
        await agent.ok("PUT agent/service/register", body={"Name": "web"})
        assert not await agent.ok(f"GET {PASSING}")
        (check,) = await agent.ok("GET health/checks/web")
        assert check["Notes"] == "drained (service web): slow"

        (shown,) = await agent.ok("GET overrides")
        assert shown["Author"]["Address"] == "127.0.0.1"
        assert not (await agent.ok("DELETE overrides?service=web&cas=1"))["Written"]
        await agent.ok("PUT overrides", body=shown)
        assert await agent.ok("GET overrides") == [shown]
        await agent.ok(f"PUT overrides?cas={shown['ModifyIndex']}", body=shown | {"TTL": "1s"})
        await agent.until(PASSING)
        assert not await agent.ok("GET overrides")


async def test_a_team_steers_and_sees_only_its_own() -> None:
    async with guarded_agent() as agent:
        await agent.register("host", "web")
        team = await agent.token(service=":write =web:deny", node=":write =host:deny")
        for target in ({"Service": "web"}, {"Service": "WEB"}, {"Node": "HOST"}, {"Zone": "a"}):
            assert await agent.status("PUT overrides", team, target | {"Weight": 2}) == 403
            await agent.ok("PUT overrides", body=target | {"Weight": 2})
        assert not await agent.ok("GET overrides", team)
        assert not (await agent.ok("GET timeline?kind=override", team))["Entries"]
        host = await agent.token(node="=host:write")
        assert [each["Author"] for each in await agent.ok("GET overrides", host)] == [None]
        refused = await agent.send("PUT overrides", host, {"Node": "host", "Drained": True})
        assert (refused.status_code, "web" in refused.text) == (409, False)


async def test_write_on_nodes_gives_no_service_tags_or_metadata() -> None:
    async with guarded_agent() as agent:
        token = await agent.token(service=":write =web:read", node=":write")
        for target in ({"Node": "host"}, {"Zone": "a"}):
            for labels in ({"AddTags": ["a"]}, {"RemoveTags": ["a"]}, {"Meta": {"a": "1"}}):
                body = {**target, **labels}
                assert await agent.status("PUT overrides", token, body) == 403
                await agent.ok("PUT overrides", body=body)
                await agent.ok("PUT overrides", token, {**body, "Drained": True, "Weight": 2})
            assert await agent.status("PUT overrides", token, {**target, "Meta": {"a": "2"}}) == 403


async def test_a_plugin_steers_what_it_has_declared() -> None:
    plugin = ActingPlugin(Rule("service", "write", name="web"))
    async with guarded_agent({"mine": plugin}) as agent:
        await agent.register("host", "web")
        await agent.ok("PUT overrides", body={"Service": "db", "Weight": 2})
        overrides = (await plugin.api()).overrides
        for target in (Target("db"), Target(node="host"), Target(zone="a")):
            with pytest.raises(PermissionDenied):
                await overrides.delete(target)
        drain = Override(target=Target("web", "web"), drained=True)
        with pytest.raises(CommandRefused, match="no healthy instance"):
            await overrides.put(drain)
        assert [await overrides.put(drain, force=True, cas=0) for _ in "12"] == [True, False]
        assert await overrides.list() == [await overrides.get(drain.target)]
        assert await overrides.get(Target("web")) is None
        assert not await agent.ok(f"GET {PASSING}")
        assert await overrides.delete(drain.target)
        assert await agent.ok(f"GET {PASSING}")


async def test_an_agent_learns_a_drain_before_it_removes_the_instance(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It needs that if the program returns in an outage."""
    monkeypatch.setattr(sync_reports, "ADJUSTMENTS_PAUSE_S", 3600)
    async with guarded_agent() as agent:

        async def is_drained(name: str) -> bool:
            return await agent.status(f"GET agent/health/service/id/{name}") == 503

        for name in ("db", "web"):
            await agent.ok("PUT agent/service/register", body={"Name": name})
        await agent.ok("PUT overrides?force", body=DRAIN | {"Service": "db"})
        await until(lambda: is_drained("db"))  # the pause begins
        await agent.ok("PUT overrides?force", body=DRAIN)
        await agent.ok("PUT agent/service/deregister/web")
        await agent.ok("PUT agent/service/register", body={"Name": "web"})
        await until(lambda: is_drained("web"))
        assert await is_drained("db")
