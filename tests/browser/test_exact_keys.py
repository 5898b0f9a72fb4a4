"""The console stores what was meant, and destroys no change that the user has not seen."""

import base64
import json
import random
import re

import pytest
from playwright.sync_api import expect

from browser.test_pages import inspect_page
from registry.testing.process import wait_until
from support.agents.services import register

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


@pytest.mark.essential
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


@pytest.mark.essential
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
    page.route("**/v1/txn*", lambda route: held.append(route))
    dialog = move(page, "slow/", "arrived/")

    def has_arrived():
        """Click while each request waits: for the plan, the writes, their checks and previews."""
        if held:
            page.mouse.click(2, 2)
            page.keyboard.press("Escape")
            held.pop(0).continue_()
        return page.evaluate("location.pathname").endswith("/arrived/")

    wait_until(has_arrived, "the end of the move", seconds=60)
    page.unroute_all(behavior="ignoreErrors")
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


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16-le", "utf-16-be"])
def test_an_import_is_refused_until_its_encoding_is_known(page, client, encoding):
    text = json.dumps({encoding: {"name": "café"}}, ensure_ascii=False)
    dialog = begin(page, "", "Import")
    upload(dialog, text.encode("latin-1"))
    expect(dialog).to_contain_text("Save it as UTF-8")
    upload(dialog, ("\ufeff" * ("16" in encoding) + text).encode(encoding))
    press(dialog, "Import")
    expect(dialog).to_contain_text("Done")
    assert client.kv_get(f"{encoding}/name") == "café".encode()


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


@pytest.mark.essential
def test_a_merge_keeps_the_flags_that_somebody_else_has_set(page, client):
    client.kv_put("merge/a", b"first", flags=1)
    page.goto("kv/merge/a?edit=1")
    page.get_by_role("textbox", name="Value").fill("mine")
    client.kv_put("merge/a", b"theirs", flags=2)
    expect(page.get_by_role("main")).to_contain_text("Somebody else has saved")
    save(page)
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert stored(client, "merge/") == {"a": (b"mine", 2)}


@pytest.mark.essential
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


@pytest.mark.essential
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


def test_history_compares_any_two_versions(page, client):
    for value in b"one", b"two", b"three":
        client.kv_put("config/versions", value)
    oldest = client.get("/v1/history/config/versions").json()["Versions"][-1]
    page.goto("kv/config/versions?history=1")
    page.get_by_label("Compare with").select_option(str(oldest["Index"]))
    expect(page.locator(".shown .cm-content")).to_have_text(["one", "three"])


@pytest.mark.parametrize(
    ("flags", "value", "text"),
    [("9" * 20, "a", "is not a whole number"), ("0", "a" * 600_000, "limits.kv_max_value_size")],
    ids=["flags", "size"],
)
def test_a_refusal_is_in_the_words_of_the_console(page, client, problems, flags, value, text):
    page.goto("kv/refused?edit=1")
    page.get_by_role("textbox", name="Value").fill(value)
    page.get_by_label("Flags").fill(flags)
    save(page)
    expect(page.get_by_role("dialog")).to_contain_text(text)
    expect(page.get_by_role("dialog")).not_to_contain_text(re.compile("strconv|consul.io"))
    assert client.kv_get("refused") is None
    page.close()
    problems[:] = [each for each in problems if "/v1/kv/refused" not in each]


def test_a_refusal_keeps_the_text_that_it_quotes(page, problems):
    page.goto("kv/quoted?edit=1")
    page.get_by_role("textbox", name="Value").fill("a")
    page.route(
        re.compile(r"/v1/kv/quoted\?.*cas="),
        lambda route: route.fulfill(status=400, body='"b is a secret: use -secret": add -keep-own'),
    )
    save(page)
    expect(page.get_by_role("dialog")).to_contain_text(
        '"b is a secret: use -secret": press “Let them keep their own values”'
    )
    page.close()
    problems[:] = [each for each in problems if "/v1/kv/quoted" not in each]


def test_the_search_opens_the_exact_name(page, client):
    for name in "web", "web-admin":
        register(client, name)
    page.goto("services/web-admin")
    expect(page.get_by_role("heading", name="web-admin")).to_be_visible()
    held = []
    page.route("**/v1/catalog/services*", lambda route: held.append(route))
    page.keyboard.press("Control+k")
    page.get_by_role("combobox").fill("web")
    page.keyboard.press("Enter")
    wait_until(lambda: page.evaluate("true") and held, "the request for the names")
    held.pop().continue_()
    expect(page).to_have_url(re.compile("/services/web$"))


