"""A page that loses its agent reports this, stays readable, and reconnects automatically."""

from collections.abc import Callable
from pathlib import Path

from playwright.sync_api import Page, expect

from registry.testing.process import AgentProcess
from support.agents.services import register

#: Browsers log each failed request.
NO_AGENT = "net::ERR_"


def test_a_page_reconnects_after_a_restart_of_its_agent(
    open_window: Callable[..., Page], problems: list[str], tmp_path: Path
) -> None:
    with AgentProcess(tmp_path, arguments=("-server", "-bootstrap", "-ui")) as agent:
        register(agent.client, "before")
        page = open_window(agent)
        page.goto("services")
        services = page.get_by_role("list", name="Services")
        expect(services).to_contain_text("before")
        expect(page.get_by_text("Live", exact=True)).to_be_visible()

        agent.kill()
        expect(page.get_by_text("The agent does not answer")).to_be_visible()
        expect(services).to_contain_text("before")

        agent.start()
        register(agent.client, "afterwards")
        expect(services).to_contain_text("afterwards")
        expect(page.get_by_text("The agent does not answer")).to_be_hidden()
        expect(page.get_by_text("Live", exact=True)).to_be_visible()
        page.close()
    problems[:] = [each for each in problems if NO_AGENT not in each]
