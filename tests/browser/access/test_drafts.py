"""Typed text outlives its form until it is sent or discarded, or the user signs out."""

from datetime import datetime
from typing import NamedTuple

import pytest
from playwright.sync_api import expect

from browser.access.users import client_of, open_as, press, rewrite, save, sign_in, visit
from browser.test_applications import apply
from registry.testing.process import wait_until

pytestmark = pytest.mark.essential

TEXT = "typed-with-care"
GLOBAL = {"Policies": [{"Name": "global-management"}]}


class Form(NamedTuple):
    address: str
    buttons: list[str]  # they open the form
    label: str
    is_dialog: bool = True


FORMS = {
    "policy": Form("access/policies/new", [], "Description", is_dialog=False),
    "role": Form("access/roles/new", [], "Description", is_dialog=False),
    "token": Form("access/tokens/new", [], "Description", is_dialog=False),
    "key": Form("kv/drafted/a?edit=1", [], "Value", is_dialog=False),
    "new-value": Form("applications/drafted", ["Add a value"], "Value", is_dialog=False),
    "value": Form("applications/drafted", ["name000 0"], "Value", is_dialog=False),
    "event": Form("events", ["Fire an event"], "Payload"),
    "new-key": Form("kv/drafted/", ["New key"], "Name"),
    "move": Form("kv/drafted/", ["Rename"], "Reason (optional)"),
    "copy": Form("kv/drafted/", ["Copy"], "New name"),
    "drain": Form("services/cart", ["Drain"], "Reason"),
    "weight": Form("services/cart", ["Weight"], "Reason"),
    "rollback": Form("applications/drafted", ["Roll back"], "Reason"),
}


@pytest.fixture(scope="module", autouse=True)
def data(agent):
    admin = client_of(agent)
    admin.kv_put("drafted/a", b"1")
    for count in 199, 200:
        values = "".join(f"name{at:03}: {at}\n" for at in range(count))
        apply(admin, Repository="drafted", Files={"drafted/default.yaml": values}, Message="Add")


def field_of(page, form):
    place = page.get_by_role("dialog" if form.is_dialog else "main")
    return place.get_by_role("textbox", name=form.label, exact=True)


def open_form(page, form):
    for name in form.buttons:
        press(page, name)
    return field_of(page, form)


def expect_text(page, form):
    field = open_form(page, form) if form.is_dialog else field_of(page, form)
    if form is FORMS["key"]:
        expect(field).to_have_text(TEXT)
    else:
        expect(field).to_have_value(TEXT)
    if form.is_dialog:
        page.keyboard.press("Escape")


def asks_before_unload(page):
    return page.evaluate("!dispatchEvent(new Event('beforeunload', { cancelable: true }))")


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
def test_typed_text_survives(page, admin, form):
    token = admin.put("/v1/acl/token", json_body=GLOBAL).json()
    main = open_as(page, form.address, token["SecretID"])
    field = open_form(page, form)
    field.wait_for()
    assert not asks_before_unload(page)
    field.fill(TEXT)
    assert asks_before_unload(page)

    visit(page, "nodes")
    expect(main).to_contain_text("fra-app-01")
    visit(page, form.address)
    expect_text(page, form)

    for language in "中文", "English":  # by mouse, because a form that appears takes the focus
        page.get_by_role("button", name=language).click()
    expect_text(page, form)

    admin.delete(f"/v1/acl/token/{token['AccessorID']}")
    visit(page, "services")
    expect(main).to_contain_text("What you have typed is kept")
    assert TEXT not in page.evaluate("JSON.stringify([localStorage, sessionStorage])")
    sign_in(page)
    visit(page, form.address)
    expect_text(page, form)

    press(page, "Sign out")
    expect(main).to_contain_text("Sign in")
    assert not asks_before_unload(page)


def test_a_value_survives_scrolling_and_is_dropped_when_it_is_released(page, admin):
    main = open_as(page, "applications/drafted")
    field = open_form(page, FORMS["value"])
    field.fill("77")
    page.evaluate("scrollTo(0, document.body.scrollHeight)")
    expect(field).to_have_count(0)
    page.evaluate("scrollTo(0, 0)")
    press(main, "Review the change")
    press(page.get_by_role("dialog"), "Release")
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert admin.get("/v1/appconfig/drafted").json()["name000"] == 77
    assert not asks_before_unload(page)
    apply(admin, Unset=[{"Application": "drafted", "Name": "name000"}], Message="Tidy up")


