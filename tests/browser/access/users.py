"""Creates tokens and signs in with them."""

from typing import Any

from playwright.sync_api import Locator, Page, expect

from registry.client import Client, Settings
from registry.testing.process import AgentProcess

MASTER = "5e3c1d52-7a40-4b6f-9c1e-0d2f8a6b4c11"


def client_of(agent: AgentProcess, token: str = MASTER) -> Client:
    return Client(Settings(address=agent.http_address, token=token))


def create_token(admin: Client, name: str, rules: str) -> dict[str, Any]:
    admin.put("/v1/acl/policy", json_body={"Name": name, "Rules": rules})
    token = {"Description": name, "Policies": [{"Name": name}]}
    return dict(admin.put("/v1/acl/token", json_body=token).json())


def press(within: Page | Locator, name: str) -> None:
    """Activate a button with the keyboard, as soon as it is enabled."""
    within.get_by_role("button", name=name, exact=True, disabled=False).press("Enter")


def sign_in(page: Page, secret: str = MASTER) -> None:
    press(page.get_by_role("complementary"), "Sign in")
    field = page.get_by_role("dialog").get_by_label("Access token")
    field.fill(secret)
    field.press("Enter")
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()


def open_as(page: Page, address: str, secret: str = MASTER) -> Locator:
    """Load a page and sign in. Returns its main part."""
    page.goto(address)
    sign_in(page, secret)
    return page.get_by_role("main")


def visit(page: Page, address: str) -> None:
    """Navigate without a reload, which would drop the drafts."""
    script = "url => { history.pushState(null, '', url); dispatchEvent(new Event('popstate')) }"
    page.evaluate(script, f"/ui/dc1/{address}")


def rewrite(page: Page, label: str, text: str) -> None:
    """Replace an editor's text."""
    editor = page.get_by_role("textbox", name=label)
    editor.press("Control+a")
    editor.press("Backspace")
    editor.fill(text)


def save(page: Page) -> None:
    press(page, "Review and save")
    press(page, "Save")
    expect(page.get_by_role("dialog")).to_be_hidden()
