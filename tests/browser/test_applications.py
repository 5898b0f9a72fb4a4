"""The pages of applications: configurations, releases, rollbacks and rollouts."""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

from browser.access.users import MASTER, client_of, create_token, open_as, press
from browser.test_pages import WIDE, inspect_page
from registry.client import Client
from registry.testing.process import AgentProcess, wait_until
from support.fixtures.options import Options
from support.leaks.cluster import new_key, write_keys

DEFAULT = {
    "account": 2**63 - 1,
    "db": {"host": "localhost", "pool": 5},
    "features": {"gift_cards": False, "methods": ["card", "invoice"]},
    "timeout_ms": 2500,
}


@pytest.fixture(scope="module")
def agent_options(tmp_path_factory: pytest.TempPathFactory) -> Options:
    tokens = {"master": MASTER, "agent": MASTER}
    acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
    secrets = {"key_file": write_keys(tmp_path_factory.mktemp("secrets") / "keys", new_key())}
    return {"arguments": ("-dev", "-ui"), "config": {"acl": acl, "secrets": secrets}}


@pytest.fixture(scope="module")
def admin(agent: AgentProcess) -> Client:
    token = {"Description": "deploy pipeline", "Policies": [{"Name": "global-management"}]}
    made = client_of(agent).put("/v1/acl/token", json_body=token).json()
    return client_of(agent, made["SecretID"])


@pytest.fixture
def page(open_window: Callable[..., Page], problems: list[str]) -> Iterator[Page]:
    page = open_window(viewport=WIDE)
    yield page
    page.close()
    # Browsers log the refusals that these pages explain.
    expected = "status of 403", "status of 409", "status of 504"
    problems[:] = [each for each in problems if not any(text in each for text in expected)]


def apply(admin: Client, **body: Any) -> int:
    return int(admin.put("/v1/release/apply", json_body=body).json()["Number"])


def release(admin: Client, app: str, message: str, pool: int, policy: str = "", **more: Any) -> int:
    """Release a repository that has one application, and is named after it."""
    files = {
        "registry.yaml": policy,
        "_shared/default.yaml": "smtp: {host: smtp.example.net}",
        f"{app}/default.json": json.dumps(DEFAULT),
        f"{app}/prod.yaml": f"db: {{host: db.fra.example.net, pool: {pool}}}",
    }
    return apply(admin, Repository=app, Files=files, Message=message, **more)


def report(admin: Client, app: str, instance: str, number: int, **more: Any) -> None:
    body = {"Instance": instance, "Release": number, "Profiles": ["prod"], **more}
    admin.put(f"/v1/appconfig/{app}/running", json_body=body)


def start_instances(admin: Client, app: str, count: int, number: int, **more: Any) -> None:
    for instance in (f"{app}-{at + 1}" for at in range(count)):
        check = {"TTL": "1h", "Status": "passing"}
        service = {"Name": app, "ID": instance, "Check": check}
        admin.put("/v1/agent/service/register", json_body=service)
        report(admin, app, instance, number, **more)


def pool_of(admin: Client, app: str) -> int:
    return int(admin.get(f"/v1/appconfig/{app}", {"profile": "prod"}).json()["db"]["pool"])


def row(within: Locator, text: str) -> Locator:
    return within.get_by_role("listitem").filter(has_text=text)


@pytest.fixture
def inspect(page: Page, take_picture: Callable[[Page, str], None]) -> Callable[[str], None]:
    def inspect(name: str) -> None:
        inspect_page(page, name, take_picture)
        page.set_viewport_size(WIDE)
        page.emulate_media(color_scheme="light")

    return inspect


