"""The pages of tokens, policies and roles."""

from collections.abc import Callable

import pytest
from playwright.sync_api import Page, expect

from browser.access.users import (
    client_of,
    create_token,
    open_as,
    press,
    rewrite,
    save,
    visit,
)
from browser.test_hostile_texts import MARKUP, SCRIPT
from registry.client import Client
from registry.testing.process import AgentProcess


def test_a_policy_a_role_and_a_token_are_created(
    page: Page, admin: Client, agent: AgentProcess, inspect: Callable[[Page, str], None]
) -> None:
    main = open_as(page, "access/policies/new")
    page.get_by_label("Name", exact=True).fill("deploy")
    rewrite(page, "Rules", 'key_prefix "deploy/" { policy = "write" }')
    inspect(page, "new-policy")
    save(page)
    visit(page, "access/roles/new")
    page.get_by_label("Name", exact=True).fill("pipeline")
    page.get_by_label("deploy").press("Space")
    save(page)
    visit(page, "access/tokens/new")
    page.get_by_label("Description").fill("Release pipeline")
    page.get_by_label("Lifetime").fill("8h")
    page.get_by_label("pipeline").press("Space")
    page.get_by_label("Service identities").fill("cart:dc1")
    page.get_by_label("Templated policies").fill("builtin/node:app:dc1 builtin/dns")
    inspect(page, "new-token")
    save(page)

    expect(main.get_by_role("row").filter(has_text="deploy/")).to_contain_text("write")
    for name, answer in ("other", "Denied"), ("deploy/x", "Allowed"):
        page.get_by_label("Name", exact=True).fill(name)
        page.keyboard.press("Enter")
        expect(main.get_by_role("status")).to_contain_text(answer)
    inspect(page, "token")
    path = f"/v1/acl/token/{page.url.rpartition('/')[2]}"
    created = admin.get(path).json()
    assert created["TemplatedPolicies"] == [
        {
            "TemplateName": "builtin/node",
            "TemplateVariables": {"Name": "app", "name": "app"},
            "Datacenters": ["dc1"],
        },
        {"TemplateName": "builtin/dns"},
    ]
    expect(main).to_contain_text("builtin/node:app:dc1 builtin/dns")
    assert created["SecretID"] not in page.content()
    press(page, "Show the secret")
    expect(main).to_contain_text(created["SecretID"])
    client_of(agent, created["SecretID"]).kv_put("deploy/x", b"allowed")

    press(page, "Edit")
    page.get_by_label("Description").fill("Nightly pipeline")
    save(page)
    edited = admin.get(path).json()
    assert {name for name in created if created[name] != edited[name]} == {
        "Description",
        "Hash",
        "ModifyIndex",
    }

    press(page, "Delete")
    press(page.get_by_role("dialog"), "Delete")
    expect(page.get_by_role("list", name="Tokens")).to_contain_text("Anonymous")
    assert created["AccessorID"] not in str(admin.get("/v1/acl/tokens").json())
    inspect(page, "tokens")


@pytest.mark.essential
def test_a_conflicting_edit_is_shown_before_it_is_overwritten(
    page: Page, admin: Client, inspect: Callable[[Page, str], None]
) -> None:
    policy = {"Name": "shared", "Rules": 'operator = "read"'}
    policy_id = admin.put("/v1/acl/policy", json_body=policy).json()["ID"]
    path = f"/v1/acl/policy/{policy_id}"
    open_as(page, f"access/policies/{policy_id}?edit=1")
    rewrite(page, "Rules", 'operator = "write"')
    press(page, "Review and save")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text('operator = "read"')
    admin.put(path, json_body={**policy, "Rules": 'keyring = "read"'})
    press(page, "Save")
    expect(dialog).to_contain_text("keyring")
    assert admin.get(path).json()["Rules"] == 'keyring = "read"'
    inspect(page, "conflict")
    press(page, "Save")
    expect(dialog).to_be_hidden()
    assert admin.get(path).json()["Rules"] == 'operator = "write"'


