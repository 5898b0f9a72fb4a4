"""Navigation by keyboard and browser history, languages and colour schemes."""

import re
from collections.abc import Callable

import pytest
from playwright.sync_api import Locator, Page, expect

from registry.testing.process import AgentProcess

#: Maximum number of Tab presses to reach a control.
TABS_MAX = 80

CHINESE = re.compile("[\u4e00-\u9fff]")


def tab_to(page: Page, wanted: Locator) -> None:
    """Press Tab until the element has the focus, as a user without a mouse does."""
    for _ in range(TABS_MAX):
        page.keyboard.press("Tab")
        if wanted.evaluate("(element) => element.matches(':focus')"):
            return
    raise AssertionError(f"{wanted} cannot be reached by keyboard")


def test_a_key_can_be_found_edited_and_saved_by_keyboard(page: Page, agent: AgentProcess) -> None:
    agent.client.kv_put("keyboard/greeting", b"hello")
    page.goto("overview")
    page.keyboard.press("Control+k")
    page.keyboard.type("board/greet")
    expect(page.get_by_role("option", name="keyboard/greeting")).to_be_visible()
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", name="greeting")).to_be_visible()

    expect(page.get_by_role("textbox", name="Value")).to_be_focused()
    page.keyboard.press("Control+End")
    page.keyboard.type(", world")
    page.keyboard.press("Control+s")
    tab_to(page, page.get_by_role("dialog").get_by_role("button", name="Save", exact=True))
    page.keyboard.press("Enter")

    expect(page.get_by_role("dialog")).to_be_hidden()
    assert agent.client.kv_get("keyboard/greeting") == b"hello, world"


def test_filters_survive_going_back_and_reloading(page: Page) -> None:
    page.goto("services")
    services = page.get_by_role("list", name="Services").get_by_role("listitem")
    text = page.get_by_role("searchbox", name="Filter")
    text.fill("pay")
    expect(services).to_have_count(1)
    page.get_by_role("group", name="Filter by health").get_by_role("button", name="Warning").click()

    services.get_by_role("link", name="payments").click()
    expect(page.get_by_role("heading", name="payments")).to_be_visible()
    page.go_back()

    for _ in "as it was", "loaded again":
        expect(text).to_have_value("pay")
        expect(services).to_have_count(1)
        expect(page.get_by_role("button", name="Warning")).to_have_attribute("aria-pressed", "true")
        page.reload()
    page.go_forward()
    expect(page.get_by_role("heading", name="payments")).to_be_visible()


def test_a_chinese_browser_gets_chinese_pages(open_window: Callable[..., Page]) -> None:
    page = open_window(locale="zh-CN")
    page.goto("services")
    expect(page.locator("html")).to_have_attribute("lang", "zh-Hans")
    menu = page.get_by_role("navigation")
    for name in "概览", "节点", "键值", "会话", "集群", "事件", "插件", "服务":
        menu.get_by_role("link", name=name).click()
        expect(page.get_by_role("heading", level=1)).to_have_text(CHINESE)
    expect(page.get_by_role("list", name="服务")).to_contain_text("payments")

    page.get_by_role("button", name="English").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Services")


def test_the_chosen_colour_scheme_survives_a_reload(page: Page) -> None:
    page.goto("services")
    light = background(page)
    page.get_by_role("button", name="Dark").click()
    assert background(page) != light
    page.reload()
    assert background(page) != light


def background(page: Page) -> str:
    return str(page.evaluate("getComputedStyle(document.body).backgroundColor"))


@pytest.mark.parametrize(
    ("address", "text"),
    [
        ("acls/roles", "Access control is turned off"),
        ("acls/auth-methods", "Access control is turned off"),
        ("services/payments/instances/ams-app-01/payments-1/health-checks", "Node checks"),
        ("services/payments/tags", "ams-app-01"),
        ("nodes/fra-app-01/rtt", "Disk space"),
        ("kv/create", "Slashes make folders"),
        ("kv/config/create", "Slashes make folders"),
        ("overview/server-status", "Servers"),
    ],
)
def test_an_address_of_consuls_ui_opens_its_counterpart(
    page: Page, address: str, text: str
) -> None:
    page.goto(address)
    expect(page.locator("body")).to_contain_text(text)


def test_a_search_result_is_scrolled_into_view(
    open_window: Callable[..., Page], agent: AgentProcess
) -> None:
    for number in range(60):
        agent.client.kv_put(f"tall-{number:02}", b"1")
    page = open_window(viewport={"width": 1100, "height": 420})

    def search(text: str) -> None:
        page.get_by_role("button", name="Search or jump to").click()
        page.get_by_role("combobox").last.fill(text)
        page.keyboard.press("Enter")

    page.goto("kv/tall-00")
    expect(page.get_by_role("treeitem", name="tall-00")).to_be_in_viewport()
    search("tall-59")
    expect(page.get_by_role("treeitem", name="tall-59")).to_be_in_viewport()
    search("payments-1")
    expect(page.get_by_role("main")).to_contain_text("connection refused")
    expect(page.get_by_role("button", name="payments-1", expanded=True)).to_be_in_viewport()
