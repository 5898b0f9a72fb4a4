"""Until the upgrade from level 4 is finished, reports are stored as 0.12 stores them."""

from support.access.guarded import guarded_agent
from support.upgrades.open_upgrade import founded_at


async def test_a_reload_is_reported_as_applied_until_the_upgrade_is_finished() -> None:
    with founded_at(4):
        async with guarded_agent() as agent:

            async def reported_state() -> str:
                report = {"Instance": "web", "Release": 1, "Applied": False, "Unfilled": ["PIN"]}
                await agent.ok("PUT appconfig/web/running", body=report)
                (instance,) = (await agent.ok("GET release/status/web"))["Instances"]
                assert "PIN" in instance["Warning"]
                return str(instance["State"])

            await agent.ok("PUT release/apply", body={"Files": {"web/default.yaml": "a: 1"}})
            await agent.register("n1", "web")
            assert await reported_state() == "applied"
            await agent.ok("PUT operator/finish-upgrade?force")
            assert await reported_state() == "fetched"
