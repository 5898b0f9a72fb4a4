"""The key editor never loses a user's input, and never overwrites changes of other users."""

import re
from collections.abc import Callable

import pytest
from playwright.sync_api import Locator, Page, Route, expect

from browser.access.users import rewrite
from registry.client import Client
from registry.testing.process import AgentProcess, wait_until


@pytest.fixture
def client(agent: AgentProcess) -> Client:
    return agent.client


def editor(page: Page) -> Locator:
    return page.get_by_role("textbox", name="Value")


@pytest.mark.essential
def test_a_change_is_reviewed_and_then_saved(page: Page, client: Client) -> None:
    client.kv_put("own/port", b"8080\n", flags=7)
    page.goto("kv/own/port")
    page.get_by_role("button", name="Edit").click()
    editor(page).fill("9090\n")
    page.keyboard.press("Control+s")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("8080")
    expect(dialog).to_contain_text("9090")
    dialog.get_by_role("button", name="Save", exact=True).click()
    expect(dialog).to_be_hidden()
    [entry] = client.get("/v1/kv/own/port").json()
    assert client.kv_get("own/port") == b"9090\n"
    assert entry["Flags"] == 7


@pytest.mark.essential
def test_a_conflicting_change_is_shown_before_it_is_overwritten(page: Page, client: Client) -> None:
    client.kv_put("own/shared", b"first")
    page.goto("kv/own/shared?edit=1")
    editor(page).fill("mine")
    page.keyboard.press("Control+s")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("first")
    client.kv_put("own/shared", b"theirs")
    save = dialog.get_by_role("button", name="Save", exact=True)
    save.click()
    expect(dialog).to_contain_text("Somebody else has saved this key in the meantime")
    expect(dialog).to_contain_text("theirs")
    assert client.kv_get("own/shared") == b"theirs"
    save.click()
    expect(dialog).to_be_hidden()
    assert client.kv_get("own/shared") == b"mine"


def test_an_answer_may_come_after_its_page_is_gone(page: Page, client: Client) -> None:
    """The first answer opens the editor. Svelte warns if the old page still uses the second."""
    client.kv_put("own/late", b"value")
    reads: list[Route] = []
    page.route("**/v1/kv/own/late/edit*", reads.append)
    page.goto("kv/own/late/edit")
    expect(page.get_by_text("Live", exact=True)).to_be_visible()

    def are_intercepted() -> bool:
        page.evaluate("0")  # Playwright runs handlers only during its calls
        return len(reads) >= 2

    wait_until(are_intercepted, "both reads")
    assert len(reads) == 2
    for read in reads:
        with page.expect_event("requestfinished", lambda request: "/late/edit" in request.url):
            read.continue_()
        expect(editor(page)).to_be_visible()
    page.evaluate("new Promise((done) => requestAnimationFrame(() => setTimeout(done)))")


def test_a_draft_survives_a_reload(page: Page, client: Client) -> None:
    client.kv_put("own/draft", b"saved")
    page.goto("kv/own/draft?edit=1")
    editor(page).fill("not saved yet")
    page.reload()
    expect(editor(page)).to_have_text("not saved yet")
    assert client.kv_get("own/draft") == b"saved"


def test_saving_preserves_line_ends(page: Page, client: Client) -> None:
    client.kv_put("own/windows", b"a\r\nb\r\n")
    page.goto("kv/own/windows?edit=1")
    editor(page).press("Control+Home")
    page.keyboard.type("x")
    page.keyboard.press("Control+s")
    page.get_by_role("dialog").get_by_role("button", name="Save", exact=True).click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert client.kv_get("own/windows") == b"xa\r\nb\r\n"


def test_a_syntax_error_is_shown_with_its_line(page: Page, client: Client) -> None:
    client.kv_put("own/settings.json", b'{\n  "a": 1\n}\n')
    page.goto("kv/own/settings.json?edit=1")
    rewrite(page, "Value", '{\n  "a": 1,\n  b\n}\n')
    expect(page.get_by_role("button", name="Line 3")).to_be_visible()


def test_changes_by_others_are_marked(page: Page, client: Client) -> None:
    client.kv_put("own/live", b"one\ntwo\n")
    page.goto("kv/own/live")
    main = page.get_by_role("main")
    # The text appears before the editor, which marks changes.
    expect(page.locator(".cm-line").nth(1)).to_have_text("two")
    expect(page.get_by_text("Live", exact=True)).to_be_visible()
    client.kv_put("own/live", b"one\nthree\n")
    expect(main).to_contain_text("Somebody has changed this key while you were here")
    expect(page.locator(".cm-news")).to_have_text("three")


@pytest.mark.essential
def test_a_folder_is_renamed_with_everything_in_it(page: Page, client: Client) -> None:
    keys = [f"{part}/{number:03}" for part in ("a", "b/c") for number in range(70)]
    for key in keys:
        client.kv_put(f"old/{key}", key.encode())
    page.goto("kv/old/")
    page.get_by_role("button", name="Rename").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("New name").fill("renamed/")
    dialog.get_by_role("button", name="Move").click()
    expect(page.get_by_role("heading", name="renamed/")).to_be_visible()
    assert not client.kv_list("old/")
    found = client.get("/v1/kv/renamed/", {"keys": True}).json()
    assert found == [f"renamed/{key}" for key in sorted(keys)]
    assert client.kv_get("renamed/b/c/042") == b"b/c/042"


