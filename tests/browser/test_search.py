"""An id or an address leads to its instance or node, and the plots start with their past."""

import re
from collections.abc import Callable

from playwright.sync_api import Page, expect

from browser.test_pages import assert_accessible
from registry.testing.process import AgentProcess, wait_until
from support.inputs import shop


def search(page: Page, text: str, first: str) -> None:
    page.keyboard.press("Control+k")
    page.get_by_role("dialog").get_by_role("combobox").fill(text)
    expect(page.get_by_role("dialog").get_by_role("status")).to_be_empty()
    expect(page.get_by_role("option", selected=True)).to_contain_text(first)


def test_an_id_or_an_address_leads_to_its_place(
    page: Page, agent: AgentProcess, take_picture: Callable[[Page, str], None]
) -> None:
    wanted = agent.client.get("/v1/catalog/service/payments").json()[-1]
    name = wanted["ServiceID"]
    node = wanted["Node"]
    address = f"{wanted['ServiceAddress']}:{wanted['ServicePort']}"
    title = page.get_by_role("heading", level=1)
    instances = page.get_by_role("list", name="Instances").locator("> [role=listitem]")
    page.goto("services")
    expect(title).to_have_text("Services")

    for text in (name, address):
        search(page, text, f"{name} of payments on {node}")
        if text == address:
            take_picture(page, "search")
            assert_accessible(page, {})
        page.keyboard.press("Enter")
        expect(page.get_by_role("dialog")).to_be_hidden()
        expect(instances).to_have_count(1)
        expect(instances.get_by_role("button", name=name, expanded=True)).to_be_visible()
    take_picture(page, "search-instance")
    page.get_by_role("button", name="Show all").click()
    expect(instances).not_to_have_count(1)

    search(page, "10.20.0.11", shop.NODES[1])
    page.keyboard.press("Enter")
    expect(title).to_have_text(shop.NODES[1])


def test_a_plot_has_its_past_when_the_page_opens(
    page: Page, agent: AgentProcess, take_picture: Callable[[Page, str], None]
) -> None:
    history = "/v1/internal/ui/cluster-history"
    wait_until(lambda: len(agent.client.get(history).json()) >= 4, "four samples")
    # The page gets one sample of its own, which gives no line.
    page.route("**/ui/cluster?*", lambda route: None)
    page.route("**/ui/cluster?*", lambda route: route.continue_(), times=1)
    page.goto("cluster")
    line = page.get_by_role("figure", name="Changes per second").locator("path.line-0")
    expect(line).to_have_attribute("d", re.compile("M.+L.+L"))
    take_picture(page, "cluster-past")