def test_a_value_is_edited_in_its_row_and_is_drift_until_it_is_dropped(
    page: Page, admin: Client, inspect: Callable[[str], None]
) -> None:
    release(admin, "cart", "First release", 10)
    main = open_as(page, "applications/cart?profile=prod")
    dialog = page.get_by_role("dialog")
    expect(row(main, "account")).to_contain_text(str(2**63 - 1))
    expect(row(main, "smtp.host")).to_contain_text("_shared/default.yaml")
    press(main, "Add a value")
    main.get_by_label("Name", exact=True).fill("db.password")
    main.get_by_label("Value", exact=True).fill("hunter2")
    main.get_by_label("Secret").check()
    press(main, "Review the change")
    press(dialog, "Release")
    expect(row(main, "db.password")).to_contain_text("secret")
    expect(main).not_to_contain_text("hunter2")

    main.get_by_role("button", name="db.pool").click()
    main.get_by_label("Value", exact=True).fill("12")
    inspect("edit-value")
    press(main, "Review the change")
    expect(row(dialog, "db.pool")).to_contain_text("10 → 12")
    release(admin, "cart", "Somebody is quicker", 11)
    press(dialog, "Release")
    expect(dialog).to_contain_text("Nothing was released")
    expect(row(dialog, "db.pool")).to_contain_text("11 → 12")
    inspect("plan")
    press(dialog, "Release")
    expect(row(main, "db.pool")).to_contain_text("override (prod)")
    assert (pool_of(admin, "cart"), admin.get("/v1/appconfig/cart").json()["db"]["pool"]) == (12, 5)

    main.get_by_role("link", name="Drift: 1 override").click()
    expect(row(main, "db.pool").get_by_role("definition")).to_have_text(["12", "11"])
    inspect("overrides")
    press(main, "Drop the override of db.pool")
    press(dialog, "Release")
    expect(row(main, "db.pool")).to_be_hidden()
    assert pool_of(admin, "cart") == 11


@pytest.mark.essential
def test_a_rollout_shows_its_steps_and_why_it_failed(
    page: Page, admin: Client, inspect: Callable[[str], None]
) -> None:
    start_instances(admin, "payments", 8, release(admin, "payments", "First release", 10))
    main = open_as(page, "overview")
    terms = {"Bake": "10m", "Grace": "1s", "Timeout": "10m"}
    number = release(admin, "payments", "Raise the pool size", 200, Rollout=terms)
    expect(row(main.get_by_role("region", name="Rollouts"), "payments")).to_contain_text("Step 1")
    main.get_by_role("region", name="Rollouts").get_by_role("link", name="payments").click()
    card = main.get_by_role("region", name="Rollout", exact=True)
    expect(card.get_by_role("group")).to_contain_text(["13%", "25%", "100%"])
    canary = row(card, "has not reported it yet").get_by_role("link").inner_text()
    report(admin, "payments", canary, number)

    def bakes() -> bool:
        admin.put(f"/v1/agent/check/pass/service:{canary}")
        return "must stay healthy" in card.inner_text()

    wait_until(bakes, card.inner_text)
    expect(card).to_contain_text("1 of 1 instance ready")
    inspect("rollout")
    for verb, state in ("Pause", "paused"), ("Resume", "rolling out"):
        press(card, verb)
        expect(card).to_contain_text(state)

    output = "Traceback (most recent call last):\n  " + "in connect, " * 12 + "\ntoo many clients"
    admin.put(f"/v1/agent/check/fail/service:{canary}", {"note": output})
    outcome = main.get_by_role("region", name="Last release")
    expect(outcome).to_contain_text(f"Release {number} failed and was rolled back")
    expect(outcome.get_by_role("group", name="Step")).to_contain_text("too many clients")
    inspect("failed")
    press(main, "Try the newest files")
    expect(page.get_by_role("dialog")).to_contain_text("only if the cause lay elsewhere")


