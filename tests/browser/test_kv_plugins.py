"""The history of keys."""

from collections.abc import Callable

import pytest
from playwright.sync_api import Locator, Page, expect

from registry.testing.process import AgentProcess
from support.inputs import shop

pytestmark = pytest.mark.agent(
    config={"kv_versions": {"prefixes": ["own/"]}}, prepare=lambda agent: shop.fill(agent.client)
)


def write(agent: AgentProcess, key: str, *values: str) -> None:
    for number, value in enumerate(values, 1):
        agent.client.put(f"/v1/kv/{key}", {"reason": f"reason {number}"}, body=value.encode())


def versions(page: Page) -> Locator:
    return page.get_by_role("list", name="History").get_by_role("listitem")


def test_an_old_value_is_restored(
    page: Page, agent: AgentProcess, take_picture: Callable[[Page, str], None]
) -> None:
    write(agent, "own/port", "port = 8080\n", "port = 9090\n")
    page.goto("kv/own/port")
    main = page.get_by_role("main")
    expect(main).to_contain_text("reason 2")
    page.get_by_role("button", name="History").click()
    expect(versions(page)).to_have_count(2)
    expect(versions(page).first).to_contain_text("now")
    versions(page).last.click()
    take_picture(page, "history-light")
    page.get_by_role("button", name="Restore this version").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Reason").fill("it was better")
    dialog.get_by_role("button", name="Restore this version").click()
    expect(dialog).to_be_hidden()
    assert agent.client.kv_get("own/port") == b"port = 8080\n"
    expect(versions(page)).to_have_count(3)
    expect(versions(page).first).to_contain_text("now")
    expect(versions(page).first).to_contain_text("it was better")


@pytest.mark.essential
def test_a_restore_stops_for_a_value_that_was_saved_meanwhile(page, agent):
    write(agent, "own/raced", "first\n", "second\n")
    page.goto("kv/own/raced")
    page.get_by_role("button", name="History").click()
    expect(versions(page)).to_have_count(2)
    versions(page).last.click()
    page.get_by_role("button", name="Restore this version").click()
    write(agent, "own/raced", "theirs\n")
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name="Restore this version").click()
    expect(dialog).to_contain_text("Someone else has saved this key")
    assert agent.client.kv_get("own/raced") == b"theirs\n"
    dialog.get_by_role("button", name="Restore this version").click()
    expect(dialog).to_be_hidden()
    assert agent.client.kv_get("own/raced") == b"first\n"


def test_the_page_follows_new_versions(page: Page, agent: AgentProcess) -> None:
    write(agent, "own/live", "one\n")
    page.goto("kv/own/live?history=1")
    expect(versions(page)).to_have_count(1)
    expect(page.get_by_text("Live", exact=True)).to_be_visible()
    write(agent, "own/live", "two\n")
    expect(versions(page)).to_have_count(2)
    expect(versions(page).first).to_contain_text("now")


def test_a_key_without_versions_says_how_to_get_them(page: Page, agent: AgentProcess) -> None:
    write(agent, "other/port", "80")
    page.goto("kv/other/port?history=1")
    expect(page.get_by_role("main")).to_contain_text("kv_versions.prefixes")


def test_a_version_shows_what_it_has_changed(page: Page, agent: AgentProcess) -> None:
    write(agent, "own/words", "one\n", "two\n", "three\n")
    page.goto("kv/own/words?history=1")
    main = page.get_by_role("main")
    expect(main).to_contain_text("three")
    expect(main).to_contain_text("two")
    versions(page).nth(1).click()
    expect(main).to_contain_text("one")
    expect(main).not_to_contain_text("three")


def test_a_deleted_key_is_restored(page: Page, agent: AgentProcess) -> None:
    write(agent, "own/gone", "precious\n")
    agent.client.delete("/v1/kv/own/gone")
    page.goto("kv/own/gone")
    expect(versions(page)).to_have_count(2)
    versions(page).last.click()
    page.get_by_role("button", name="Restore this version").click()
    page.get_by_role("dialog").get_by_role("button", name="Restore this version").click()
    expect(page.get_by_role("button", name="Edit")).to_be_visible()
    assert agent.client.kv_get("own/gone") == b"precious\n"


def test_each_line_has_its_author(page: Page, agent: AgentProcess) -> None:
    write(agent, "own/lines", "one\ntwo\n", "one\nthree\n")
    page.goto("kv/own/lines")
    page.get_by_label("Who wrote each line").check()
    expect(page.locator(".cm-authors")).to_contain_text("127.0.0.1")
