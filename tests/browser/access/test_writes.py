"""Each control that writes sends one request, and decides a lost response by the stored data."""

import re
from collections.abc import Callable
from typing import NamedTuple

import pytest
from playwright.sync_api import Locator, Page, Request, expect

from browser.access.users import MASTER, create_token, open_as, press
from browser.test_applications import apply, pool_of, release, start_instances
from registry.client import Client
from registry.features.console.files import BUILT
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import wait_until
from support.agents.services import register

SOURCES = BUILT.parent / "src"
BAKING = {"Bake": "10m", "Timeout": "10m"}


class Ready(NamedTuple):
    """A form that is filled in: its button, and whether the API shows the change exactly once."""

    button: Locator
    is_made: Callable[[], object]


#: Fills in a form. It gets a name that no other test uses.
Control = Callable[[Page, Client, str], Ready]

CONTROLS: dict[str, Control] = {}
#: The components whose writes are tried. Those of the cluster have a test of their own.
COVERED = {"Confirm", "Members", "Servers"}


def control(component: str) -> Callable[[Control], Control]:
    def add(prepare: Control) -> Control:
        CONTROLS[prepare.__name__] = prepare
        COVERED.add(component)
        return prepare

    return add


def button_of(page: Page, name: str) -> Locator:
    return page.get_by_role("dialog").get_by_role(
        "button", name=re.compile(f"^({name})$"), disabled=False
    )


def ask(page: Page, address: str, name: str, secret: str = MASTER) -> Locator:
    """Open a page, and the dialog of one of its buttons."""
    open_as(page, address, secret).get_by_role("button", name=name, exact=True).first.click()
    return page.get_by_role("dialog")


def upload(dialog: Locator, content: bytes) -> None:
    file = {"name": "a.json", "mimeType": "application/json", "buffer": content}
    dialog.locator("input[type=file]").set_input_files(file)


@control("Review")
def save_key(page, admin, name):
    admin.kv_put(name, b"old")
    open_as(page, f"kv/{name}?edit=1").get_by_role("textbox", name="Value").fill("new")
    press(page, "Review and save")
    return Ready(button_of(page, "Save"), lambda: admin.kv_get(name) == b"new")


@control("Replace")
def replace_key(page, admin, name):
    admin.kv_put(name, b"old")
    upload(ask(page, f"kv/{name}", "Replace with a file"), b"new")
    return Ready(button_of(page, "Replace"), lambda: admin.kv_get(name) == b"new")


@control("History")
def restore_key(page, admin, name):
    key = f"config/{name}"
    admin.put(f"/v1/kv/{key}", {"reason": "the first"}, body=b"old")
    admin.kv_put(key, b"new")
    open_as(page, f"kv/{key}?history=1").get_by_role("button", name="the first").click()
    press(page, "Restore this version")
    return Ready(button_of(page, "Restore this version"), lambda: admin.kv_get(key) == b"old")


@control("Deletion")
def delete_key(page, admin, name):
    admin.kv_put(name, b"old")
    ask(page, f"kv/{name}", "Delete")
    return Ready(button_of(page, "Delete"), lambda: admin.kv_get(name) is None)


@control("FolderDeletion")
def delete_folder(page, admin, name):
    admin.kv_put(f"{name}/a", b"old")
    expect(ask(page, f"kv/{name}/", "Delete")).to_contain_text("1 key will be deleted")
    return Ready(button_of(page, "Delete"), lambda: admin.kv_get(f"{name}/a") is None)


@control("Apply")
def import_keys(page, admin, name):
    upload(ask(page, f"kv/{name}/", "Import"), b'{"a": "new"}')
    return Ready(button_of(page, "Import|Continue"), lambda: admin.kv_get(f"{name}/a") == b"new")


@control("Transfer")
def copy_key(page, admin, name):
    admin.kv_put(name, b"old")
    ask(page, f"kv/{name}", "Copy to…").get_by_label("New name").fill(f"{name}2")
    return Ready(button_of(page, "Copy|Continue"), lambda: admin.kv_get(f"{name}2") == b"old")


