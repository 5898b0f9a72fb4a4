"""The UI calls nothing healthy or working that it knows nothing about."""

from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from registry.testing.process import AgentProcess
from support.fixtures.options import Options

PLUGIN = """
import msgspec
from registry.hooks import hookimpl

class Settings(msgspec.Struct):
    url: str{default}

@hookimpl
def registry_settings():
    return Settings
"""


@pytest.fixture(scope="module")
def agent_options(tmp_path_factory: pytest.TempPathFactory) -> Options:
    plugins: Path = tmp_path_factory.mktemp("plugins")
    (plugins / "pager.py").write_text(PLUGIN.format(default=""))
    (plugins / "ready.py").write_text(PLUGIN.format(default=' = ""'))
    return {"arguments": ("-dev", "-ui", f"-plugin-dir={plugins}")}


def test_a_service_without_a_check_is_not_passing(page: Page, agent: AgentProcess) -> None:
    check = {"TTL": "1h", "Status": "passing"}
    for service in {"Name": "bare"}, {"Name": "probed", "Check": check}:
        agent.client.put("/v1/agent/service/register", json_body=service)
    for address in "services", "nodes/test-node":
        page.goto(address)
        rows = page.get_by_role("list", name="Services").get_by_role("listitem")
        for name, health in ("probed", "Passing"), ("consul", "Passing"), ("bare", "No checks"):
            expect(rows.filter(has_text=name)).to_contain_text(health)
        expect(rows.filter(has_text="bare")).not_to_contain_text("%")
    main = page.get_by_role("main")
    page.goto("services/probed")
    expect(main).to_contain_text("100% available")
    page.goto("services/bare")
    expect(main).to_contain_text("Nothing checks 1 of them")
    expect(main).not_to_contain_text("% available")
    expect(main.locator(".badge.passing")).to_have_count(0)
    assert agent.client.get("/v1/health/service/bare", {"passing": True}).json()


def test_the_page_of_plugins_shows_the_installed_ones_and_what_they_wait_for(page: Page) -> None:
    page.goto("plugins")
    pager, ready, dns = (
        page.get_by_role("article").filter(has=page.get_by_role("heading", name=name, exact=True))
        for name in ("pager", "ready", "dns")
    )
    expect(pager).to_contain_text("It waits for plugins.settings.pager")
    expect(pager).not_to_contain_text("Working")
    expect(ready).to_contain_text("Working")
    expect(dns).to_have_count(0)
    page.get_by_label("Show built-in plugins").check()
    expect(dns).to_contain_text("Working")
