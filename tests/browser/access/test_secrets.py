"""Secret values on the page of keys."""

from __future__ import annotations

import json
from collections.abc import Callable

from playwright.sync_api import Page, expect

from browser.access.users import (
    create_token,
    open_as,
    press,
    save,
    visit,
)
from browser.test_hostile_texts import MARKUP
from registry.client import Client


def assert_secret(admin: Client, key: str, value: bytes) -> None:
    assert admin.get(f"/v1/kv/{key}").json()[0].get("Secret")
    assert admin.kv_get(key) == value


def test_a_secret_is_masked_until_requested(
    page: Page, admin: Client, inspect: Callable[[Page, str], None]
) -> None:
    main = open_as(page, "kv/db/password?edit=1")
    editor = page.get_by_role("textbox", name="Value")
    editor.fill(MARKUP)
    page.get_by_label("Secret").press("Space")
    save(page)
    assert_secret(admin, "db/password", MARKUP.encode())
    expect(main).to_contain_text("Secret value")
    expect(main).not_to_contain_text(MARKUP)
    inspect(page, "secret")
    press(page, "Show the value")
    expect(main).to_contain_text(MARKUP)

    press(page, "Edit")
    expect(editor).to_have_text("")
    editor.fill("unsaved")
    visit(page, "kv/db/")
    expect(main).to_contain_text("•••")
    expect(main).not_to_contain_text(MARKUP)
    visit(page, "kv/db/password?edit=1")
    expect(editor).to_have_text("")
    editor.fill("rotated")
    save(page)
    assert_secret(admin, "db/password", b"rotated")


def test_bulk_writes_preserve_secrets(
    page: Page, admin: Client, take_picture: Callable[[Page, str], None]
) -> None:
    rules = """
    key_prefix "" { policy = "write" }
    key "old/readable" { policy = "write" secrets = "read" }
    """
    for name in "readable", "hidden":
        admin.put(f"/v1/kv/old/{name}", {"secret": True}, body=name.encode())
    admin.kv_put("old/plain", b"plain")
    open_as(page, "kv/old/", create_token(admin, "mover", rules)["SecretID"])
    with page.expect_download() as download:
        press(page, "Export")
    exported = json.loads(download.value.path().read_text())
    assert [each["key"] for each in exported if each["value"]] == ["old/plain"]

    press(page, "Rename")
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("New name").fill("new/")
    press(dialog, "Move")
    expect(dialog).to_contain_text("1 secret is skipped")
    take_picture(page, "access-move-secrets")
    press(dialog, "Move")
    expect(page.get_by_role("heading", name="new/")).to_be_visible()

    press(page, "Import")
    content = json.dumps([*exported, {"key": "new/readable", "value": "eA=="}]).encode()
    dialog.get_by_label("File", exact=True).set_input_files(
        {"name": "keys.json", "mimeType": "application/json", "buffer": content}
    )
    expect(dialog).to_contain_text("3 secrets are skipped")
    press(dialog, "Import")
    expect(dialog).to_contain_text("Done")
    assert_secret(admin, "old/hidden", b"hidden")
    assert_secret(admin, "new/readable", b"readable")
    assert admin.get("/v1/kv/old/", {"keys": True}).json() == ["old/hidden", "old/plain"]
    assert admin.get("/v1/kv/new/", {"keys": True}).json() == ["new/plain", "new/readable"]