@pytest.mark.essential
def test_a_copy_asks_before_it_overwrites(page: Page, client: Client) -> None:
    client.kv_put("from/a", b"new")
    client.kv_put("from/b", b"new")
    client.kv_put("into/a", b"old")
    page.goto("kv/from/")
    page.get_by_role("button", name="Copy").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("New name").fill("into")
    dialog.get_by_role("button", name="Copy").click()
    expect(dialog).to_contain_text("Overwrite the 1 existing key")
    dialog.get_by_role("button", name="Copy").click()
    expect(dialog).to_contain_text(re.compile(r"skipped because they exist.*into/a"))
    assert client.kv_get("into/a") == b"old"
    assert client.kv_get("into/b") == b"new"


def test_an_export_can_be_imported(page: Page, client: Client) -> None:
    client.kv_put("export/a", bytes(range(256)))
    client.kv_put("export/b/c", b"text")
    page.goto("kv/export/")
    with page.expect_download() as download:
        page.get_by_role("button", name="Export").click()
    path = download.value.path()
    client.delete("/v1/kv/export/", {"recurse": True})
    expect(page.get_by_role("main")).to_contain_text("There is no such folder")
    page.get_by_role("button", name="Import").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("File", exact=True).set_input_files(path)
    expect(dialog).to_contain_text("New 2")
    dialog.get_by_role("button", name="Import").click()
    expect(dialog).to_contain_text("Done")
    assert client.kv_get("export/a") == bytes(range(256))
    assert client.kv_get("export/b/c") == b"text"


def test_the_tree_works_with_the_keyboard(page: Page, client: Client) -> None:
    client.kv_put("tree/branch/leaf", b"green")
    page.goto("kv")
    tree = page.get_by_role("tree")
    expect(tree.get_by_role("treeitem", name="tree")).to_be_visible()
    tree.focus()
    page.keyboard.type("tree")
    for child in "branch", "leaf":
        page.keyboard.press("ArrowRight")  # opens the folder, which loads its content
        expect(tree.get_by_role("treeitem", name=child)).to_be_visible()
        page.keyboard.press("ArrowRight")
        expect(tree).to_be_focused()
    page.keyboard.type("leaf")
    page.keyboard.press("Enter")
    expect(page.get_by_role("main")).to_contain_text("green")


def test_a_phone_shows_one_pane_at_a_time(open_window: Callable[..., Page], client: Client) -> None:
    client.kv_put("phone/key", b"value of it")
    page = open_window(viewport={"width": 390, "height": 800})
    page.goto("kv")
    page.get_by_role("link", name="phone/", exact=True).click()
    page.get_by_role("listitem").filter(has_text="value of it").click()
    expect(page.get_by_role("main")).to_contain_text("value of it")
    expect(page.get_by_role("tree")).to_be_hidden()


@pytest.mark.essential
def test_a_locked_key_stays_when_its_folder_moves(page: Page, client: Client) -> None:
    session = client.put("/v1/session/create", json_body={"Name": "busy"}).json()["ID"]
    client.put("/v1/kv/jobs/leader", {"acquire": session}, body=b"worker")
    client.kv_put("jobs/limit", b"3")
    page.goto("kv/jobs/")
    page.get_by_role("button", name="Rename").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("New name").fill("tasks/")
    dialog.get_by_role("button", name="Move").click()
    expect(dialog).to_contain_text("These originals are still there")
    expect(dialog).to_contain_text("jobs/leader")
    assert client.get("/v1/kv/jobs/", {"keys": True}).json() == ["jobs/leader"]
    assert client.kv_get("tasks/leader") == b"worker"


def test_the_search_finds_and_marks_text_in_names(page: Page, client: Client) -> None:
    client.kv_put("smtp-7.example/mail", b"relay")
    page.goto("kv")
    page.get_by_role("searchbox").fill("smtp-7")
    found = page.get_by_role("list", name="Matching keys").get_by_role("link")
    expect(found.locator("mark")).to_have_text("smtp-7")
    found.click()
    expect(page.get_by_role("heading", name="mail")).to_be_visible()


def test_a_draft_stays_with_its_key(page: Page, client: Client) -> None:
    client.kv_put("pair/one", b"1")
    client.kv_put("pair/two", b"2")
    page.goto("kv/pair/one?edit=1")
    editor(page).fill("one, not saved")
    page.get_by_role("treeitem", name="two", exact=True).click()
    expect(page.get_by_role("heading", name="two")).to_be_visible()
    expect(page.get_by_role("main")).not_to_contain_text("You have a draft of this key")
    page.get_by_role("treeitem", name="one", exact=True).click()
    expect(page.get_by_role("main")).to_contain_text("You have a draft of this key")