def test_a_release_is_not_called_good_above_failing_instances(
    page: Page, admin: Client, inspect: Callable[[str], None]
) -> None:
    start_instances(admin, "stock", 1, first := release(admin, "stock", "First release", 10))
    second = release(admin, "stock", "Shrink the pool", 1)
    main = open_as(page, "applications/stock")
    dialog = page.get_by_role("dialog")
    # With one instance, the later steps add nobody and are left out.
    steps = main.get_by_role("group", name="Step")
    expect(steps).to_have_count(1)
    expect(steps.last).to_contain_text("100%")
    press(main, "Promote")
    press(dialog, "Promote")
    title = main.get_by_role("region", name="Last release").get_by_role("heading")
    expect(title).to_have_text(f"Release {second} was rolled out")
    admin.put("/v1/agent/check/fail/service:stock-1")
    expect(title).to_contain_text("but 1 of 1 instance is not healthy now")
    main.get_by_role("link", name="0 of 1 healthy").click()
    expect(row(main.get_by_role("list", name="Instances"), "stock-1")).to_contain_text(f"#{first}")
    inspect("instances")

    press(main, "Roll back")
    expect(row(dialog, "db.pool")).to_contain_text("1 → 10")
    press(dialog, "Roll back")
    expect(main).to_contain_text("The files of stock are held")
    assert pool_of(admin, "stock") == 10
    main.get_by_role("link", name="Releases").click()
    expect(row(main, "Shrink the pool")).to_contain_text("rolled back later")
    inspect("behind")
    expect(main).to_contain_text("new files are stored but not served")
    press(main, "Resume the newest files")
    expect(row(dialog, "db.pool")).to_contain_text("10 → 1")
    expect(dialog).to_contain_text("still have a rolled-back value in db.pool")
    release_button = dialog.get_by_role("button", name="Release", exact=True)
    expect(release_button).to_be_disabled()
    press(dialog, "Continue anyway")
    expect(release_button).to_be_enabled()


@pytest.mark.parametrize(
    ("app", "follows", "title"),
    [
        ("untried", False, "was not tried on a canary"),
        ("unconfirmed", True, "could not tell whether"),
    ],
)
def test_a_release_without_evidence_says_so(
    page: Page, admin: Client, inspect: Callable[[str], None], app: str, follows: bool, title: str
) -> None:
    start_instances(admin, app, 2, release(admin, app, "First release", 10), Follows=follows)
    main = open_as(page, f"applications/{app}")
    release(admin, app, "Raise the pool size", 20, Rollout={"Timeout": "1s", "Grace": "1s"})
    expect(main.get_by_role("region", name="Last release")).to_contain_text(title)
    inspect(app)


def test_an_approver_is_told_and_sees_who_asks_for_what(
    page: Page, admin: Client, inspect: Callable[[str], None]
) -> None:
    policy = "rollout: {approval: true}"
    start_instances(admin, "bank", 2, release(admin, "bank", "First release", 10))
    release(admin, "bank", "Raise the pool size", 20, policy)
    rules = (
        'key_prefix "config/bank/" { policy = "read" } key "approvals/bank" { policy = "write" }'
    )
    main = open_as(page, "overview", create_token(admin, "approver", rules)["SecretID"])
    badge = page.get_by_role("img", name="1 to approve")
    dialog = page.get_by_role("dialog")
    expect(badge).to_be_visible()
    expect(row(main, "waits for your approval")).to_contain_text("deploy pipeline")
    inspect("overview-waiting")

    page.route("**/v1/release/diff/*", lambda route: route.fulfill(status=409, body="no"), times=1)
    main.get_by_role("link", name="Review").click()
    expect(dialog).to_contain_text("Loading failed")
    expect(dialog.get_by_role("button", name="Approve")).to_be_hidden()
    page.keyboard.press("Escape")
    expect(main.get_by_role("button", name="Reject")).to_be_enabled()
    inspect("waiting")
    press(main, "Review")
    expect(dialog).to_contain_text("Requested by deploy pipeline")
    expect(row(dialog, "db.pool")).to_contain_text("10 → 20")
    expect(dialog).to_contain_text("+db: {host: db.fra.example.net, pool: 20}")
    inspect("review")
    press(dialog, "Approve")
    expect(main.get_by_role("region", name="Rollout", exact=True)).to_contain_text("rolling out")
    expect(badge).to_be_hidden()


def test_a_rollback_ends_a_rollout_or_goes_to_a_chosen_release(page: Page, admin: Client) -> None:
    first, _, third = (release(admin, "orders", "Resize the pool", pool) for pool in (1, 2, 3))
    start_instances(admin, "orders", 1, third)
    running = release(admin, "orders", "Resize it again", 4)
    main = open_as(page, "applications/orders?tab=releases")
    dialog = page.get_by_role("dialog")
    press(main.get_by_role("region", name="Rollout", exact=True), "Roll back")
    expect(dialog).to_contain_text(f"This ends release {running}")
    press(dialog, "Roll back")
    expect(main).to_contain_text(f"Release {running} was rolled back")
    press(main, f"Roll back to release {first}")
    expect(row(dialog, "db.pool")).to_contain_text("3 → 1")
    press(dialog, "Roll back")
    expect(dialog).to_be_hidden()
    assert pool_of(admin, "orders") == 1


