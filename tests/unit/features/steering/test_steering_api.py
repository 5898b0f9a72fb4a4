"""`/v1/drains`, `/v1/weights` and `api.drains`, with access control."""

from typing import Any

import pytest

from registry.errors import CommandRefused, PermissionDenied
from registry.plugin_api import Rule
from registry.values.steering import Drain, Target
from support.access.guarded import Guarded, guarded_agent
from support.plugins.acting_plugin import ActingPlugin
from support.timing.waiting import until

DRAIN = {"Service": "web"}
PASSING = "health/service/web?passing"
INVALID: tuple[dict[str, Any], ...] = (
    {"Service": ""},
    {"Service": "", "ServiceID": "web", "Node": "n"},
    {"Node": "n", "Zone": "a"},
    {"Weight": 2},
    {"Reason": "a" * 1025},
    {"Label": "a" * 65},
    {"TTL": "-1s"},
    {"TTL": 60},
    {"ExpiresAt": "1h"},
    {"ExpiresAt": "1960-01-01T00:00:00Z"},
)


async def test_a_drain_outlives_its_program_until_it_expires(agent: Guarded) -> None:
    await agent.ok("PUT agent/service/register", body={"Name": "web"})
    for wrong in INVALID:
        assert await agent.status("PUT drains", body=DRAIN | wrong) == 400, wrong
    refused = await agent.send("PUT drains", body=DRAIN)
    assert (refused.status_code, "instance of: web;" in refused.text) == (409, True)
    done = await agent.ok("PUT drains?force&reason=slow", body=DRAIN | {"TTL": "1h"})
    assert done == {"Instances": 1}
    for wrong_name in ("id", "ServiceID"):
        assert await agent.status(f"DELETE drains?service=web&{wrong_name}=a") == 400
    assert await agent.status("DELETE drains?service=web&service-id=") == 400
    assert await agent.status("DELETE drains?service=web", body={"ServiceID": "a"}) == 400

    await agent.ok("PUT agent/service/deregister/web")
    await agent.ok("PUT agent/service/register", body={"Name": "web"})
    assert not await agent.ok(f"GET {PASSING}")
    (check,) = await agent.ok("GET health/checks/web")
    assert check["Notes"] == "drained (service web): slow"

    (shown,) = await agent.ok("GET drains")
    assert shown["Author"]["Address"] == "127.0.0.1"
    await agent.ok("DELETE drains?service=web&label=job")
    assert await agent.ok("GET drains") == [shown]
    await agent.ok("PUT drains", body=DRAIN | {"TTL": "1s"})
    await agent.until(PASSING)
    assert not await agent.ok("GET drains")


async def test_a_weight_lasts_until_it_is_reset(agent: Guarded) -> None:
    await agent.register("host", "web")
    for wrong in (0, -1, 65536, None, "heavy"):
        assert await agent.status("PUT weights", body=DRAIN | {"Weight": wrong}) == 400, wrong
    await agent.ok("PUT weights", body=DRAIN | {"Weight": 5})
    await agent.register("host", "web")
    assert (await agent.ok(f"GET {PASSING}"))[0]["Service"]["Weights"]["Passing"] == 5
    assert (await agent.ok("DELETE weights?service=web"))["HadWeight"]
    assert (await agent.ok(f"GET {PASSING}"))[0]["Service"]["Weights"]["Passing"] == 1


@pytest.mark.parametrize(("kind", "more"), [("drain", {}), ("weight", {"Weight": 2})])
async def test_a_team_steers_and_sees_only_its_own(kind: str, more: dict[str, Any]) -> None:
    async with guarded_agent() as agent:
        await agent.register("host", "web")
        team = await agent.token(service=":write =web:deny", node=":write =host:deny")
        for target in ({"Service": "web"}, {"Service": "WEB"}, {"Node": "HOST"}, {"Zone": "a"}):
            assert await agent.status(f"PUT {kind}s", team, target | more) == 403
            await agent.ok(f"PUT {kind}s" + ("" if more else "?force"), body=target | more)
        for query in ("service=WEB", "node=HOST", "zone=a"):
            assert await agent.status(f"DELETE {kind}s?{query}", team) == 403
        assert not await agent.ok(f"GET {kind}s", team)
        assert not (await agent.ok(f"GET timeline?kind={kind}", team))["Entries"]
        host = await agent.token(node="=host:write")
        assert [each["Author"] for each in await agent.ok(f"GET {kind}s", host)] == [None]


async def test_an_outcome_names_nothing_that_the_token_may_not_read(agent: Guarded) -> None:
    await agent.register("host", "web")
    host = await agent.token(node="=host:write")
    refused = await agent.send("PUT drains", host, {"Node": "host"})
    assert (refused.status_code, "web" in refused.text) == (409, False)
    await agent.ok("PUT drains?force", body=DRAIN)
    outcome = await agent.ok("DELETE drains?node=host", host)
    assert (outcome["StillOut"], outcome["Obstacles"]) == (1, [])
    assert (await agent.ok("DELETE drains?node=host"))["Obstacles"][0]["Service"] == "web"


async def test_a_plugin_drains_what_it_has_declared() -> None:
    plugin = ActingPlugin(Rule("service", "write", name="web"))
    async with guarded_agent({"mine": plugin}) as agent:
        await agent.register("host", "web")
        await agent.ok("PUT drains", body={"Service": "db"})
        drains = (await plugin.api()).drains
        for target in (Target("db"), Target(node="host"), Target(zone="a")):
            with pytest.raises(PermissionDenied):
                await drains.delete(target)
        drain = Drain(target=Target("web", "web"), label="job")
        with pytest.raises(CommandRefused, match="no healthy instance"):
            await drains.put(drain)
        await drains.put(drain, force=True)
        assert await drains.list() == [await drains.get(drain.target)] == [drain]
        assert await drains.get(Target("web")) is None
        assert not await agent.ok(f"GET {PASSING}")
        await drains.delete(drain.target, label="job")
        assert await agent.ok(f"GET {PASSING}")


async def test_an_agent_reports_the_drain_of_its_instance_as_maintenance(agent: Guarded) -> None:
    async def has_status(status: int) -> bool:
        return await agent.status("GET agent/health/service/id/web") == status

    await agent.ok("PUT agent/service/register", body={"Name": "web"})
    await agent.ok("PUT drains?force", body=DRAIN)
    await until(lambda: has_status(503))
    await agent.ok("DELETE drains?service=web")
    await until(lambda: has_status(200))
