"""Actions that the token may not take are disabled, and name the missing right."""

import re
from collections.abc import Callable

import pytest
from playwright.sync_api import Locator, Page, expect

from browser.access.users import create_token, open_as, press, rewrite, visit
from browser.test_way_around import tab_to
from registry.client import Client

pytestmark = pytest.mark.essential

READS = """
acl = "read"
operator = "read"
key_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
session_prefix "" { policy = "read" }
event_prefix "" { policy = "read" }
"""
CART = "config/cart/default/settings.json"


def action(page: Page, name: str) -> Locator:
    return page.get_by_role("button", name=name, exact=True).or_(
        page.get_by_role("link", name=name, exact=True)
    )


def assert_denied(page: Page, right: str, *names: str) -> None:
    for name in names:
        expect(action(page, name)).to_be_disabled()
        expect(action(page, name)).to_have_accessible_description(re.compile(re.escape(right)))


def instance_of(admin: Client, service: str) -> str:
    found = admin.get(f"/v1/catalog/service/{service}").json()[0]
    return f"services/{service}?open={found['Node']}/{found['ServiceID']}"


def test_a_token_that_only_reads_can_take_no_action(
    page: Page, admin: Client, inspect: Callable[[Page, str], None]
) -> None:
    token = create_token(admin, "onlooker", READS)
    session = admin.get("/v1/session/list").json()[0]["ID"]
    open_as(page, "overview", token["SecretID"])
    for address, right, *names in (
        ("kv/config/", "key:write", "New key", "Import", "Delete", "Rename", "Copy"),
        ("kv/missing", "key:write for “missing”", "Create it"),
        (f"kv/{CART}?edit=1", "key:write", "Review and save"),
        ("nodes/fra-app-01", "node:write for “fra-app-01”", "Drain"),
        ("services/cart", "service:write for “cart”", "Drain", "Weight"),
        (f"sessions?session={session}", "session:write", "End session"),
        ("events", "event:write", "Fire an event"),
        ("access/policies", "acl:write", "New policy"),
        (f"access/policies/{token['Policies'][0]['ID']}", "acl:write", "Edit", "Delete"),
        (f"kv/{CART}", "key:write", "Edit", "Delete", "Replace with a file", "Rename", "Copy to…"),
    ):
        visit(page, address)
        assert_denied(page, right, *names)
    expect(action(page, "Download")).to_be_enabled()

    tab_to(page, action(page, "Delete"))
    page.keyboard.press("Enter")
    expect(page.locator("ol[aria-live]")).to_contain_text(f"key:write for “{CART}”")
    expect(page.get_by_role("dialog")).to_be_hidden()
    inspect(page, "disabled")

    page.keyboard.press("Control+k")
    page.get_by_role("option", name="Rename").filter(has_text="key:write").click()
    expect(page.get_by_role("dialog")).to_have_accessible_name("Search or jump to")


def test_actions_follow_the_rules_for_each_name(page: Page, admin: Client) -> None:
    rules = f"""{READS}
    key_prefix "config/cart/" {{ policy = "write" }}
    key "config/cart/frozen" {{ policy = "read" }}
    service "cart" {{ policy = "write" }}
    event "deploy" {{ policy = "write" }}
    """
    token = create_token(admin, "cart-team", rules)
    admin.kv_put("config/cart/frozen", b"1")
    open_as(page, "kv/config/cart/frozen", token["SecretID"])
    assert_denied(page, "key:write", "Edit")
    visit(page, "kv/config/cart/")
    assert_denied(page, "key:write-tree", "Delete")
    press(page, "New key")
    page.get_by_role("dialog").get_by_label("Name").fill("config/payments/x")
    assert_denied(page, "key:write for “config/payments/x”", "Write the value")
    page.keyboard.press("Escape")
    admin.delete("/v1/kv/config/cart/frozen")

    visit(page, instance_of(admin, "payments"))
    drain = page.get_by_role("list", name="Instances").get_by_role("button", name="Drain")
    expect(drain).to_be_disabled()
    visit(page, instance_of(admin, "cart"))
    expect(drain).to_be_enabled()

    visit(page, "events")
    press(page, "Fire an event")
    name = page.get_by_role("dialog").get_by_label("Name", exact=True)
    name.fill("reboot")
    assert_denied(page, "event:write for “reboot”", "Fire")
    name.fill("deploy")
    press(page, "Fire")
    expect(page.get_by_role("dialog")).to_be_hidden()

    visit(page, f"kv/{CART}")
    expect(action(page, "Edit")).to_be_enabled()
    narrower = {"Name": "cart-team", "Rules": READS}
    admin.put(f"/v1/acl/policy/{token['Policies'][0]['ID']}", json_body=narrower)
    assert_denied(page, "key:write", "Edit")


def test_the_server_refuses_what_the_page_offers_by_mistake(page: Page, admin: Client) -> None:
    token = create_token(admin, "hopeful", 'key_prefix "config/cart/" { policy = "read" }')
    everything = {"Mode": "enforce", "DefaultPolicy": "allow", "Rules": [], "Decisions": []}
    page.route("**/v1/acl/explain*", lambda route: route.fulfill(json=everything))
    open_as(page, f"kv/{CART}?edit=1", token["SecretID"])
    rewrite(page, "Value", "{}")
    press(page, "Review and save")
    press(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text('key_prefix "config/cart/"')


def test_export_and_rename_say_that_hidden_keys_are_left_out(page, admin, inspect):
    for key in "team/open", "team/private/key", "whole/open":
        admin.kv_put(key, b"1")
    rules = 'key_prefix "" { policy = "write" } key_prefix "team/private/" { policy = "deny" }'
    main = open_as(page, "kv/whole/", create_token(admin, "partial", rules)["SecretID"])
    warning = page.get_by_text("the keys that it cannot read are left out")
    for folder, count in ("whole/", 0), ("team/", 1):
        visit(page, f"kv/{folder}")
        expect(main.get_by_role("heading", level=1)).to_have_text(folder)
        with page.expect_download():
            press(main, "Export")
        expect(warning).to_have_count(count)
    press(main, "Rename")
    page.get_by_label("New name").fill("moved/")
    expect(warning).to_have_count(2)
    inspect(page, "left-out")
    press(page, "Move")
    expect(page.get_by_role("dialog")).to_be_hidden()
    expect(warning).to_have_count(2)
    assert [admin.kv_get(key) for key in ("moved/open", "team/private/key")] == [b"1", b"1"]
