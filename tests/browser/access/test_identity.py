"""Signing in and out, and the pages with no token, a weak token and a revoked token."""

import re
from base64 import b64decode
from collections.abc import Callable
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from browser.access.users import (
    MASTER,
    create_token,
    open_as,
    press,
    rewrite,
    sign_in,
    visit,
)
from browser.test_hostile_texts import MARKUP
from registry.client import Client
from registry.testing.process import AgentProcess
from support.access.guarded import rules


@pytest.mark.essential
def test_signing_out_leaves_nothing_behind(
    page: Page, inspect: Callable[[Page, str], None]
) -> None:
    urls: list[str] = []
    page.on("request", lambda request: urls.append(request.url))
    key = "kv/config/cart/default/settings.json"
    page.goto(key)
    main = page.get_by_role("main")
    main.get_by_label("Access token").fill("wrong")
    page.keyboard.press("Enter")
    expect(main).to_contain_text("This token is unknown")
    inspect(page, "sign-in")

    sign_in(page)
    press(page, "Add to favourites")
    press(page, "Edit")
    rewrite(page, "Value", "unsaved")
    visit(page, key)
    expect(main).to_contain_text("You have a draft")
    assert page.evaluate("localStorage.length + sessionStorage.length") == 1  # half of the sign-in
    press(page, "中文")
    expect(main).to_contain_text("您有该键的草稿")
    expect(page.get_by_role("navigation", name="菜单")).to_contain_text("访问控制")
    press(page, "English")
    press(page, "Continue editing")
    press(page, "Sign out")
    expect(main).to_contain_text("Sign in to see this page")
    assert not page.context.cookies()
    assert page.evaluate("Object.keys({...localStorage, ...sessionStorage})") == [
        "registry.language"
    ]
    assert not [url for url in urls if MASTER in url]
    assert "settings.json" not in main.inner_html()

    sign_in(page)
    page.keyboard.press("Control+k")
    expect(page.get_by_role("dialog")).to_contain_text("Pages")
    # Not the main part: there, the timeline of the servers names the key once it is loaded.
    assert "settings.json" not in re.sub(r"(?s)<main.*</main>", "", page.content()) + page.url
    expect(page.get_by_role("dialog")).not_to_contain_text("settings.json")
    page.keyboard.press("Escape")
    visit(page, key)
    expect(main).to_contain_text("timeout_ms")
    expect(main).not_to_contain_text("draft")


def test_a_sign_in_lasts_in_all_tabs_until_the_sign_out(page: Page, admin: Client) -> None:
    main = open_as(page, "services")
    page.reload()
    expect(main).to_contain_text("payments")
    second = page.context.new_page()
    second.goto("nodes")
    expect(second.get_by_role("main")).to_contain_text("fra-app-01")

    press(second, "Sign out")
    expect(main).to_contain_text("Sign in to see this page")
    page.reload()
    expect(main).to_contain_text("Sign in to see this page")
    assert admin.get("/v1/acl/token/self").json()["SecretID"] == MASTER

    sign_in(second)
    expect(main).to_contain_text("payments")


def test_a_sign_in_ends_with_the_browser(page: Page, open_window: Callable[..., Page]) -> None:
    open_as(page, "services")
    state = page.context.storage_state()
    (cookie,), (stored,) = state["cookies"], state["origins"][0]["localStorage"]
    assert (cookie["expires"], cookie["path"]) == (-1, "/ui/")
    for half in cookie["value"], stored["value"]:
        assert MASTER.encode() not in b64decode(half)

    later = open_window(storage_state={**state, "cookies": []})
    later.goto("services")
    expect(later.get_by_role("main")).to_contain_text("Sign in to see this page")


def test_a_sign_in_ends_when_its_token_expires(page: Page, admin: Client) -> None:
    page.goto("services")
    main = page.get_by_role("main")
    main.get_by_label("Access token").wait_for()
    wanted = {"Policies": [{"Name": "global-management"}], "ExpirationTTL": "2s"}
    token = admin.put("/v1/acl/token", json_body=wanted).json()
    # The answer of this moment, so that a slow browser also signs in.
    page.route("**/v1/acl/token/self", lambda route: route.fulfill(json=token), times=1)
    main.get_by_label("Access token").fill(token["SecretID"])
    page.keyboard.press("Enter")
    expect(main).to_contain_text("You were signed out")
    assert not page.context.cookies()
    page.reload()
    expect(main).to_contain_text("Sign in to see this page")