def test_a_policy_that_somebody_deletes_can_be_saved_again(page, admin):
    policy = admin.put("/v1/acl/policy", json_body={"Name": "doomed"}).json()
    main = open_as(page, f"access/policies/{policy['ID']}?edit=1")
    rewrite(page, "Rules", 'operator = "read"')
    admin.delete(f"/v1/acl/policy/{policy['ID']}")
    expect(main).to_contain_text("Somebody has deleted this")
    press(page, "Review and save")
    press(page, "Save")
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert admin.get("/v1/acl/policy/name/doomed").json()["Rules"] == 'operator = "read"'


@pytest.mark.parametrize("is_gone", [True, False], ids=["gone", "still there"])
def test_an_edited_token_keeps_its_lifetime(page, admin, is_gone):
    token = admin.put("/v1/acl/token", json_body={"ExpirationTTL": "1h"}).json()
    main = open_as(page, f"access/tokens/{token['AccessorID']}?edit=1")
    main.get_by_label("Description").fill(description := f"edited {token['AccessorID']}")
    if is_gone:
        admin.delete(f"/v1/acl/token/{token['AccessorID']}")
        expect(main).to_contain_text("while you were editing it")
    press(page, "Review and save")
    press(page, "Save")
    expect(page.get_by_role("dialog")).to_be_hidden()
    tokens = admin.get("/v1/acl/tokens").json()
    [saved] = [each for each in tokens if each["Description"] == description]
    ends, begins = (datetime.fromisoformat(saved[f"{at}Time"]) for at in ("Expiration", "Create"))
    assert round((ends - begins).total_seconds()) == 3600


def test_another_tab_keeps_its_draft_when_the_token_ends_but_not_after_a_sign_out(page, admin):
    token = admin.put("/v1/acl/token", json_body=GLOBAL).json()
    main = open_as(page, "access/roles/new", token["SecretID"])
    main.get_by_label("Description").fill(TEXT)
    visit(page, "plugins")
    second = page.context.new_page()
    second.goto("access/tokens")
    expect(second.get_by_role("main")).to_contain_text("Anonymous")
    admin.delete(f"/v1/acl/token/{token['AccessorID']}")
    expect(main).to_contain_text("What you have typed is kept")
    sign_in(second)
    visit(page, "access/roles/new")
    expect(main.get_by_label("Description")).to_have_value(TEXT)
    press(second, "Sign out")
    expect(page.get_by_role("button", name="Sign out")).to_be_hidden()
    assert not asks_before_unload(page)


@pytest.mark.parametrize("expires", [True, False], ids=["expired", "deleted"])
def test_the_form_says_how_its_token_has_ended(page, admin, inspect, expires):
    page.clock.set_system_time(datetime(2001, 1, 1) if expires else datetime(2101, 1, 1))
    main = open_as(page, "access/tokens")
    token = admin.put("/v1/acl/token", json_body={"ExpirationTTL": "6s" if expires else "1h"})
    path = f"/v1/acl/token/{token.json()['AccessorID']}"
    visit(page, f"access/tokens/{token.json()['AccessorID']}?edit=1")
    main.get_by_label("Description").fill(TEXT)
    if not expires:
        admin.delete(path)
    wait_until(lambda: admin.get(path, accept=(200, 403)).status == 403, "the end of the token")
    expect(main).to_contain_text("This token has expired" if expires else "Somebody has deleted")
    expect(main.get_by_label("Lifetime")).to_have_value("6s" if expires else "60m")
    inspect(page, f"token-{'expired' if expires else 'deleted'}")


def test_a_deleted_policy_can_be_removed_from_the_draft_of_a_role(page, admin, inspect):
    policy = admin.put("/v1/acl/policy", json_body={"Name": "passing"}).json()
    main = open_as(page, "access/roles/new")
    main.get_by_label("Name", exact=True).fill("survivor")
    main.get_by_role("checkbox", name="passing").check()
    visit(page, "nodes")
    admin.delete(f"/v1/acl/policy/{policy['ID']}")
    visit(page, "access/roles/new")
    deleted = main.get_by_role("checkbox", name="passing deleted")
    expect(deleted).to_be_checked()
    inspect(page, "deleted-link")
    deleted.click()
    save(page)
    assert not admin.get("/v1/acl/role/name/survivor").json().get("Policies")


def test_a_draft_stays_when_another_tab_continues_without_a_token(page, admin):
    token = admin.put("/v1/acl/token", json_body=GLOBAL).json()
    main = open_as(page, "access/roles/new", token["SecretID"])
    main.get_by_label("Description").fill(TEXT)
    second = page.context.new_page()
    second.goto("access/tokens")
    expect(second.get_by_role("main")).to_contain_text("Anonymous")
    admin.delete(f"/v1/acl/token/{token['AccessorID']}")
    expect(main).to_contain_text("What you have typed is kept")
    press(second, "Continue without a token")
    expect(second.get_by_role("main")).to_contain_text("Sign in to see this page")
    sign_in(second)
    expect(main.get_by_label("Description")).to_have_value(TEXT)
