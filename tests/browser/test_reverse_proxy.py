"""The UI works behind a reverse proxy that asks for a cookie and serves only some paths."""

from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from registry.testing.process import AgentProcess
from support.agents.services import register
from support.http_api.reverse_proxy import reverse_proxy

PLUGIN = """
from registry.hooks import UiPanel, hookimpl

@hookimpl
def registry_ui_panels():
    return [UiPanel(slug="hello", title="Hello", render=lambda request: "Hi there")]
"""

STRIPS = {"/a/b/": "/"}


@pytest.mark.parametrize(
    ("routes", "added", "own_path"),
    [
        pytest.param(STRIPS, {}, "/ui/", id="removes the prefix"),
        pytest.param(STRIPS, {"X-Forwarded-Prefix": "/a/b"}, "/ui/", id="names the prefix"),
        pytest.param({"/a/b/": "/a/b/", "/v1/": "/v1/"}, {}, "/a/b/", id="passes the path on"),
    ],
)
def test_pages_streams_writes_and_panels(
    browser: Browser, tmp_path: Path, routes: dict[str, str], added: dict[str, str], own_path: str
) -> None:
    (tmp_path / "plugins").mkdir()
    (tmp_path / "plugins" / "hello.py").write_text(PLUGIN)
    arguments = ("-dev", f"-ui-content-path={own_path}", f"-plugin-dir={tmp_path / 'plugins'}")
    with (
        AgentProcess(tmp_path, arguments=arguments) as agent,
        reverse_proxy(agent.http_address, routes, added, cookie="signed=in") as proxy,
        browser.new_context(locale="en-US") as context,
    ):
        context.add_cookies([{"name": "signed", "value": "in", "url": f"http://{proxy}"}])
        ui = f"http://{proxy}/a/b/{'ui/' if routes is STRIPS else ''}"
        page = context.new_page()
        page.goto(f"http://{proxy}/a/b/")
        expect(page).to_have_url(f"{ui}dc1/overview")
        expect(page.frame_locator("iframe[title=Hello]").get_by_text("Hi there")).to_be_visible()

        page.get_by_role("navigation").get_by_role("link", name="Services").click()
        expect(page.get_by_role("list", name="Services")).to_contain_text("consul")
        register(agent.client, "arrives")
        page.get_by_role("link", name="arrives").click()
        expect(page).to_have_url(f"{ui}dc1/services/arrives")
        page.reload()
        expect(page.get_by_role("heading", level=1)).to_contain_text("arrives")

        agent.client.kv_put("deep/in/tree", b"a value")
        page.goto(f"{ui}dc1/kv/deep/in/tree")
        expect(page.get_by_role("main")).to_contain_text("a value")
        page.get_by_role("button", name="Delete", exact=True).click()
        with page.expect_response(lambda response: response.request.method != "GET"):
            page.get_by_role("dialog").get_by_role("button", name="Delete").click()
        assert agent.client.kv_get("deep/in/tree") is None

        page.goto(f"{ui}panels")
        expect(page.frame_locator("iframe[title=Hello]").get_by_text("Hi there")).to_be_visible()
