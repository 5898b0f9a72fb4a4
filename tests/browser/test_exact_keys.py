"""The console stores what was meant, and destroys no change that the user has not seen."""

import base64
import json
import random

import pytest
from playwright.sync_api import expect

from registry.testing.process import wait_until

LOCK_FLAGS = 3304740253564472344


@pytest.fixture
def client(agent):
    return agent.client


def stored(client, prefix):
    entries = client.get(f"/v1/kv/{prefix}", {"recurse": True}).json()
    return {
        each["Key"].removeprefix(prefix): (base64.b64decode(each["Value"] or ""), each["Flags"])
        for each in entries
    }


def press(place, name):
    place.get_by_role("button", name=name, exact=True).click()


def begin(page, place, action):
    page.goto(f"kv/{place}")
    page.get_by_role("button", name=action).first.click()
    return page.get_by_role("dialog")


def upload(dialog, content):
    file = {"name": "a.json", "mimeType": "application/json", "buffer": content}
    dialog.locator("input[type=file]").set_input_files(file)


def move(page, folder, target, action="Rename"):
    dialog = begin(page, folder, action)
    dialog.get_by_label("New name").fill(target)
    press(dialog, "Move" if action == "Rename" else action)
    return dialog


def save(page):
    page.keyboard.press("Control+s")
    press(page.get_by_role("dialog"), "Save")


@pytest.mark.parametrize("seed", range(2))
def test_export_import_copy_and_move_keep_every_byte_and_flag(page, client, seed):
    """Names and values repeat, so the last move lands on keys that are themselves moving."""
    rng = random.Random(seed)
    values = [b"", b"a\r\n", bytes(range(256)), b'"Flags":12345678901234567890']
    tree = {
        "/".join(rng.choices(["a", "a", "é b", "10"], k=rng.randint(1, 5))): (
            rng.choice(values),
            rng.choice([0, 0, LOCK_FLAGS, 2**64 - 1]),
        )
        for _ in range(120)
    }
    first, second = f"first{seed}/", f"second{seed}/"
    for name, (value, flags) in tree.items():
        client.kv_put(first + name, value, flags=flags)
    page.goto(f"kv/{first}")
    with page.expect_download() as download:
        press(page, "Export")
    client.delete(f"/v1/kv/{first}", {"recurse": True})
    dialog = begin(page, "", "Import")
    upload(dialog, download.value.path().read_bytes())
    press(dialog, "Import")
    expect(dialog).to_contain_text("Done")
    assert stored(client, first) == tree
    expect(move(page, first, f"{second}a", "Copy")).to_be_hidden()
    expect(move(page, f"{second}a/", second)).to_be_hidden()
    assert stored(client, second) == tree


def test_a_key_that_cannot_move_up_is_not_overwritten_by_the_next(page, client):
    before = {"port": (b"0", 0), "app/port": (b"1", 0), "app/app/port": (b"2", 0)}
    for name, (value, _) in before.items():
        client.kv_put(f"up/{name}", value)
    dialog = move(page, "up/app/", "up/")
    expect(dialog).to_contain_text("Overwrite the 1 existing key")
    press(dialog, "Move")
    expect(dialog).to_contain_text("These keys were skipped")
    assert stored(client, "up/") == before


def test_a_click_beside_the_dialog_does_not_stop_a_move(page, client):
    client.kv_put("slow/a", b"1")
    held = []
    page.route("**/v1/txn*", held.append, times=1)
    dialog = move(page, "slow/", "arrived/")
    wait_until(lambda: page.evaluate("true") and held, "the first write")
    page.mouse.click(2, 2)
    page.keyboard.press("Escape")
    held[0].continue_()
    expect(page.get_by_role("heading", name="arrived/")).to_be_visible()
    expect(dialog).to_be_hidden()
    assert (client.kv_get("slow/a"), client.kv_get("arrived/a")) == (None, b"1")


def test_an_import_goes_into_a_folder_with_its_numbers_as_written(page, client):
    dialog = begin(page, "", "Import")
    upload(dialog, b'{"id": 1234567890123456789, "v": [1.10], "db": {"host": "x"}}')
    expect(dialog).to_contain_text("New 3")
    dialog.get_by_label("Destination folder").fill("stage ")
    page.keyboard.press("Tab")
    expect(dialog).to_contain_text("stage/db/host")
    press(dialog, "Import")
    expect(dialog).to_contain_text("Done")
    wanted = {"id": b"1234567890123456789", "v": b"[1.10]", "db/host": b"x"}
    assert stored(client, "stage/") == {name: (value, 0) for name, value in wanted.items()}