@control("FireDialog")
def fire(page, admin, name):
    ask(page, "events", "Fire an event").get_by_label("Name", exact=True).fill(name)
    fired = "/v1/event/list", {"name": name}
    return Ready(button_of(page, "Fire"), lambda: len(admin.get(*fired).json()) == 1)


@control("SessionDialog")
def end_session(page, admin, name):
    session = admin.put("/v1/session/create", json_body={"Name": name}).json()["ID"]
    open_as(page, "sessions").get_by_role("button", name=name).click()
    press(page, "End session")
    question = page.get_by_role("dialog", name=f"End “{name}”?")
    info = f"/v1/session/info/{session}"
    return Ready(question.get_by_role("button", name="End"), lambda: not admin.get(info).json())


def steered(admin: Client, kind: str, service: str) -> list[dict]:
    return admin.get(f"/v1/{kind}", {"service": service}).json()


def weights_of(admin: Client, service: str) -> list[int]:
    return [each["Weight"] for each in steered(admin, "weights", service)]


def start_pair(admin: Client, service: str) -> dict[str, str]:
    for number in 1, 2:
        register(admin, service, ID=f"{service}-{number}")
    return {"Service": service, "ServiceID": f"{service}-1"}


@control("SteeringDialog")
def drain(page, admin, name):
    start_pair(admin, name)
    ask(page, f"services/{name}", "Drain").get_by_label("ID").fill(f"{name}-1")
    return Ready(button_of(page, "Drain"), lambda: steered(admin, "drains", name))


@control("SteeringDialog")
def undrain(page, admin, name):
    admin.put("/v1/drains", json_body=start_pair(admin, name))
    ask(page, f"services/{name}", "Undrain")
    return Ready(button_of(page, "Undrain"), lambda: not steered(admin, "drains", name))


@control("SteeringDialog")
def set_weight(page, admin, name):
    start_pair(admin, name)
    ask(page, f"services/{name}", "Weight").get_by_role("spinbutton").fill("7")
    return Ready(button_of(page, "Save"), lambda: 7 in weights_of(admin, name))


@control("SteeringDialog")
def reset_weight(page, admin, name):
    admin.put("/v1/weights", json_body=start_pair(admin, name) | {"Weight": 7})
    press(open_as(page, f"services/{name}").get_by_role("region", name="Weights"), "Weight")
    return Ready(button_of(page, "Reset weight"), lambda: not steered(admin, "weights", name))


def described(admin: Client, kind: str, text: str) -> int:
    return [each["Description"] for each in admin.get(f"/v1/acl/{kind}").json()].count(text)


def describe(page: Page, admin: Client, kind: str, subject: str, name: str) -> Ready:
    main = open_as(page, f"access/{kind}/{subject}")
    if kind != "tokens":
        main.get_by_label("Name", exact=True).first.fill(name)
    main.get_by_label("Description").fill(name)
    press(page, "Review and save")
    return Ready(button_of(page, "Save"), lambda: described(admin, kind, name) == 1)


@control("Form")
def create_token_by_form(page, admin, name):
    return describe(page, admin, "tokens", "new", name)


@control("Form")
def create_role(page, admin, name):
    return describe(page, admin, "roles", "new", name)


@control("Form")
def edit_policy(page, admin, name):
    policy = admin.put("/v1/acl/policy", json_body={"Name": name, "Rules": 'acl = "read"'}).json()
    return describe(page, admin, "policies", f"{policy['ID']}?edit=1", name)


@control("Details")
def clone_token(page, admin, name):
    ask(page, f"access/tokens/{create_token(admin, name, '')['AccessorID']}", "Clone")
    return Ready(button_of(page, "Clone"), lambda: described(admin, "tokens", name) == 2)


@control("Details")
def delete_token(page, admin, name):
    ask(page, f"access/tokens/{create_token(admin, name, '')['AccessorID']}", "Delete")
    return Ready(button_of(page, "Delete"), lambda: not described(admin, "tokens", name))


@control("PlanDialog")
def set_value(page, admin, name):
    release(admin, name, "First release", 10)
    main = open_as(page, f"applications/{name}?profile=prod")
    main.get_by_role("button", name="db.pool").click()
    main.get_by_label("Value", exact=True).fill("12")
    press(main, "Review the change")
    return Ready(button_of(page, "Release"), lambda: pool_of(admin, name) == 12)


