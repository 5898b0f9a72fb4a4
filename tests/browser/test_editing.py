"""Editing, reviewing and releasing the files of an application."""

from __future__ import annotations

import base64
import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from browser.access.users import MASTER, client_of, create_token, open_as, press, rewrite, visit
from browser.conftest import INSECURE_HOST
from browser.test_applications import apply, row
from browser.test_pages import WIDE, inspect_page
from registry.client import Client
from registry.testing.process import AgentProcess, wait_until

PROGRAM = """
import sys
from registry_agent_client import SyncRegistry

def can_sell():
    return settings.value["rates"][settings.value["currency"]] > 0

with SyncRegistry() as registry:
    settings = registry.config("pricing", profile="prod", instance=sys.argv[1])
    with registry.service("pricing", id=sys.argv[1], ttl="6s", check=can_sell):
        sys.stdin.read()
"""
PRICING = {
    "registry.yaml": "rollout: {approval: [prod], steps: ['id:pricing-1'], bake: 1ms, grace: 1ms}",
    "pricing/default.yaml": "currency: EUR\nrates: {EUR: 1.0, USD: 1.25}\n",
    "pricing/prod.yaml": "# What customers pay in\ncurrency: EUR\n",
    "pricing/schema.json": json.dumps({"properties": {"currency": {"pattern": "^[A-Z]{3}$"}}}),
}
RULES = """key_prefix "config/" { policy = "write" }
service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"""


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    tokens = {"master": MASTER, "agent": MASTER}
    config: dict[str, object] = {
        "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
        "http_config": {"allowed_hosts": [INSECURE_HOST]},
    }
    root = tmp_path_factory.mktemp("agent")
    with AgentProcess(root, arguments=("-dev", "-ui"), config=config) as agent:
        yield agent


@pytest.fixture
def admin(agent: AgentProcess) -> Client:
    return client_of(agent)


@pytest.fixture
def person(
    open_window: Callable[..., Page], admin: Client, problems: list[str]
) -> Iterator[Callable[[str, str], Page]]:
    def person(name: str, address: str) -> Page:
        page = open_window(host=INSECURE_HOST, viewport=WIDE)
        open_as(page, address, create_token(admin, name, RULES)["SecretID"])
        assert not page.evaluate("isSecureContext")
        return page

    yield person
    # Browsers log the refusals that the pages explain.
    expected = re.compile(r"status of (400 .*/v1/release/plan|403 .*/v1/agent/self)")
    problems[:] = [each for each in problems if not expected.search(each)]


def running(admin: Client) -> list[int]:
    """The release of each healthy instance."""
    instances = admin.get("/v1/release/status/pricing").json()["Instances"]
    return [each.get("Release") for each in instances if each["Health"] == "passing"]


def wait_for(admin: Client, number: int) -> None:
    wait_until(lambda: running(admin) == [number, number], lambda: str(running(admin)))


@pytest.fixture
def first(agent: AgentProcess, admin: Client) -> Iterator[int]:
    """The release that two processes of `pricing` run."""
    number = apply(admin, Files=PRICING, Message="First release")
    env = os.environ | {"REGISTRY_HTTP_ADDR": agent.http_address, "REGISTRY_HTTP_TOKEN": MASTER}
    with ExitStack() as stack:
        for name in "pricing-1", "pricing-2":
            command = [sys.executable, "-c", PROGRAM, name]
            process = stack.enter_context(subprocess.Popen(command, env=env, stdin=subprocess.PIPE))
            stack.callback(process.kill)
        wait_for(admin, number)
        yield number


def submit(page: Page, message: str, button: str) -> None:
    page.get_by_role("dialog").get_by_label("Message").fill(message)
    press(page.get_by_role("dialog"), button)