@pytest.mark.essential
def test_pages_explain_missing_permissions(
    page: Page, admin: Client, inspect: Callable[[Page, str], None]
) -> None:
    policy = """
    key_prefix "config/cart/" { policy = "read" }
    service "cart" { policy = "read" }
    node_prefix "" { policy = "read" }
    """
    main = open_as(page, "services", create_token(admin, "cart-reader", policy)["SecretID"])
    expect(main).to_contain_text("cart")
    for address, text in {
        "services": "only the services that you have permission to read",
        "overview": "only the services and keys",
        "nodes/fra-app-01": "Disk space",
        "sessions": "session:read",
        "events": "event:read",
        "cluster": "operator:read",
        "plugins": "agent:read",
        "access/tokens": "acl:read",
        "access": "config/cart/",
        f"kv/{MARKUP}": f"key:read for “{MARKUP}”",
    }.items():
        visit(page, address)
        expect(main).to_contain_text(text)
        expect(main).not_to_contain_text("payments")
    inspect(page, "denied")


def test_a_token_that_sees_no_instance_is_told_so_and_sees_no_health(
    page: Page, admin: Client, inspect: Callable[[Page, str], None]
) -> None:
    blind, empty = "cannot see the health of services", "Your token sees no services here"
    cases = {
        "no-nodes": (
            rules(service=":read"),
            {"services": "permission node:read", "overview": "cannot read any nodes or keys"},
        ),
        "other-nodes": (rules(service=":read", node="x:read"), {"services": empty}),
        "no-services": (rules(node=":read"), {"nodes/fra-app-01": empty}),
        "other-keys": (rules(key="x/:read"), {"kv": "Your token sees no keys here"}),
    }
    for name, (text, pages) in cases.items():
        main = open_as(page, "services", create_token(admin, name, text)["SecretID"])
        for address, expected in pages.items():
            visit(page, address)
            expect(main).to_contain_text(expected)
            expect(main).not_to_contain_text(re.compile("No services|no keys yet"))
        if name != "no-services":  # that token sees the failing checks of nodes
            visit(page, "overview")
            expect(main).to_contain_text(blind)
            expect(main.locator(".fine, .good")).to_have_count(0)
        if name == "no-nodes":
            inspect(page, name)
        press(page, "Sign out")


@pytest.mark.essential
def test_an_open_page_follows_the_permissions_of_its_token(page: Page, admin: Client) -> None:
    token = create_token(admin, "watcher", 'key_prefix "live/" { policy = "read" }')
    admin.kv_put("live/a", b"first")
    main = open_as(page, "kv/live/a", token["SecretID"])
    expect(main).to_contain_text("first")
    admin.kv_put("live/a", b"edited value")
    expect(main).to_contain_text("edited value")

    narrower = {"Name": "watcher", "Rules": 'key "live/b" { policy = "read" }'}
    admin.put(f"/v1/acl/policy/{token['Policies'][0]['ID']}", json_body=narrower)
    expect(main).to_contain_text("Permission denied")
    expect(main).not_to_contain_text("edited value")

    admin.delete(f"/v1/acl/token/{token['AccessorID']}")
    expect(main).to_contain_text("You were signed out")
    expect(main).not_to_contain_text("live")


@pytest.mark.essential
def test_a_panel_works_with_the_token_and_runs_no_script(page: Page, problems: list[str]) -> None:
    open_as(page, "overview")
    panel = page.frame_locator("iframe[title=Pages]")
    expect(panel.get_by_text("Page 1")).to_have_css("color", "rgb(255, 0, 0)")
    with page.expect_console_message(lambda message: "script-src-attr forbids" in message.text):
        panel.get_by_role("link", name="Next").press("Enter")
    expect(panel.get_by_text("Page 2")).to_be_visible()
    problems[:] = [each for each in problems if "script-src" not in each]


def test_observe_mode_is_announced(
    open_window: Callable[..., Page], tmp_path: Path, take_picture: Callable[[Page, str], None]
) -> None:
    acl = {"enabled": True, "default_policy": "deny", "mode": "observe"}
    with AgentProcess(tmp_path, arguments=("-dev", "-ui"), config={"acl": acl}) as agent:
        page = open_window(agent)
        page.goto("nodes")
        expect(page.get_by_role("main")).to_contain_text("Access control is not enforced")
        expect(page.get_by_role("main")).to_contain_text("test-node")
        take_picture(page, "access-observe")
        page.close()