def test_the_list_has_repositories_and_finds_any_name_of_spring(
    page: Page, admin: Client, inspect: Callable[[str], None]
) -> None:
    release(admin, "tax", "First release", 10)
    release(admin, "tax", "Second release", 20)
    apply(admin, Rollback={"Application": "tax"})
    files = {"registry.yaml": "applications: [team-*]", "application.yml": "region: eu"}
    apply(admin, Repository="team", Files=files | {"team-web.yml": "port: 80"}, Message="Start")
    main = open_as(page, "applications")
    expect(row(main.get_by_role("region", name="tax"), "tax")).to_contain_text("older files")
    team = main.get_by_role("region", name="team")
    team.get_by_label("Name of an application").fill("team-mail")
    inspect("repositories")
    press(team, "Look up")
    expect(row(main, "region")).to_contain_text("application.yml")
    inspect("any-name")


def test_each_waiting_release_is_rejected_alone(page, admin, inspect):
    release(admin, "vault", "First release", 10)
    release(admin, "vault", "Ask for approval", 10, "rollout: {approval: true}")
    changes = ({"Application": "vault", "Name": name, "Value": "1"} for name in "ab")
    numbers = [apply(admin, Set=[each], Message="Add a value") for each in changes]
    main = open_as(page, "applications/vault")
    expect(main.get_by_role("button", name="Reject")).to_have_count(3)
    inspect("several-waiting")
    card = main.locator("section").filter(
        has=page.get_by_role("heading", name=f"Release {numbers[1]}")
    )
    press(card, "Reject")
    press(page.get_by_role("dialog"), "Reject")
    expect(main.get_by_role("button", name="Reject")).to_have_count(2)
    listed = admin.get("/v1/release/list", {"app": "vault"}).json()
    states = {each["Number"]: each["Applications"][0]["State"] for each in listed}
    assert [states[each] for each in numbers] == ["waiting", "aborted"]
    page.goto(f"applications/vault?release={numbers[1]}")
    expect(page.get_by_role("dialog")).to_contain_text("Rejected by")


@pytest.mark.parametrize("arrives", [True, False])
def test_after_a_lost_answer_the_page_looks_what_has_happened(page, admin, arrives):
    app = f"ledger{arrives:d}"
    release(admin, app, "First release", 10)
    main = open_as(page, f"applications/{app}")
    press(main, "Add a value")
    main.get_by_label("Name", exact=True).fill("phone ")
    main.get_by_label("Value", exact=True).fill("1.10")
    page.keyboard.press("Enter")

    def lose(route):
        if arrives:
            route.fetch()
        route.fulfill(status=504)

    page.route("**/v1/release/apply*", lose)
    press(page.get_by_role("dialog"), "Release")
    text = "the servers have made the change" if arrives else "do not have this change"
    expect(page.get_by_text(text)).to_be_visible()
    assert admin.get(f"/v1/appconfig/{app}").json().get("phone") == ("1.10" if arrives else None)


def test_a_profile_may_keep_its_own_value_after_a_refusal_in_the_consoles_words(
    page, admin, problems
):
    release(admin, "keeper", "First release", 10)
    own = {"Application": "keeper", "Profile": "prod", "Name": "db.pool", "Value": "11"}
    apply(admin, Set=[own], Message="Own value")
    main = open_as(page, "applications/keeper?profile=-")
    dialog = page.get_by_role("dialog")
    main.get_by_role("button", name="db.pool").click()
    main.get_by_label("Value", exact=True).fill("6")
    press(main, "Review the change")
    expect(dialog).to_contain_text("Change that in the profile prod")
    expect(dialog).not_to_contain_text("-keep-own")
    press(dialog, "Let them keep their own values")
    press(dialog, "Release")
    expect(dialog).to_be_hidden()
    assert (pool_of(admin, "keeper"), admin.get("/v1/appconfig/keeper").json()["db"]["pool"]) == (
        11,
        6,
    )
    problems[:] = [each for each in problems if "status of 400" not in each]


