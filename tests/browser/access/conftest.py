"""An agent with access control and a plugin's panel, and helpers for its pages."""

from collections.abc import Callable, Iterator

import pytest
from playwright.sync_api import Page

from browser.access.users import MASTER, client_of
from browser.test_pages import PHONE, UNREACHABLE, WIDE, assert_accessible
from registry.client import Client
from registry.testing.process import AgentProcess
from support.fixtures.options import Options
from support.inputs import shop

PLUGIN = """
from registry.features.acl.state import tokens
from registry.hooks import UiPanel, hookimpl

tokens.LIFETIME_NS_MIN = 0  # a test waits until a token expires

def render(request):
    page = request.query.get("page", "1")
    attack = "<img src=data:, onerror=document.body.remove()>" if page == "2" else ""
    return f'<p style="color:red">Page {page}</p><a href="?page=2">Next</a>{attack}'

@hookimpl
def registry_ui_panels():
    return [UiPanel(slug="pages", title="Pages", page="overview", render=render)]
"""


@pytest.fixture(scope="module")
def agent_options(tmp_path_factory: pytest.TempPathFactory) -> Options:
    plugins = tmp_path_factory.mktemp("plugins")
    (plugins / "pager.py").write_text(PLUGIN)
    tokens = {"master": MASTER, "agent": MASTER}
    return {
        "arguments": ("-dev", "-ui", "-plugin-dir", str(plugins)),
        "config": {"acl": {"enabled": True, "default_policy": "deny", "tokens": tokens}},
        "prepare": lambda agent: shop.fill(client_of(agent)),
    }


@pytest.fixture
def admin(agent: AgentProcess) -> Client:
    return client_of(agent)


@pytest.fixture
def problems(problems: list[str]) -> Iterator[list[str]]:
    """Denials are expected here, and browsers log each of them."""
    yield problems
    problems[:] = [each for each in problems if "status of 403" not in each]


@pytest.fixture
def inspect(take_picture: Callable[[Page, str], None]) -> Callable[[Page, str], None]:
    """Checks and photographs the current view: wide and light, then dark on a phone."""

    def inspect(page: Page, name: str) -> None:
        take_picture(page, f"access-{name}-light")
        assert_accessible(page, {"iframes": False})
        page.emulate_media(color_scheme="dark")
        page.set_viewport_size(PHONE)
        take_picture(page, f"access-{name}-dark-phone")
        assert_accessible(page, {"iframes": False, "runOnly": ["color-contrast"]})
        assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
        assert not page.evaluate(UNREACHABLE)
        page.emulate_media(color_scheme="light")
        page.set_viewport_size(WIDE)

    return inspect
