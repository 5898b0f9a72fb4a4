"""The overview is not green while servers differ or are late, and only then."""

from collections.abc import Callable
from pathlib import Path

from playwright.sync_api import Page, Route, expect

from cluster.consensus.test_differing_servers import change_password
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import wait_until


def test_an_open_overview_names_a_server_that_differs(
    open_window: Callable[..., Page], take_picture: Callable[[Page, str], None], tmp_path: Path
) -> None:
    with AgentCluster(tmp_path, config={"ui": True}) as cluster:
        leader = cluster.leader()
        victim = cluster.followers()[0]
        leader.run("kv", "put", "db/password", "hunter2")
        leader.run("operator", "compare")
        victim.stop()
        change_password(victim)
        victim.start()
        health = "/v1/operator/autopilot/state"
        wait_until(lambda: leader.client.get(health).json()["Healthy"], "healthy servers")
        page = open_window(leader)
        page.clock.install()
        with page.expect_response("**/v1/operator/compare*"):
            page.goto("overview")
        main = page.get_by_role("main")
        expect(main).to_contain_text("All is well")

        leader.run("operator", "compare", status=2)
        page.clock.fast_forward("01:00")
        expect(main).to_contain_text(f"{victim.name} Its state differs from the majority")
        expect(main).to_contain_text("In the table kv")
        expect(main).to_contain_text(f"{victim.name} State differs")
        expect(main).not_to_contain_text("All is well")
        take_picture(page, "servers-differ")
        page.close()


def test_an_open_overview_recovers_after_a_late_heartbeat(
    open_window: Callable[..., Page], tmp_path: Path
) -> None:
    health = "/v1/operator/autopilot/state"
    with AgentCluster(tmp_path, servers=1, config={"ui": True}) as cluster:
        leader = cluster.leader()
        late = leader.client.get(health).json()
        for each in (late, *late["Servers"].values()):
            each["Healthy"] = False
        reports = [late] * 3  # a page reads more than once when it opens

        def answer(route: Route) -> None:
            if reports:
                route.fulfill(json=reports.pop())
            else:
                route.continue_()

        page = open_window(leader)
        page.route(f"**{health}*", answer)
        page.goto("overview")
        main = page.get_by_role("main")
        expect(main).to_contain_text("1 critical")
        expect(main).to_contain_text("All is well")
        page.close()


def test_the_overview_waits_for_its_problems_and_ignores_a_short_delay(
    open_window: Callable[..., Page], tmp_path: Path
) -> None:
    health = "/v1/operator/autopilot/state"
    with AgentCluster(tmp_path, servers=1, config={"ui": True}) as cluster:
        leader = cluster.leader()
        late = leader.client.get(health).json()
        for each in late["Servers"].values():
            each.update(Healthy=False, BrieflyLate=True)
        held: list[Route] = []
        page = open_window(leader)
        page.route(f"**{health}*", lambda route: route.fulfill(json=late))
        page.route("**/v1/operator/findings*", lambda route: held.append(route))
        with page.expect_response("**/v1/internal/ui/health/triage*"):
            page.goto("overview")
        main = page.get_by_role("main")
        expect(main.locator(".counts")).to_be_visible()
        expect(main.locator(".sign.loading")).to_be_visible()
        held.pop().continue_()
        expect(main).to_contain_text("All is well")
        page.close()