@pytest.mark.parametrize(("app", "text"), [("windows", "a\r\nb\r\n"), ("mixed", "a\r\nb\nc\r")])
def test_an_edited_value_keeps_its_line_ends(page, admin, app, text):
    files = {f"{app}/default.json": json.dumps({"banner": text})}
    apply(admin, Repository=app, Files=files, Message="First release")
    main = open_as(page, f"applications/{app}")
    main.get_by_role("button", name="banner").click()
    field = main.get_by_label("Value", exact=True)
    field.fill(field.input_value().replace("b", "edited"))
    press(main, "Review the change")
    press(page.get_by_role("dialog"), "Release")
    expect(main.get_by_role("link", name="Drift: 1 override")).to_be_visible()
    assert admin.get(f"/v1/appconfig/{app}").json() == {"banner": text.replace("b", "edited")}


@pytest.mark.parametrize("is_secret", [False, True], ids=["value", "secret"])
def test_a_release_of_somebody_else_is_not_taken_for_the_lost_one(page, admin, agent, is_secret):
    app = f"twins{is_secret:d}"
    release(admin, app, "First release", 10)
    main = open_as(page, f"applications/{app}")
    press(main, "Add a value")
    main.get_by_label("Name", exact=True).fill("key")
    main.get_by_label("Value", exact=True).fill("mine")
    main.get_by_label("Secret").set_checked(is_secret)
    press(main, "Review the change")

    def lose(route):
        theirs = {"Application": app, "Name": "key", "Value": "theirs", "Secret": is_secret}
        apply(client_of(agent), Set=[theirs], Message=route.request.post_data_json["Message"])
        route.fulfill(status=504)

    page.route("**/v1/release/apply*", lose)
    with page.expect_response("**/v1/release/plan*" if is_secret else "**/v1/release/diff/*"):
        expect(dialog := page.get_by_role("dialog")).to_contain_text("key")
        press(dialog, "Release")
    expect(dialog).to_contain_text("may have been made" if is_secret else "do not have this change")
    assert admin.get(f"/v1/appconfig/{app}").json()["key"] == "theirs"


def test_a_failure_is_shown_beside_a_waiting_release(page, admin, agent, inspect):
    policy = "layout: folders\nrollout: {approval: [eu]}"
    files = {"registry.yaml": policy, "mail/prod.yaml": "a: 1", "mail/eu.yaml": "a: 1"}
    served = apply(admin, Repository="mail", Files=files, Message="Ask for approval")
    client_of(agent).put(f"/v1/release/approve/{served}")
    start_instances(admin, "mail", 2, served)
    change = {"Application": "mail", "Name": "a", "Value": "2"}
    waiting = apply(admin, Set=[change | {"Profile": "eu"}], Message="For Europe")
    main = open_as(page, "applications/mail")
    failing = apply(admin, Set=[change | {"Profile": "prod"}], Message="For production")
    card = main.get_by_role("region", name="Rollout", exact=True)
    canary = row(card, "has not reported it yet").get_by_role("link").inner_text()
    expect(main.get_by_role("button", name="Reject")).to_have_count(1)
    report(admin, "mail", canary, served, Error="ValueError", Rejected=failing)

    expect(main).to_contain_text(f"Release {failing} failed and was rolled back")
    expect(main.get_by_role("heading", name=f"Release {waiting}", exact=True)).to_be_visible()
    inspect("failed-and-waiting")
    press(main, "Reject")
    press(page.get_by_role("dialog"), "Reject")
    expect(main).to_contain_text(f"Release {waiting} was rejected")
    expect(main).to_contain_text(f"Release {failing} failed and was rolled back")
    apply(admin, Set=[change | {"Profile": "prod", "Value": "3"}], Message="Fix", Now=True)
    expect(main).not_to_contain_text("failed and was rolled back")