@control("PlanDialog")
def drop_override(page, admin, name):
    release(admin, name, "First release", 10)
    apply(admin, Set=[{"Application": name, "Profile": "prod", "Name": "db.pool", "Value": "12"}])
    ask(page, f"applications/{name}?tab=overrides", "Drop the override of db.pool")
    return Ready(button_of(page, "Release"), lambda: pool_of(admin, name) == 10)


@control("PlanDialog")
def roll_back(page, admin, name):
    for pool in 1, 2, 3:
        release(admin, name, "Resize the pool", pool)
    ask(page, f"applications/{name}", "Roll back")
    return Ready(button_of(page, "Roll back"), lambda: pool_of(admin, name) == 2)


def rollout_of(admin: Client, app: str) -> dict:
    return admin.get(f"/v1/release/rollout/{app}").json()


def approver_of_waiting(admin: Client, app: str) -> str:
    release(admin, app, "First release", 10)
    release(admin, app, "Resize the pool", 20, "rollout: {approval: true}")
    rules = f'key_prefix "config/{app}/" {{ policy = "read" }}'
    rules += f' key "approvals/{app}" {{ policy = "write" }}'
    return create_token(admin, app, rules)["SecretID"]


@control("ReleaseDialog")
def approve(page, admin, name):
    ask(page, f"applications/{name}", "Review", approver_of_waiting(admin, name))
    return Ready(button_of(page, "Approve"), lambda: pool_of(admin, name) == 20)


@control("PlanDialog")
def reject_as_approver(page, admin, name):
    ask(page, f"applications/{name}", "Reject", approver_of_waiting(admin, name))
    return Ready(button_of(page, "Reject"), lambda: rollout_of(admin, name)["Rejected"])


def start_rollout(admin: Client, app: str) -> None:
    start_instances(admin, app, 2, release(admin, app, "First release", 10))
    release(admin, app, "Resize the pool", 20, Rollout=BAKING)


@control("Rollout")
def pause(page, admin, name):
    start_rollout(admin, name)
    button = open_as(page, f"applications/{name}").get_by_role("button", name="Pause")
    return Ready(button, lambda: rollout_of(admin, name)["Paused"])


@control("Rollout")
def promote(page, admin, name):
    start_rollout(admin, name)
    ask(page, f"applications/{name}", "Promote")
    return Ready(button_of(page, "Promote"), lambda: pool_of(admin, name) == 20)


def is_write(request: Request) -> bool:
    is_read = re.search(r"/v1/(acl/explain|release/plan)", request.url)
    return not (
        request.method == "GET" or is_read or b"get-or" in (request.post_data_buffer or b"")
    )


def writes_of(page: Page) -> list[str]:
    """Return a list that always has the writes that the page has sent."""
    sent: list[str] = []
    page.on("request", lambda request: sent.append(request.url) if is_write(request) else None)
    return sent


def double_click(page: Page, button: Locator, has_ended: Callable[[], object]) -> None:
    """Double-click so slowly that the write of the first click has ended before the second."""
    button.click()
    wait_until(lambda: page.evaluate("true") and has_ended(), "the end of the write")
    button.hover()  # a message may have moved it
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)


def lose_next_write(page: Page, *, arrives: bool) -> None:
    def lose(route):
        if pending and is_write(route.request):
            pending.clear()
            if arrives:
                route.fetch()
            route.fulfill(status=504)
        else:
            route.fallback()

    pending = [True]
    page.route("**/v1/**", lose)


@pytest.fixture
def problems(problems):
    yield problems
    expected = "status of 403", "status of 404", "status of 409", "status of 50", "net::ERR_"
    problems[:] = [each for each in problems if not any(text in each for text in expected)]


@pytest.mark.essential
def test_every_write_takes_the_shared_path_and_is_tried_here():
    texts = {path: path.read_text() for path in SOURCES.rglob("*.*") if path.suffix != ".svg"}
    outside = (path for path in texts if not path.is_relative_to(SOURCES / "lib"))
    assert not [path for path in outside if re.search(r"unguardedWrite|\bfetch\(", texts[path])]
    writers = {path.stem for path, text in texts.items() if re.search("new Writer|<Confirm", text)}
    assert writers == COVERED


