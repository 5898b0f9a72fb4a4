"""Releases and overrides as causes, on a real agent."""

from __future__ import annotations

from typing import Any

from support.access.guarded import Guarded, guarded_agent
from support.agents.programs import LASTING, fleet_of
from support.timing.waiting import until

FILES = {"web/default.yaml": "pool: 5", "_shared/default.yaml": "domain: a"}


async def only_cause(agent: Guarded) -> Any:
    (cause,) = (await agent.until("internal/ui/health/triage", lambda it: it["Causes"]))["Causes"]
    return cause


async def test_after_a_rollback_the_good_release_is_not_blamed() -> None:
    async with guarded_agent() as agent, fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(2)
        await fleet.apply(FILES | {"web/default.yaml": "good: 1"}, Now=True)
        await until(lambda: all(each.has_seen("good") for each in programs))
        await fleet.baking(await fleet.apply(FILES | {"web/default.yaml": "new: 1"}, LASTING))
        await agent.ok("PUT release/abort/3")
        await agent.until(
            "release/status/web", lambda it: {each["Release"] for each in it["Instances"]} == {2}
        )
        (canary,) = (each for each in programs if each.has_seen("new"))
        canary.check = lambda _: False
        cause = await only_cause(agent)
        assert (cause["Hint"]["Kind"], cause["Hint"]["Name"]) == ("rollback", "3")
        assert (cause["Kind"], cause["Instance"]) == ("service", canary.id)


async def test_a_release_is_named_by_its_files_also_after_a_restart() -> None:
    async with guarded_agent() as agent, fleet_of(agent, FILES) as fleet:
        (old,) = await fleet.start(1)
        await fleet.apply(FILES | {"_shared/default.yaml": "fatal: true"}, Now=True)
        assert (await only_cause(agent))["Hint"]["App"] == "_shared"
        await fleet.remove(old)
        await agent.until("health/service/web", lambda it: not it)
        await fleet.start(1)
        assert (await only_cause(agent))["Name"] == "release 2"


async def test_a_drained_node_or_zone_is_one_cause() -> None:
    async with guarded_agent() as agent:
        node = {"Node": "n1", "Address": "10.0.0.1", "NodeMeta": {"zone": "north"}}
        for name in "ab":
            await agent.ok("PUT catalog/register", body=node | {"Service": {"Service": name}})
        for kind, name in ("node", "n1"), ("zone", "north"):
            await agent.ok("PUT overrides?force", body={kind.title(): name, "Drained": True})
            cause = await only_cause(agent)
            assert (cause["Kind"], cause["Name"], len(cause["Services"])) == (kind, name, 2)
            (cause,) = (await agent.ok("GET internal/ui/health/triage?service=b"))["Causes"]
            assert cause["Services"][0]["Name"] == "b"
            await agent.ok("PUT overrides", body={kind.title(): name, "Drained": False})
