"""Users drain instances and set weights, and see all that is out of service."""

import re
from collections.abc import Callable, Iterator

import pytest
from playwright.sync_api import Locator, Page, expect

from browser.test_pages import PHONE, WIDE, assert_accessible, inspect_page
from registry.testing.agent_thread import AgentThread, agent_thread
from support.agents.services import register

PATH = "/v1/drains"


@pytest.fixture
def site() -> Iterator[AgentThread]:
    with agent_thread(arguments=("-dev", "-ui")) as agent:
        for zone in "ab":
            body = {
                "Node": f"node-{zone}",
                "Address": "10.0.0.1",
                "Locality": {"Region": "r", "Zone": zone},
                "Service": {"Service": "web", "ID": f"web-{zone}", "Port": 80},
            }
            agent.client.put("/v1/catalog/register", json_body=body)
        yield agent


@pytest.fixture
def page(site: AgentThread, open_window: Callable[..., Page]) -> Page:
    return open_window(site, viewport=WIDE, reduced_motion="reduce")


def listed(page: Page, title: str = "Out of service") -> Locator:
    return page.get_by_role("region", name=title).get_by_role("listitem")


def press(where: Page | Locator, name: str) -> None:
    where.get_by_role("button", name=name, exact=True).click()


def confirm(page: Page, name: str) -> None:
    press(page.get_by_role("dialog"), name)


def test_an_instance_is_drained_and_keeps_its_weight(
    page: Page, site: AgentThread, take_picture: Callable[[Page, str], None]
) -> None:
    page.goto("services/web?open=node-a/web-a")
    press(page.locator(".details"), "Weight")
    page.get_by_role("spinbutton").fill("5")
    confirm(page, "Save")
    expect(listed(page, "Weights")).to_contain_text("Weight 5")

    press(page.locator(".details"), "Drain")
    page.get_by_label("Reason").fill("<b>heap dump")
    page.get_by_label("Ends after").fill("1h")
    confirm(page, "Drain")
    expect(listed(page)).to_contain_text("<b>heap dump · until")
    expect(page.get_by_text("1 of 2 healthy")).to_be_visible()
    take_picture(page, "drains")
    assert_accessible(page, {})

    press(listed(page), "Undrain")
    confirm(page, "Undrain")
    expect(page.get_by_text("2 of 2 healthy")).to_be_visible()
    expect(page.get_by_role("dialog")).to_be_hidden()

    press(listed(page, "Weights"), "Weight")
    expect(page.get_by_role("spinbutton")).to_have_value("5")
    confirm(page, "Reset weight")
    expect(listed(page, "Weights")).to_have_count(0)
    assert site.client.get("/v1/weights").json() == []


def test_maintenance_is_in_the_same_list_and_an_undrain_names_it(
    page: Page, site: AgentThread, take_picture: Callable[[Page, str], None]
) -> None:
    register(site.client, "web", ID="own")
    site.client.put("/v1/agent/service/maintenance/own", {"enable": "true", "reason": "new disk"})
    site.client.put(PATH, json_body={"Service": "web", "ServiceID": "own"})
    page.goto("overview")
    expect(listed(page)).to_contain_text(["Drained", "Maintenance new disk"])
    take_picture(page, "out-of-service")
    press(listed(page), "Undrain")
    confirm(page, "Undrain")
    for text in ("Still out of service: 1 of 1", "registry maint -disable -service=own"):
        expect(page.get_by_role("dialog")).to_contain_text(text)
    take_picture(page, "still-out")


def test_the_last_zone_is_drained_only_after_a_question(
    page: Page, site: AgentThread, problems: list[str], take_picture: Callable[[Page, str], None]
) -> None:
    site.client.put(PATH, json_body={"Zone": "a", "Reason": "power"})
    page.goto("overview")
    expect(listed(page)).to_contain_text("Zone a Drained")
    expect(page.get_by_role("heading", level=1)).to_have_text("All is well")
    take_picture(page, "drains-overview")

    page.set_viewport_size(PHONE)
    page.emulate_media(color_scheme="dark")
    page.goto("nodes")
    expect(page.get_by_role("link", name="node-a").locator(".number")).to_have_text("1")
    press(page, "Drain")
    page.get_by_role("dialog").get_by_label("Zone").fill("b")
    confirm(page, "Drain")
    expect(page.get_by_role("alert")).to_contain_text("no healthy instance of web")
    assert len(site.client.get(PATH).json()) == 1
    take_picture(page, "drains-question")
    assert_accessible(page, {})
    confirm(page, "Drain anyway")
    expect(listed(page)).to_have_count(2)

    page.goto("nodes/node-b")
    expect(listed(page)).to_contain_text("Zone b")
    page.goto("overview")
    causes = page.get_by_role("region", name="Most urgent").get_by_role("listitem")
    expect(causes).to_contain_text([re.compile(f"Zone {it} Drained.*web.*0 of 2") for it in "ab"])
    problems[:] = [each for each in problems if "status of 409" not in each]


