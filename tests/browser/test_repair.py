"""Users can find and repair failing services and nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest
from playwright.sync_api import Locator, Page, expect

from registry.client import Client
from registry.testing.process import AgentProcess


@pytest.fixture
def register(agent: AgentProcess) -> Iterator[Callable[..., None]]:
    """Registers instances at the agent, and removes the remaining ones after the test."""
    names: list[str] = []

    def register(name: str, **more: object) -> None:
        names.append(name)
        agent.client.put("/v1/agent/service/register", json_body={"Name": name, **more})

    yield register
    left = agent.client.get("/v1/agent/services").json()
    for name in left.keys() & set(names):
        agent.client.put(f"/v1/agent/service/deregister/{name}")


def _instance(page: Page, name: str) -> Locator:
    return page.get_by_role("listitem").filter(has=page.get_by_role("button", name=name))


def _exists(client: Client, service: str) -> bool:
    return bool(client.get(f"/v1/catalog/service/{service}").json())


def test_the_url_contains_the_order_of_a_list(page: Page) -> None:
    page.goto("services")
    services = page.get_by_role("list", name="Services").get_by_role("link")
    expect(services.first).to_contain_text("3 of 4")

    page.get_by_role("button", name="Sort by: Name").click()
    expect(services.first).to_contain_text("api-gateway")
    page.get_by_role("button", name="Sort by: Name").click()
    expect(services.first).to_contain_text("webhooks")

    page.reload()
    expect(services.first).to_contain_text("webhooks")


def test_an_instance_expands_to_the_output_of_its_checks(page: Page) -> None:
    page.goto("services/payments")
    instance = _instance(page, "payments-1")
    instance.get_by_role("button", name="payments-1").press("Enter")
    expect(instance.locator("pre").first).to_contain_text("connection refused")

    page.reload()
    expect(instance.locator("pre").first).to_contain_text("connection refused")


def test_maintenance_can_be_started_and_ended(page: Page, register: Callable[..., None]) -> None:
    register("rested")
    page.goto("services/rested?open=test-node/rested")
    instance = _instance(page, "rested")
    instance.get_by_role("button", name="Start maintenance").click()
    page.get_by_role("textbox", name="Reason").fill("new disk")
    page.get_by_role("dialog").get_by_role("button", name="Start maintenance").click()
    expect(instance.locator(".badge").first).to_have_text("Maintenance")
    expect(instance).to_contain_text("new disk")

    instance.get_by_role("button", name="End maintenance").click()
    page.get_by_role("dialog").get_by_role("button", name="End maintenance").click()
    expect(instance).not_to_contain_text("Maintenance")


def test_an_instance_is_removed_from_the_catalog_and_its_agent(
    page: Page, agent: AgentProcess, register: Callable[..., None]
) -> None:
    register("dead")
    page.goto("services/dead?open=test-node/dead")
    page.get_by_role("button", name="Remove", exact=True).click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("dead is deleted from the catalog and from the agent")
    assert _exists(agent.client, "dead")  # so far the dialog only asks

    dialog.get_by_role("button", name="Remove", exact=True).click()

    expect(dialog).to_be_hidden()
    expect(page.get_by_text("There is no service dead")).to_be_visible()
    assert not _exists(agent.client, "dead")
    assert "dead" not in agent.client.get("/v1/agent/services").json()


def test_a_node_without_an_agent_is_removed(page: Page, agent: AgentProcess) -> None:
    body = {"Node": "scrapped", "Address": "10.9.9.9"}
    agent.client.put("/v1/catalog/register", json_body=body)
    page.goto("nodes/scrapped")
    page.get_by_role("button", name="Remove", exact=True).click()
    page.get_by_role("dialog").get_by_role("button", name="Remove", exact=True).click()
    expect(page.get_by_text("There is no node scrapped")).to_be_visible()