def test_the_served_release_is_rolled_back_beside_a_waiting_release(page, admin):
    for pool in 1, 2:
        release(admin, "ferry", "Resize the pool", pool)
    release(admin, "ferry", "Ask for approval", 3, "rollout: {approval: true}")
    main = open_as(page, "applications/ferry")
    expect(main.get_by_role("button", name="Reject")).to_be_visible()
    press(main, "Roll back")
    press(page.get_by_role("dialog"), "Roll back")
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert pool_of(admin, "ferry") == 1


def test_a_values_form_follows_a_change_until_it_is_touched_and_then_warns(page, admin, inspect):
    def set_methods(*methods):
        change = {"Application": "till", "Name": "features.methods", "Value": json.dumps(methods)}
        apply(admin, Set=[change | {"Type": "json"}], Message="Change the methods")

    release(admin, "till", "First release", 10)
    main = open_as(page, "applications/till")
    main.get_by_role("button", name="features.methods").click()
    field = main.get_by_label("Value", exact=True)
    expect(field).to_have_value(re.compile("invoice"))
    set_methods("card", "invoice", "cash")
    expect(field).to_have_value(re.compile("cash"))
    expect(main).not_to_contain_text("Somebody has changed")

    field.fill('["card"]')
    set_methods("card", "voucher")
    expect(main).to_contain_text("Somebody has changed this value")
    expect(field).to_have_value('["card"]')
    inspect("value-changed")
    press(main, "Discard")
    expect(field).to_have_value(re.compile("voucher"))
    expect(main).not_to_contain_text("Somebody has changed")


@pytest.mark.parametrize(
    ("app", "place"), [("mint", "applications/mint"), ("kiln", "applications")]
)
def test_a_review_follows_its_release_when_that_is_replaced(page, admin, inspect, app, place):
    policy = "rollout: {approval: true}"
    release(admin, app, "First release", 10)
    number = release(admin, app, "Raise the pool size", 20, policy)
    open_as(page, f"{place}?release={number}")
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_role("button", name="Approve")).to_be_visible()
    release(admin, app, "Raise it further", 30, policy)
    expect(dialog).to_contain_text("This release no longer waits for approval")
    expect(dialog).to_contain_text("replaced")
    expect(dialog).not_to_contain_text("waits for your approval")
    expect(dialog.get_by_role("button", name="Approve")).to_be_hidden()
    inspect("review-replaced")


@pytest.mark.parametrize("is_running", [False, True])
def test_a_rollback_offers_the_new_plan_after_another_release(page, admin, inspect, is_running):
    app = f"tram{is_running:d}"
    _, shown = (release(admin, app, "Resize the pool", pool) for pool in (1, 2))
    if is_running:
        start_instances(admin, app, 2, shown)
    main = open_as(page, f"applications/{app}")
    dialog = page.get_by_role("dialog")
    press(main, "Roll back")
    expect(row(dialog, "db.pool")).to_contain_text("2 → 1")
    newer = release(admin, app, "Somebody is quicker", 3)
    press(dialog, "Roll back")
    expect(dialog).to_contain_text(f"A rollback would now undo release {newer}, not {shown}")
    inspect("rollback-overtaken")
    assert admin.get("/v1/release/list", {"app": app}).json()[0]["Number"] == newer
    press(dialog, "Review the new plan")
    expect(dialog).to_contain_text(f"Roll back release {newer}")
    expect(dialog).to_contain_text(f"This ends release {newer}" if is_running else "3 → 2")
    press(dialog, "Roll back")
    expect(dialog).to_be_hidden()
    assert "Rollout" not in admin.get(f"/v1/release/status/{app}").json()
    assert pool_of(admin, app) == 2


def test_the_rejection_of_a_replaced_release_does_not_become_a_rollback(page, admin):
    policy = "rollout: {approval: true}"
    for pool in 1, 2:
        release(admin, "barge", "Resize the pool", pool)
    release(admin, "barge", "Ask for approval", 3, policy)
    press(open_as(page, "applications/barge"), "Reject")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("This ends release")
    release(admin, "barge", "Ask again", 4, policy)
    press(dialog, "Reject")
    expect(dialog).to_contain_text("The servers would refuse this")
    expect(dialog.get_by_role("button")).to_have_text(["", "Cancel"])