def test_a_weight_keeps_its_reason_and_a_drain_takes_days_and_a_trimmed_zone(page, client):
    for instance, zone in ("a", "east"), ("b", "west"):
        register(client, "steered", ID=instance, Meta={"zone": zone})
    client.put("/v1/weights", json_body={"Service": "steered", "Weight": 2, "Reason": "slow"})
    page.goto("services/steered")
    dialog = page.get_by_role("dialog")
    expect(page.get_by_role("main")).to_contain_text("slow")
    press(page.locator(".head"), "Weight")
    dialog.get_by_label("Weight").fill("3")
    press(dialog, "Save")
    expect(dialog).to_be_hidden()
    (weight,) = client.get("/v1/weights", {"service": "steered"}).json()
    assert (weight["Weight"], weight["Reason"]) == (3, "slow")

    press(page.locator(".head"), "Drain")
    dialog.get_by_label("Zone").fill("east ")
    dialog.get_by_label("Ends after").fill("7d")
    with page.expect_request(lambda request: request.method == "PUT") as sent:
        press(dialog, "Drain")
    expect(dialog).to_be_hidden()
    (drain,) = client.get("/v1/drains", {"service": "steered"}).json()
    assert (drain["Zone"], sent.value.post_data_json["TTL"]) == ("east", "168h")


#: The fields of an exported entry, and the value that it stores; None if it is refused.
ENTRIES = [
    ({"value": 8080}, None),
    ({"valeu": "bmV3"}, None),
    ({"value": "not base64"}, None),
    ({"value": "bmV3", "flags": -1}, None),
    ({"value": "bmV3", "flags": 1 << 64}, None),
    ({"value": "bmV3", "key": 5}, None),
    ({"value": "bmV3", "key": ""}, None),
    ({"value": "bmV3", "key_base64": 5}, None),
    ({"Value": "bmV3"}, b"new"),
    ({"value": "bm\nV3", "comment": "x"}, b"new"),
    ({"value": None}, b""),
    ({}, b""),
]


@pytest.mark.essential
def test_an_import_accepts_what_the_command_accepts(page, agent, client):
    for fields, value in ENTRIES:
        client.delete("/v1/kv/entry/", {"recurse": True})
        exported = json.dumps([{"key": "entry/command", **fields}])
        agent.run("kv", "import", exported, status=int(value is None))
        dialog = begin(page, "", "Import")
        upload(dialog, exported.replace("command", "console").encode())
        if value is None:
            expect(dialog).to_contain_text("This cannot be imported")
        else:
            press(dialog, "Import")
            expect(dialog).to_contain_text("Done")
        assert client.kv_get("entry/command") == client.kv_get("entry/console") == value, fields


def test_an_import_takes_names_that_are_not_utf_8_and_an_empty_export(page, agent):
    names = b"a", "💩".encode(), b"\xfe", b"\xff/\xc3\xa9"
    encoded = [base64.b64encode(b"bytes/" + name).decode() for name in names]
    exported = json.dumps([{"key_base64": each, "value": "bmV3"} for each in encoded]).encode()
    agent.run("kv", "import", "[]")
    upload(dialog := begin(page, "", "Import"), b"[]")
    expect(dialog).to_contain_text("nothing to do")

    upload(dialog, exported)
    press(dialog, "Import")
    expect(dialog).to_contain_text("Done")
    expect(dialog).not_to_contain_text("skipped")
    entries = agent.client.get("/v1/kv/bytes/", {"recurse": True}).json()
    assert [it.get("KeyBase64") or it["Key"] for it in entries] == [
        "bytes/a",
        "bytes/💩",
        *encoded[2:],
    ]
    upload(dialog := begin(page, "", "Import"), exported)
    expect(dialog).to_contain_text("Same 4")


def test_a_hidden_file_is_imported_only_if_it_was_chosen(page, client, tmp_path):
    (tmp_path / "site").mkdir()
    for name in (".env", "port"):
        (tmp_path / "site" / name).write_text("1")
    for kind, chosen in [("Files", "site/.env"), ("A folder of files", "site")]:
        dialog = begin(page, "", "Import")
        dialog.get_by_role("radio", name=re.compile(f"^{kind}")).check()
        dialog.locator("input[type=file]").set_input_files(tmp_path / chosen)
        expect(dialog).to_contain_text("New 1")
        expect(dialog.get_by_text("1 hidden file is left out")).to_have_count(int(kind != "Files"))
        press(dialog, "Import")
        expect(dialog).to_contain_text("Done")
    assert (client.kv_get(".env"), stored(client, "site/")) == (b"1", {"port": (b"1", 0)})


def test_the_preview_of_an_import_has_the_values_that_the_command_would_store(
    page, agent, client, take_picture
):
    def exported(folder):
        values = [("port", b"1", 0), ("port", b"8080", 7), ("name", b"", 0), ("logo", b"\0\1", 0)]
        return json.dumps(
            [
                {
                    "key": f"{folder}/{key}",
                    "value": base64.b64encode(value).decode(),
                    "flags": flags,
                }
                for key, value, flags in values
            ]
        )

    client.kv_put("preview/port", b"443")
    dialog = begin(page, "", "Import")
    upload(dialog, exported("preview").encode())
    expect(dialog.get_by_role("listitem")).to_contain_text(
        [re.compile(r"443\s*8080\s*Flags: 0 → 7"), "empty", "binary, 2 B"]
    )
    inspect_page(page, "import-preview", take_picture)
    dialog.get_by_role("checkbox").check()
    press(dialog, "Import")
    expect(dialog).to_contain_text("Done")
    agent.run("kv", "import", exported("by-command"))
    assert stored(client, "preview/") == stored(client, "by-command/")