def test_the_overview_warns_of_what_only_seems_healthy(
    page: Page, site: AgentThread, take_picture: Callable[[Page, str], None]
) -> None:
    check = {"Name": "port", "Status": "passing", "Definition": {"TCP": "10.8.0.5:5432"}}
    external = {"Node": "db1", "Address": "10.8.0.5", "Check": check}
    site.client.put("/v1/catalog/register", json_body=external)
    drain = {"Service": "web", "ServiceID": "web-a", "Label": "eureka:DOWN"}
    site.client.put(PATH, json_body=drain)
    page.goto("overview")
    for text in ("The check port of db1 is not run", "registry docs agentless"):
        expect(page.get_by_role("region", name="Most urgent")).to_contain_text(text)
    expect(listed(page)).to_contain_text("eureka:DOWN")
    take_picture(page, "overview-doubts")

    press(listed(page), "Drain")
    confirm(page, "Drain")
    expect(listed(page)).not_to_contain_text("eureka:DOWN")


def test_the_weight_that_counts_is_shown_and_changed(page: Page, site: AgentThread) -> None:
    instance = {"Service": "web", "ServiceID": "web-a"}
    site.client.put("/v1/weights", json_body=instance | {"Node": "node-a", "Weight": 5})
    site.client.put("/v1/weights", json_body={"Service": "web", "Weight": 3})
    site.client.put(PATH, json_body=instance)
    for name, weight in ("a", "5"), ("b", "3"):
        page.goto(f"services/web?open=node-{name}/web-{name}")
        expect(listed(page)).to_contain_text("Drained")
        press(page.locator(".details"), "Weight")
        expect(page.get_by_role("spinbutton")).to_have_value(weight)
        page.get_by_role("spinbutton").fill("9")
        confirm(page, "Save")
        expect(page.get_by_role("dialog")).to_be_hidden()
    found = site.client.get("/v1/catalog/service/web").json()
    assert [each["ServiceWeights"]["Passing"] for each in found] == [9, 9]


@pytest.mark.parametrize(
    ("target", "text"),
    [
        ({"Node": "node-a"}, "Drained"),
        ({"Zone": "a"}, "Drained"),
        ({"Service": "web", "ServiceID": "web-a"}, "1 drained"),
    ],
    ids=["node", "zone", "instance"],
)
def test_the_list_of_nodes_shows_a_drain(page, site, take_picture, target, text):
    page.goto("nodes")
    rows = page.get_by_role("list", name="Nodes").get_by_role("listitem")
    expect(rows).to_have_count(3)
    site.client.put(PATH, json_body=target)
    expect(rows.filter(has_text="node-a")).to_contain_text(text)
    inspect_page(page, f"nodes-drained-{len(target)}", take_picture)
    press(page, "Drained 1")
    expect(rows).to_have_text([re.compile("node-a")])
    site.client.delete(
        PATH, {name.lower().replace("eid", "e-id"): it for name, it in target.items()}
    )
    expect(rows).to_have_count(0)


CUT_PLACEHOLDERS = """inputs => inputs.filter((input) => {
    input.value = input.placeholder;
    return input.scrollWidth > input.clientWidth;
}).map((input) => input.placeholder)"""


@pytest.mark.parametrize("action", ["Drain", "Weight"])
def test_the_placeholders_fit_on_a_phone(page: Page, action: str) -> None:
    page.set_viewport_size(PHONE)
    page.goto("services/web")
    press(page, action)
    inputs = page.get_by_role("dialog").locator("input[placeholder]")
    expect(inputs.first).to_be_visible()
    assert inputs.evaluate_all(CUT_PLACEHOLDERS) == []