def test_one_edits_another_approves_and_the_instances_decide(
    person: Callable[[str, str], Page], admin: Client, first: int, take_picture: Any
) -> None:
    def inspect(page: Page, name: str) -> None:
        inspect_page(page, name, take_picture)
        page.set_viewport_size(WIDE)

    def propose(currency: str) -> None:
        rewrite(ada, path, PRICING[path].replace("EUR", currency))
        press(ada, "Review and release")
        expect(row(ada.get_by_role("dialog"), "currency")).to_contain_text(f'"EUR" → "{currency}"')

    path = "pricing/prod.yaml"
    ada, bob = person("Ada", "applications/pricing"), person("Bob", "applications/pricing")
    expect(ada.get_by_label("Profile")).to_have_value("prod")
    ada.get_by_role("link", name="Edit", exact=True).click()
    expect(ada.get_by_role("textbox", name=path)).to_be_visible()
    defaults = "pricing/default.yaml"
    press(ada, defaults)
    rewrite(ada, defaults, PRICING[defaults].replace("EUR", "USD", 1))
    press(ada, "Review and release")
    expect(ada.get_by_role("dialog")).to_contain_text("Nothing changes for the profile prod")
    for button in "Keep editing", "Revert", path:
        press(ada, button)
    rewrite(ada, path, "a: 1\nb: c: d\n")
    expect(ada.locator(".cm-mistake")).to_have_text("b: c: d")
    rewrite(ada, path, PRICING[path].replace("EUR", "pounds"))
    expect(ada.get_by_role("alert")).to_contain_text("at /currency")
    expect(ada.locator(".cm-mistake")).to_have_text("currency: pounds")
    inspect(ada, "edit-files")

    propose("GBP")
    expect(row(ada.get_by_role("dialog"), "Step 1")).to_contain_text("pricing-1")
    inspect(ada, "edit-plan")
    submit(ada, "Sell in pounds", "Submit for approval")
    press(ada, "Review")
    expect(ada.get_by_role("dialog")).to_contain_text("You submitted this release")
    expect(ada.get_by_role("button", name="Approve")).to_be_disabled()
    ada.keyboard.press("Escape")

    press(bob, "Review")
    expect(bob.get_by_role("textbox", name=path).last).to_contain_text("currency: GBP")
    inspect(bob, "edit-approval")
    assert running(admin) == [first, first]
    press(bob, "Approve")
    verdict = ada.get_by_role("region", name="Last rollout")
    for text in f"Release {first + 1} was rolled back", "pricing-1", "check raised KeyError":
        expect(verdict).to_contain_text(text)
    take_picture(ada, "edit-rolled-back")
    wait_for(admin, first)

    press(ada, f"Copy release {first + 1} into a draft")
    expect(ada.get_by_role("textbox", name=path)).to_contain_text("GBP")
    expect(ada.get_by_role("alert")).to_contain_text(f"includes changes of release {first + 1}")
    propose("USD")
    submit(ada, "Sell in dollars", "Submit for approval")
    press(bob, "Review")
    press(bob, "Approve")
    expect(verdict).to_contain_text(f"Release {first + 2} is rolled out", timeout=60_000)
    assert running(admin) == [first + 2] * 2


def test_a_draft_keeps_other_bytes_and_the_work_of_others(
    person: Callable[[str, str], Page], admin: Client, tmp_path: Path
) -> None:
    def release() -> int:
        return apply(admin, Binary={it: base64.b64encode(files[it]).decode() for it in files})

    def append(path: str, line: str) -> None:
        page.get_by_role("button", name=path).first.click()
        page.get_by_role("textbox", name=path).press("Control+End")
        page.keyboard.insert_text(line)
        page.keyboard.press("Enter")

    files = {
        "application.yml": b"\xef\xbb\xbfa: 1\r\nb: 2\n",
        "mail.properties": b"# \x80\r\nname=Andr\xe9\r\n",
        "mail-prod.properties": b"x=1\n",
        "mail.jks": b"\xfe\xed\x00",
        "old.xml": b"<a/>",
    }
    release()
    page = person("Eve", "kv/config/mail,prod/data?edit=1")
    page.get_by_role("link", name="Edit the files of mail").click()
    append("application.yml", "c: 3")
    append("mail.properties", "city=Köln")
    append("mail-prod.properties", "sign=é€")
    press(page, "old.xml")
    press(page, "Delete")
    page.get_by_label("New file name").fill("mail-dev.yml")
    press(page, "Add")
    append("mail-dev.yml", "d: 4")
    visit(page, "services")
    expect(page.get_by_role("heading", level=1)).to_have_text("Services")
    assert not page.evaluate("dispatchEvent(new Event('beforeunload', {cancelable: true}))")

    files["old.xml"] = b"<theirs/>"
    number = release()
    visit(page, "applications/mail?tab=files&file=old.xml")
    expect(page.get_by_role("main")).to_contain_text("<theirs/>")
    expect(page.get_by_role("button", name="Review and release")).to_be_disabled()
    press(page, "Use my version")
    press(page, "Review and release")
    submit(page, "Move", "Release")
    expect(page.get_by_role("dialog")).to_be_hidden()

    found = admin.get(f"/v1/release/info/{number + 1}").json()
    stored = {path: text.encode() for path, text in found["Files"].items()}
    stored |= {path: base64.b64decode(it) for path, it in found["Binary"].items()}
    assert stored == {
        "application.yml": files["application.yml"] + b"c: 3\n",
        "mail.properties": files["mail.properties"] + b"city=K\xf6ln\r\n",
        "mail-prod.properties": b"x=1\nsign=\\u00e9\\u20ac\n",
        "mail-dev.yml": b"d: 4\n",
        "mail.jks": files["mail.jks"],
    }

    for path, data in files.items():
        (tmp_path / path).write_bytes(data)
    with page.expect_download() as download:
        press(page, "Download as a patch")
    expect(page.get_by_role("main")).to_contain_text("other application that reads application.yml")
    subprocess.run(["git", "apply", download.value.path()], cwd=tmp_path, check=True)
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == stored


def test_a_profile_without_a_file_is_not_called_unchanged(
    person: Callable[[str, str], Page], admin: Client
) -> None:
    apply(admin, Files={"plain/default.yaml": "size: 1\n"})
    zoe = person("Zoe", "applications/plain?tab=files&profile=prod")
    rewrite(zoe, "plain/default.yaml", "size: 2\n")
    press(zoe, "Review and release")
    expect(row(zoe.get_by_role("dialog"), "size")).to_contain_text("1 → 2")
    expect(zoe.get_by_role("dialog")).not_to_contain_text("Nothing changes")