@pytest.mark.parametrize("name", CONTROLS)
def test_a_double_click_sends_one_request(page, admin, name):
    button, is_made = CONTROLS[name](page, admin, f"twice-{name}".replace("_", "-"))
    sent = writes_of(page)
    button.evaluate("button => { button.click(); button.click() }")
    wait_until(lambda: page.evaluate("true") and is_made(), "the change")
    expect(button).to_be_hidden()
    expect(page.get_by_role("alert").or_(page.get_by_text("Stopped"))).to_have_count(0)
    assert len(sent) == 1
    assert is_made()


@pytest.mark.parametrize("name", CONTROLS)
def test_a_lost_response_is_decided_by_the_stored_data(page, admin, name):
    button, is_made = CONTROLS[name](page, admin, f"lost-{name}".replace("_", "-"))
    sent = writes_of(page)
    lose_next_write(page, arrives=False)
    double_click(page, button, page.get_by_text("do not have this change").count)
    assert not is_made()

    lose_next_write(page, arrives=True)
    button.click()
    expect(page.get_by_text("the servers have made the change")).to_be_visible()
    assert is_made()
    assert len(sent) == 2


#: For each control that replaces something: the same subject as somebody else changes it.
RIVALS = {
    "save_key": lambda admin, name: admin.kv_put(name, b"theirs"),
    "restore_key": lambda admin, name: admin.kv_put(f"config/{name}", b"theirs"),
    "delete_folder": lambda admin, name: admin.kv_put(f"{name}/b", b"theirs"),
    "set_weight": lambda admin, name: admin.put(
        "/v1/weights", json_body={"Service": name, "Weight": 3}
    ),
    "undrain": lambda admin, name: admin.put(
        "/v1/drains", json_body={"Service": name, "ServiceID": f"{name}-1", "Reason": "theirs"}
    ),
}


@pytest.mark.parametrize("name", RIVALS)
def test_a_double_click_does_not_confirm_a_change_that_the_first_click_has_found(page, admin, name):
    subject = f"rival-{name}".replace("_", "-")
    button, is_made = CONTROLS[name](page, admin, subject)
    RIVALS[name](admin, subject)
    sent = writes_of(page)
    double_click(
        page, button, page.get_by_role("dialog").get_by_text(re.compile("Some.* else")).count
    )
    assert not is_made()
    button.click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert is_made()
    assert len(sent) == 1


@pytest.mark.essential
def test_a_restore_stops_for_a_change_between_its_check_and_its_write(page, admin):
    button, _ = restore_key(page, admin, "overtaken")

    def overtake(route):
        admin.kv_put("config/overtaken", b"theirs")
        route.continue_()

    page.route("**/v1/history-rollback/**", overtake, times=1)
    button.click()
    expect(page.get_by_role("dialog")).to_contain_text("Someone else has saved this key")
    assert admin.kv_get("config/overtaken") == b"theirs"


@pytest.mark.slow
def test_the_controls_of_the_cluster_send_one_request(open_window, tmp_path):
    config = {"autopilot": {"cleanup_dead_servers": False}}
    with AgentCluster(tmp_path, arguments=("-ui",), config=config) as cluster:
        first = cluster.leader()
        watcher, _ = cluster.followers()
        page = open_window(watcher)
        page.goto("cluster")
        sent = writes_of(page)
        twice = "button => { button.click(); button.click() }"
        press(page.get_by_role("row").filter(has_text=watcher.name), "Make leader")
        button_of(page, "Make leader").evaluate(twice)
        expect(page.get_by_text("is now the leader")).to_be_visible()
        assert cluster.leader() is watcher

        first.kill()
        page.get_by_role("button", name="Remove").click(timeout=60_000)
        lose_next_write(page, arrives=True)
        button_of(page, "Remove").evaluate(twice)
        expect(page.get_by_text(f"{first.name} was removed")).to_be_visible()
        assert len(sent) == 2
        page.close()
