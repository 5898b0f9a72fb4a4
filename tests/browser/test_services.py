"""The list of services, and the instances of one."""

from playwright.sync_api import Locator, Page, expect


def _instance(page: Page, name: str) -> Locator:
    return page.get_by_role("listitem").filter(has=page.get_by_role("button", name=name))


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