def test_an_import_takes_a_value_that_fits_no_transaction(page, client):
    dialog = begin(page, "large/", "Import")
    upload(dialog, json.dumps({"a": "1", "b": "x" * 400_000}).encode())
    press(dialog, "Import")
    expect(dialog).to_contain_text("Done")
    assert stored(client, "large/") == {"a": (b"1", 0), "b": (b"x" * 400_000, 0)}


def test_an_import_with_a_value_that_is_too_large_writes_nothing(page, client, problems):
    dialog = begin(page, "refused/", "Import")
    upload(dialog, json.dumps({"a": "1", "b": "x" * 600_000}).encode())
    press(dialog, "Import")
    expect(dialog).to_contain_text("the agent takes at most")
    assert client.kv_get("refused/a") is None
    problems[:] = [each for each in problems if "status of 413" not in each]


@pytest.mark.parametrize("width", [1440, 390])
@pytest.mark.parametrize(
    "first", [b"a\r\nb\nc\r\nd\r\ne\r\n", b"a\nb\nc\nd\ne\n"], ids=["mixed", "lf"]
)
def test_a_merge_keeps_the_line_ends_of_what_it_takes(open_window, client, width, first):
    client.kv_put("ends/key", first)
    page = open_window(viewport={"width": width, "height": 800})
    page.goto("kv/ends/key?edit=1")
    page.get_by_role("textbox", name="Value").press("x")
    client.kv_put("ends/key", theirs := first.replace(b"d\r", b"d").replace(b"d\n", b"theirs\r\n"))
    expect(page.get_by_role("main")).to_contain_text("Somebody else has saved")
    page.keyboard.press("Control+s")
    dialog = page.get_by_role("dialog")
    reverts = dialog.get_by_role("button", name=re.compile("Revert this chunk|Undo"))
    expect(reverts).to_have_count(2)
    reverts.last.click()
    expect(reverts).to_have_count(1)
    press(dialog, "Save")
    expect(dialog).to_be_hidden()
    assert client.kv_get("ends/key") == b"x" + theirs


def test_a_comparison_shows_a_change_of_flags_or_of_line_ends(page, client, take_picture):
    client.kv_put("config/compared", b"a\nb\n")
    client.kv_put("config/compared", b"a\nb\n", flags=LOCK_FLAGS + 1)
    page.goto("kv/config/compared?history=1")
    main = page.get_by_role("main")
    expect(main).to_contain_text(f"Flags: 0 → {LOCK_FLAGS + 1}")
    client.kv_put("config/compared", b"a\r\nb\r\n", flags=3)
    expect(main).to_contain_text("Line ends: LF → CRLF")
    press(main, "Show differences")
    expect(main.get_by_text(f"Flags: {LOCK_FLAGS + 1} → 3")).to_have_count(2)
    expect(main.locator(".cm-changedLine").first).to_be_visible()
    inspect_page(page, "key-comparison", take_picture)


@pytest.mark.parametrize(("action", "button"), [("Copy to…", "Copy"), ("Rename", "Move")])
def test_a_copy_or_move_stops_for_a_value_that_the_user_has_not_seen(page, client, action, button):
    source, target = f"unseen/{button}", f"unseen/{button}2"
    client.kv_put(source, b"mine")
    dialog = begin(page, source, action)
    dialog.get_by_label("New name").fill(target)
    client.kv_put(source, b"theirs")
    press(dialog, button)
    expect(dialog).to_contain_text("Someone else has saved this key")
    expect(dialog).to_contain_text("theirs")
    assert client.kv_get(target) is None
    press(dialog, button)
    expect(dialog).to_be_hidden()
    assert client.kv_get(target) == b"theirs"


def test_the_rename_of_a_key_ends_well_although_its_page_notices_the_deletion(page, client):
    client.kv_put("renamed/old", b"1")
    held = []

    def hold_deletion(route):
        if "delete-cas" in route.request.post_data:
            held.append((route, route.fetch()))
        else:
            route.continue_()

    page.route("**/v1/txn*", hold_deletion)
    move(page, "renamed/old", "renamed/new")
    expect(page.get_by_text("It may have been deleted or moved")).to_be_attached()
    wait_until(lambda: page.evaluate("true") and held, "the response to the deletion")
    route, response = held[0]
    route.fulfill(response=response)
    expect(page.get_by_role("heading", name="new", exact=True)).to_be_visible()
    assert page.get_by_text("Stopped").count() == 0