@pytest.mark.parametrize("end", ["\n", "\r\n"], ids=["LF", "CRLF"])
def test_reformat_changes_only_white_space(page, client, end):
    members = ['"tenant":1234567890123456789', '"v":1.10', '"10":"x"', '"2":"y"']
    client.kv_put("own/a.json", f"{{{','.join(members)}}}{end}".encode())
    page.goto("kv/own/a.json?edit=1")
    press(page, "Reformat")
    expect(page.get_by_role("textbox", name="Value")).to_contain_text('"v": 1.10')
    save(page)
    expect(page.get_by_role("dialog")).to_be_hidden()
    lines = ",\n".join("  " + each.replace(":", ": ") for each in members)
    assert client.kv_get("own/a.json") == f"{{\n{lines}\n}}\n".replace("\n", end).encode()


@pytest.mark.parametrize(("own", "pasted"), [("\r\n", "\n"), ("\n", "\r\n")], ids=["CRLF", "LF"])
def test_pasted_lines_get_the_line_ends_of_the_value(page, client, own, pasted):
    client.kv_put("own/lines", f"c{own}".encode())
    page.goto("kv/own/lines?edit=1")
    page.get_by_role("textbox", name="Value").evaluate(
        """(editor, text) => {
            const clipboardData = new DataTransfer();
            clipboardData.setData("text/plain", text);
            editor.dispatchEvent(new ClipboardEvent("paste", { clipboardData, bubbles: true }));
        }""",
        f"a{pasted}b{pasted}",
    )
    save(page)
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert client.kv_get("own/lines") == f"a{own}b{own}c{own}".encode()


def test_a_merge_keeps_the_flags_that_somebody_else_has_set(page, client):
    client.kv_put("merge/a", b"first", flags=1)
    page.goto("kv/merge/a?edit=1")
    page.get_by_role("textbox", name="Value").fill("mine")
    client.kv_put("merge/a", b"theirs", flags=2)
    expect(page.get_by_role("main")).to_contain_text("Somebody else has saved")
    save(page)
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert stored(client, "merge/") == {"a": (b"mine", 2)}


@pytest.mark.parametrize(("action", "result"), [("Replace", b"file"), ("Delete", None)])
def test_a_change_of_the_key_is_shown_before_it_is_destroyed(page, client, action, result):
    client.kv_put("seen/key", b"first")
    dialog = begin(page, "seen/key", action)
    if action == "Replace":
        upload(dialog, b"file")
    client.kv_put("seen/key", b"theirs")
    expect(page.locator("main .cm-content")).to_contain_text("theirs")
    press(dialog, action)
    expect(dialog).to_contain_text("Someone else has saved this key")
    assert client.kv_get("seen/key") == b"theirs"
    press(dialog, action)
    expect(dialog).to_be_hidden()
    assert client.kv_get("seen/key") == result


def test_a_key_that_was_added_is_shown_before_its_folder_is_deleted(page, client):
    client.kv_put("gone/a", b"1")
    dialog = begin(page, "gone/", "Delete")
    expect(dialog).to_contain_text("1 key will be deleted")
    client.kv_put("gone/b", b"2")
    press(dialog, "Delete")
    expect(dialog).to_contain_text("gone/b")
    assert len(stored(client, "gone/")) == 2
    press(dialog, "Delete")
    expect(dialog).to_be_hidden()
    assert not client.kv_list("gone/")


def test_an_event_has_no_filter_of_the_last_one(page, client):
    page.goto("events")
    dialog = page.get_by_role("dialog")
    for name in ("filtered", "plain"):
        page.get_by_role("button", name="Fire").first.click()
        dialog.get_by_label("Name", exact=True).fill(name)
        if name == "filtered":
            dialog.locator("summary").click()
            dialog.locator("details input").first.fill("elsewhere")
        dialog.locator("button[form=fire]").click()
        expect(dialog).to_be_hidden()
    wait_until(lambda: '"plain"' in json.dumps(client.get("/v1/event/list").json()), "the event")