def test_hostile_texts_are_shown_as_text(page: Page, admin: Client) -> None:
    def create(kind: str, **fields: object) -> dict[str, str]:
        return dict(
            admin.put(f"/v1/acl/{kind}", json_body={"Description": SCRIPT, **fields}).json()
        )

    policy = create(
        "policy", Name="hostile", Rules=f'acl = "write" key "{MARKUP}" {{ policy = "read" }}'
    )
    role = create("role", Name="hostile")
    token = create("token", Policies=[{"Name": "hostile"}])
    main = open_as(page, "access", token["SecretID"])
    expect(page.get_by_role("complementary")).to_contain_text(SCRIPT)
    expect(main.get_by_role("table")).to_contain_text(MARKUP)
    page.get_by_label("Name", exact=True).fill(MARKUP)
    page.keyboard.press("Enter")
    expect(main.get_by_role("status")).to_contain_text(MARKUP)
    for kind, name in (
        ("policies", policy["ID"]),
        ("roles", role["ID"]),
        ("tokens", token["AccessorID"]),
    ):
        for address in kind, f"{kind}/{name}":
            visit(page, f"access/{address}")
            expect(main).to_contain_text(SCRIPT)
    press(page, "Edit")
    page.get_by_label("Description").fill(MARKUP)
    press(page, "Review and save")
    expect(page.get_by_role("dialog")).to_contain_text(SCRIPT)
    admin.delete(f"/v1/acl/token/{token['AccessorID']}")
    expect(main).to_contain_text("You were signed out")


def test_a_token_is_cloned_from_consuls_address(page, admin):
    old = create_token(admin, "replaced", 'operator = "read"')
    main = open_as(page, "acls/policies")
    expect(main.get_by_role("list", name="Policies")).to_contain_text("replaced")
    page.goto(f"acls/tokens/{old['AccessorID']}")
    press(main, "Clone")
    press(page.get_by_role("dialog"), "Clone")
    expect(page.get_by_text("This is the new token")).to_be_visible()
    new = admin.get(f"/v1/acl/token/{page.url.rpartition('/')[2]}").json()
    assert new["Policies"] == old["Policies"]
    assert new["SecretID"] != old["SecretID"]


@pytest.mark.essential
def test_a_change_of_a_policy_is_shown_before_the_policy_is_deleted(page, admin):
    policy = {"Name": "contested", "Rules": 'operator = "read"'}
    policy_id = admin.put("/v1/acl/policy", json_body=policy).json()["ID"]
    main = open_as(page, f"access/policies/{policy_id}")
    dialog = page.get_by_role("dialog")
    expect(main.get_by_role("textbox", name="Rules")).to_contain_text("operator")
    press(main, "Delete")
    admin.put(f"/v1/acl/policy/{policy_id}", json_body=policy | {"Rules": 'keyring = "read"'})
    press(dialog, "Delete")
    expect(dialog).to_contain_text("keyring")
    assert policy_id in str(admin.get("/v1/acl/policies").json())
    press(dialog, "Delete")
    expect(main.get_by_role("list", name="Policies")).to_be_visible()
    assert policy_id not in str(admin.get("/v1/acl/policies").json())


def test_ones_own_edit_is_no_conflict_before_the_list_has_caught_up(page, admin):
    role = admin.put("/v1/acl/role", json_body={"Name": "brief"}).json()
    page.route(lambda url: "/v1/acl/roles" in url and "index=" in url, lambda route: None)
    open_as(page, f"access/roles/{role['ID']}?edit=1")
    page.get_by_label("Description").fill("Edited")
    save(page)
    press(page, "Delete")
    press(page.get_by_role("dialog"), "Delete")
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert role["ID"] not in [each["ID"] for each in admin.get("/v1/acl/roles").json()]


def test_consuls_list_of_roles_opens(page, admin):
    admin.put("/v1/acl/role", json_body={"Name": "bookmarked"})
    expect(open_as(page, "acls/roles").get_by_role("list", name="Roles")).to_contain_text("bookm")


def test_a_form_warns_when_its_object_changes(page, admin):
    role = admin.put("/v1/acl/role", json_body={"Name": "moving"}).json()
    main = open_as(page, f"access/roles/{role['ID']}?edit=1")
    expect(main.get_by_label("Description")).to_be_visible()
    admin.put(f"/v1/acl/role/{role['ID']}", json_body={"Name": "moving", "Description": "theirs"})
    expect(main).to_contain_text("This form does not have their change")
