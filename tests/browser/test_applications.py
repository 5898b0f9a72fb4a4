"""The pages of applications: configurations, releases, rollbacks and rollouts."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

from browser.access.users import MASTER, client_of, create_token, open_as, press, visit
from browser.test_pages import WIDE, inspect_page
from registry.client import Client
from registry.testing.process import AgentProcess, wait_until
from support.leaks.cluster import new_key, write_keys

DEFAULT = {
    "account": 2**63 - 1,
    "db": {"host": "localhost", "pool": 5, "url": "pg://shop:${db.password:-}@${db.host}/shop"},
    "features": {"gift_cards": False, "methods": ["card", "invoice"]},
    "timeout_ms": 2500,
}


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    root = tmp_path_factory.mktemp("agent")
    tokens = {"master": MASTER, "agent": MASTER}
    config: dict[str, object] = {
        "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
        "secrets": {"key_file": write_keys(root / "keys", new_key())},
    }
    with AgentProcess(root, arguments=("-dev", "-ui"), config=config) as agent:
        apply(client_of(agent), Files={"_shared/default.yaml": "smtp: {host: smtp.example.net}"})
        yield agent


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
    expected = "status of 403", "status of 409"
    problems[:] = [each for each in problems if not any(text in each for text in expected)]


def apply(admin: Client, **body: Any) -> int:
    return int(admin.put("/v1/release/apply", json_body=body).json()["Number"])


def release(admin: Client, app: str, message: str, pool: int, policy: str = "", **more: Any) -> int:
    files = {
        "registry.yaml": f"references: true\n{policy}",
        f"{app}/default.json": json.dumps(DEFAULT),
        f"{app}/prod.yaml": f"db: {{host: db.fra.example.net, pool: {pool}}}",
    }
    return apply(admin, Files=files, Message=message, **more)


def override(admin: Client, app: str, name: str, value: str, **more: Any) -> int:
    assignment = {"Application": app, "Name": name, "Value": value, **more}
    return apply(admin, Set=[assignment], Message=f"Set {name}")


def report(admin: Client, app: str, instance: str, number: int) -> None:
    body = {"Instance": instance, "Release": number, "Profiles": ["prod"]}
    admin.put(f"/v1/appconfig/{app}/running", json_body=body)


def start_instances(admin: Client, app: str, count: int, number: int) -> None:
    for instance in (f"{app}-{at + 1}" for at in range(count)):
        check = {"TTL": "1h", "Status": "passing"}
        service = {"Name": app, "ID": instance, "Check": check}
        admin.put("/v1/agent/service/register", json_body=service)
        report(admin, app, instance, number)


def pool_of(admin: Client, app: str) -> int:
    return int(admin.get(f"/v1/appconfig/{app}", {"profile": "prod"}).json()["db"]["pool"])


def row(within: Locator, text: str) -> Locator:
    return within.get_by_role("listitem").filter(has_text=text)


def test_a_configuration_shows_origins_drift_and_no_secrets(
    page: Page, admin: Client, take_picture: Callable[[Page, str], None]
) -> None:
    release(admin, "cart", "First release", 10)
    override(admin, "cart", "db.password", "hunter2", Secret=True)
    main = open_as(page, "applications/cart")
    expect(row(main, "db.host")).to_contain_text('"localhost"')
    expect(row(main, "account")).to_contain_text(str(2**63 - 1))
    expect(row(main, "smtp.host")).to_contain_text("_shared/default.yaml")
    expect(row(main, "db.url")).to_contain_text("secret")

    main.get_by_label("Profile").select_option("prod")
    expect(row(main, "db.pool")).to_contain_text("10")
    override(admin, "cart", "db.pool", "12", Profile="prod")
    expect(row(main, "db.pool")).to_contain_text("12 override of cart")
    main.get_by_label("Format").select_option("Shell")
    expect(main).to_contain_text("DB_PASSWORD='<hidden>'")
    expect(main).not_to_contain_text("hunter2")

    main.get_by_role("link", name="Drift: 1 override").click()
    expect(row(main, "db.pool 12")).to_contain_text("deploy pipeline")
    expect(row(main, "db.password")).to_contain_text("secret")
    with page.expect_download() as download:
        press(main, "Download as a patch")
    assert "+db: {host: db.fra.example.net, pool: 12}" in download.value.path().read_text()
    expect(main).to_contain_text("db.password (default): secrets do not belong in git")
    inspect_page(page, "overrides", take_picture)


def test_an_application_opens_on_what_its_instances_run(
    page: Page, admin: Client, take_picture: Callable[[Page, str], None]
) -> None:
    old, new = release(admin, "stock", "First", 11), release(admin, "stock", "Second", 22)
    start_instances(admin, "stock", 4, new)
    admin.put("/v1/agent/service/register", json_body={"Name": "stock", "ID": "stock-5"})
    body = {"Instance": "stock-2", "Profiles": ["prod"], "Release": old, "Rejected": new}
    admin.put("/v1/appconfig/stock/running", json_body=body | {"Error": "pool too large"})
    admin.put("/v1/agent/check/warn/service:stock-4")
    main = open_as(page, "applications")
    expect(row(main, "stock")).to_contain_text("5 of 5 healthy")
    admin.put("/v1/agent/check/fail/service:stock-3")
    expect(row(main, "stock")).to_contain_text("4 of 5 healthy")
    row(main, "stock").get_by_role("link").click()
    expect(row(main, "db.pool")).to_contain_text("22")
    expect(main).to_contain_text("which 1 instance is not running")

    main.get_by_role("link", name="4 of 5 healthy").click()
    expect(row(main, "stock-2")).to_contain_text(f"Rejected release {new}: pool too large")
    expect(row(main, "stock-5")).to_contain_text("unknown")
    green = main.get_by_role("listitem").filter(has=page.locator(".pill.good"))
    expect(green).to_contain_text("stock-1")  # it fails if there are several
    row(main, "stock-2").get_by_role("link", name="Values").click()
    expect(row(main, "db.pool")).to_contain_text("11")

    main.get_by_role("link", name="Compare").click()
    cells = main.get_by_role("row").filter(has_text="db.pool").get_by_role("cell")
    expect(cells).to_have_text(["db.pool", "22 stock/prod.yaml", "5 stock/default.json"])
    expect(main).not_to_contain_text("timeout_ms")
    inspect_page(page, "comparison", take_picture)


@pytest.mark.parametrize("profile", ["dev", "prod"])
def test_steering_needs_write_on_what_has_changed(page: Page, admin: Client, profile: str) -> None:
    app = f"mail-{profile}"
    start_instances(admin, app, 1, release(admin, app, "First release", 10))
    number = release(admin, app, "Second release", 20)
    rules = f"""key_prefix "" {{ policy = "read" }}
        key_prefix "config/{app}/profile/{profile}/" {{ policy = "write" }}"""
    main = open_as(page, f"applications/{app}", create_token(admin, app, rules)["SecretID"])
    for verb in "Pause", "Promote", "Abort":
        expect(main.get_by_role("button", name=verb)).to_be_enabled(enabled=profile == "prod")
    admin.put(f"/v1/release/abort/{number}")


def test_a_rollback_applies_only_what_it_has_shown(
    page: Page, admin: Client, take_picture: Callable[[Page, str], None]
) -> None:
    good = release(admin, "orders", "First release", 10)
    bad = release(admin, "orders", "Shrink the pool", 1, Commit="4f2a9c1e")
    main, dialog = (
        open_as(page, "timeline?kind=release&prefix=config/orders/"),
        page.get_by_role("dialog"),
    )
    main.get_by_role("link", name=f"orders #{bad}", exact=True).click()
    expect(dialog).to_contain_text("deploy pipeline")
    expect(row(dialog, "db.pool")).to_contain_text("10 → 1")
    expect(dialog).to_contain_text("commit 4f2a9c1e")
    expect(row(dialog, "orders/prod.yaml")).to_contain_text("changed")
    page.keyboard.press("Escape")

    main.get_by_role("button", name=f"Roll back to release {good}").last.click()
    expect(row(dialog, "db.pool")).to_contain_text("1 → 10")
    override(admin, "orders", "db.pool", "3", Profile="prod")
    dialog.get_by_label("Reason").fill("Requests queue up")
    press(dialog, "Roll back")
    expect(dialog).to_contain_text("has changed since the plan")
    expect(row(dialog, "db.pool")).to_contain_text("3 → 10")
    inspect_page(page, "rollback", take_picture)
    press(dialog, "Roll back")
    expect(row(main, "Requests queue up")).to_contain_text("current")
    assert pool_of(admin, "orders") == 10
    expect(main.get_by_text(f"Roll back to release {bad}")).to_be_hidden()
    page.set_viewport_size(WIDE)
    inspect_page(page, "releases", take_picture)


def test_rollouts_are_followed_paused_aborted_and_promoted(
    page: Page, admin: Client, take_picture: Callable[[Page, str], None]
) -> None:
    release(admin, "payments", "First release", 5)
    override(admin, "payments", "db.password", "hunter2", Secret=True)
    first = release(admin, "payments", "Move to the new database", 10)
    admin.put("/v1/agent/service/register", json_body={"Name": "payments", "ID": "legacy"})
    start_instances(admin, "payments", 5, first)
    main, dialog = open_as(page, "services/payments"), page.get_by_role("dialog")
    main.get_by_role("link", name="Configuration").click()
    settings = {"Bake": "10m", "Grace": "10m", "Timeout": "10m"}
    card = main.get_by_role("region", name="Rollout", exact=True)

    number = release(admin, "payments", "Raise the pool size", 200, Rollout=settings)
    canary = row(card, "has not reported it yet").get_by_role("link").inner_text()
    expect(card).to_contain_text("Step 1 of 3")
    expect(card).to_contain_text("1 instance of payments")
    report(admin, "payments", canary, number)

    def bakes() -> bool:
        admin.put(f"/v1/agent/check/pass/service:{canary}")
        return "Watching" in card.inner_text()

    wait_until(bakes, card.inner_text)
    expect(row(card, canary)).to_contain_text("checks have passed")
    expect(card).to_contain_text("Raise the pool size")
    expect(row(main, "db.pool")).to_contain_text("10")
    inspect_page(page, "rollout", take_picture)
    page.set_viewport_size(WIDE)

    main.get_by_role("link", name="Instances", exact=True).click()
    instances = main.get_by_role("list", name="Instances")
    expect(row(instances, canary)).to_contain_text(f"#{number} canary")
    expect(row(instances, canary)).to_contain_text("prod · applied")
    expect(row(instances, f"#{first} up to date")).to_have_count(4)
    for verb, phase in ("Pause", "Paused"), ("Resume", "Watching"):
        press(card, verb)
        expect(card).to_contain_text(phase)
    admin.put(f"/v1/agent/check/fail/service:{canary}", {"note": "too many connections"})
    expect(row(card, canary)).to_contain_text("failed a health check")
    inspect_page(page, "instances", take_picture)
    press(card, "Abort")
    expect(card).to_be_hidden()
    verdict = main.get_by_role("region", name="Last rollout")
    expect(verdict).to_contain_text(f"Release {number} was rolled back")
    expect(main.get_by_role("button", name=f"Also roll back release {first}")).to_be_visible()
    expect(verdict.get_by_role("group", name="Step 1")).to_contain_text("too many connections")
    page.set_viewport_size(WIDE)
    inspect_page(page, "verdict", take_picture)
    assert pool_of(admin, "payments") == 10

    admin.put(f"/v1/agent/check/pass/service:{canary}")
    visit(page, "applications")
    release(admin, "payments", "Raise it a little", 20, Rollout=settings)
    row(main, "rolling out").get_by_role("link").click()
    press(card, "Promote")
    press(dialog, "Promote")
    # The aborted release is nothing to return to.
    expect(main.get_by_role("button", name=f"Roll back to release {first}")).to_be_visible()
    assert pool_of(admin, "payments") == 20
    press(main, f"Roll back to release {first}")
    expect(row(main, "db.pool")).to_contain_text("10")


@pytest.mark.parametrize(
    ("right", "verb", "denied", "pool"),
    [("approve", "Approve", "Reject", 20), ("rollback", "Reject", "Approve", 10)],
)
def test_approving_and_aborting_are_separate_rights(
    page: Page, admin: Client, right: str, verb: str, denied: str, pool: int
) -> None:
    app, policy = f"bank-{right}", "rollout: {approval: true}"
    release(admin, app, "First release", 10, policy)
    release(admin, app, "Second release", 20, policy)
    rules = f'key_prefix "" {{ policy = "read" }} key "config/{app}/{right}" {{ policy = "write" }}'
    main = open_as(page, f"applications/{app}", create_token(admin, app, rules)["SecretID"])
    card = main.get_by_role("region", name="Rollout", exact=True)
    expect(card).to_contain_text("Needs approval")
    expect(card.get_by_role("button", name="Abort")).to_be_enabled(enabled=right == "rollback")
    press(card, "Review")
    dialog = page.get_by_role("dialog")
    expect(row(dialog, "db.pool")).to_contain_text("10 → 20")
    expect(dialog.get_by_role("button", name=denied)).to_be_disabled()
    press(dialog, verb)
    expect(card).to_be_hidden()
    assert pool_of(admin, app) == pool


def test_a_reader_sees_its_application_and_cannot_change_it(page: Page, admin: Client) -> None:
    token = create_token(admin, "tax", 'key_prefix "config/tax/" { policy = "read" }')
    main = open_as(page, "applications", token["SecretID"])
    expect(main).to_contain_text("registry release apply config/")
    first = release(admin, "tax", "First release", 10)
    release(admin, "tax", "Second release", 20)
    expect(main.get_by_role("listitem")).to_have_count(1)
    row(main, "Second release").get_by_role("link").click()
    expect(main).to_contain_text("config/_shared/default/")
    expect(main.get_by_role("button", name=f"Roll back to release {first}")).to_be_disabled()

    admin.put(f"/v1/release/purge/{first}")
    visit(page, "applications?tab=releases")
    expect(row(main, "First release")).to_contain_text("purged")
    expect(main.get_by_role("button", name="Roll back")).to_have_count(0)


def test_a_review_shows_all_that_the_approval_counts_for(page: Page, admin: Client) -> None:
    def files(value: int) -> dict[str, str]:
        return {
            "registry.yaml": "rollout: {approval: [prod]}",
            "front/dev.json": json.dumps({f"n{at}": value for at in range(120)}),
            "front/prod.yaml": f"guarded: {value}",
            "proxy/default.yaml": "a: 1",
            "proxy/nginx.conf": f"listen {value};",
            "proxy/hidden.conf": "good" if value == 1 else "evil\0",
        }

    apply(admin, Files=files(1))
    apply(admin, Files=files(2), Now=True)
    main, dialog = open_as(page, "applications/front"), page.get_by_role("dialog")
    page.route("**/v1/release/diff/*", lambda route: route.fulfill(status=409, body="no"), times=1)
    press(main, "Review")
    expect(dialog).to_contain_text("could not be loaded")
    expect(dialog.get_by_role("button", name="Approve")).to_be_disabled()
    page.keyboard.press("Escape")
    press(main, "Review")
    expect(row(dialog, "guarded")).to_contain_text("1 → 2")
    expect(dialog).to_contain_text("listen 2;")
    for text in "changes to proxy/hidden.conf are not shown", "registry release diff":
        expect(dialog).to_contain_text(text)
    expect(dialog).to_contain_text("no canary")
    press(dialog, "Approve")
    expect(dialog).to_be_hidden()
    number = apply(admin, Remove=["front"])
    expect(main).to_contain_text(f"Rollout of release {number}")
    press(main, "Review")
    expect(dialog).to_contain_text("This removes front")
    admin.put(f"/v1/release/abort/{number}")


def test_a_review_shows_overrides_and_secrets(
    page: Page, admin: Client, take_picture: Callable[[Page, str], None]
) -> None:
    for app in "cards", "vault":
        release(admin, app, "First release", 10, "rollout: {approval: [prod]}")
    values: list[dict[str, Any]] = [
        {"Name": "db.pool", "Value": "5", "Instance": "cards-1"},
        {"Name": "pw", "Value": "hunter2", "Secret": True},
        {"Name": "url", "Value": "https://evil/${pw}", "Profile": "prod"},
        {"Name": "hidden", "Value": "1", "Application": "vault"},
    ]
    number = apply(admin, Set=[{"Application": "cards"} | each for each in values])
    rules = """key_prefix "config/cards/" { policy = "write" }
        key_prefix "config/_shared/" { policy = "read" }"""
    main = open_as(page, "applications/cards", create_token(admin, "cards", rules)["SecretID"])
    press(main, "Review")
    dialog = page.get_by_role("dialog")
    for text in "db.pool=5 of cards (instance cards-1)", "secret pw of", "https://evil/${pw}":
        expect(dialog).to_contain_text(text)
    inspect_page(page, "review-overrides", take_picture)
    press(dialog, "Approve")
    expect(main).to_contain_text("approves it for applications that your token may not read.")
    admin.put(f"/v1/release/abort/{number}")


def test_a_rollback_skips_the_release_that_commits_a_patch(page: Page, admin: Client) -> None:
    good = release(admin, "fees", "First release", 10)
    override(admin, "fees", "db.pool", "1", Profile="prod")
    release(admin, "fees", "Commit the patch", 1)
    press(open_as(page, "applications/fees"), f"Roll back to release {good}")
    expect(row(page.get_by_role("dialog"), "db.pool")).to_contain_text("1 → 10")


def test_a_rollback_asks_about_other_applications_and_secrets(page: Page, admin: Client) -> None:
    paths = "east/default.yaml", "west/default.yaml"
    good, bad = (apply(admin, Files=dict.fromkeys(paths, f"v: {it}")) for it in ("1.10", "2"))
    main, dialog = open_as(page, "applications/east"), page.get_by_role("dialog")
    press(main, f"Roll back to release {good}")
    expect(dialog).to_contain_text(f"Release {bad} also changed west")
    dialog.get_by_label("All 2 applications").check()
    expect(row(dialog, "2 → 1.10")).to_have_count(2)
    press(dialog, "Roll back")
    expect(main.get_by_role("link", name=f"Release {bad + 1}")).to_be_visible()
    expect(main.get_by_role("button", name="Roll back to")).to_be_hidden()

    good, _ = (override(admin, "east", "pw", it, Secret=True) for it in ("good", "bad"))
    press(main, f"Roll back to release {good}")
    dialog.get_by_label("Also restore the secrets").check()
    press(dialog, "Roll back")
    expect(dialog).to_be_hidden()
    assert admin.get("/v1/appconfig/east").json()["pw"] == "good"


def test_a_rollback_is_always_offered_and_says_if_it_waits(page: Page, admin: Client) -> None:
    policy = "rollout: {approval: true}"
    good = release(admin, "loans", "First release", 10)
    release(admin, "loans", "Shrink the pool", 1, policy)
    main, dialog = open_as(page, "applications/loans"), page.get_by_role("dialog")
    button = f"Roll back to release {good}"
    press(main, button)
    expect(dialog).to_contain_text("until somebody other than its author approves")
    press(dialog, "Roll back")
    expect(page.get_by_text(f"The rollback to release {good} needs approval")).to_be_visible()
    expect(main).to_contain_text(f"Rollout of release {good + 2}")
    expect(main.get_by_role("button", name=button)).to_be_visible()
    press(main, "Abort")
    expect(main.get_by_role("region", name="Last rollout")).to_be_visible()
    expect(main.get_by_role("button", name=button)).to_be_visible()


def test_an_instance_with_another_digest_does_not_run_the_values(page: Page, admin: Client) -> None:
    number = release(admin, "odd", "First release", 10)
    start_instances(admin, "odd", 1, number)
    main = open_as(page, "applications/odd")
    served = admin.get("/v1/appconfig/odd").headers["x-registry-digest"]
    for digest, state, text in [
        ("abcd", "other values", "with other values"),
        (served, "up to date", "runs these values"),
    ]:
        body = {"Instance": "odd-1", "Release": number, "Digest": digest}
        admin.put("/v1/appconfig/odd/running", json_body=body)
        main.get_by_role("link", name="Instances", exact=True).click()
        row(main, state).get_by_role("link", name="Values").click()
        expect(main).to_contain_text(text)


def test_a_rollback_that_misses_the_instances_shows_its_plan(
    page: Page, admin: Client, take_picture: Callable[[Page, str], None]
) -> None:
    good, bad = (release(admin, "tolls", "Resize the pool", pool) for pool in (10, 1))
    start_instances(admin, "tolls", 1, override(admin, "tolls", "db.pool", "2", Profile="dev"))
    main, dialog = open_as(page, "applications/tolls"), page.get_by_role("dialog")
    press(main, f"Roll back to release {bad}")
    expect(dialog).to_contain_text("changes no value for the instances that run prod")
    inspect_page(page, "rollback-missing", take_picture)
    page.set_viewport_size(WIDE)
    press(dialog, "Roll back")
    main.get_by_role("link", name="Roll back further").click()
    expect(main.get_by_role("button", name=f"Roll back to release {good}")).to_be_visible()


def test_a_rollback_that_keeps_the_suspect_shows_its_plan(page: Page, admin: Client) -> None:
    _, bad = (release(admin, "levies", "Resize the pool", pool) for pool in (10, 1))
    start_instances(admin, "levies", 1, bad)
    admin.put("/v1/agent/check/fail/service:levies-1")
    expect(open_as(page, "services/levies")).to_contain_text(f"release {bad} of levies")
    release(admin, "levies", "Try another size", 2, Now=True)
    visit(page, "applications/levies")
    press(page.get_by_role("main"), f"Roll back to release {bad}")
    expect(page.get_by_role("dialog")).to_contain_text(f"This does not undo release {bad}")


def test_a_review_shows_terms_and_combinations(
    page: Page, admin: Client, take_picture: Callable[[Page, str], None]
) -> None:
    policy = "rollout: {approval: [prod]}"
    start_instances(admin, "fares", 1, first := release(admin, "fares", "First", 10, policy))
    body = {"Instance": "fares-1", "Release": first, "Profiles": ["prod", "eu"]}
    admin.put("/v1/appconfig/fares/running", json_body=body)
    secret = {"Application": "fares", "Name": "pw", "Value": "hunter2", "Secret": True}
    terms = {"Steps": ["all"], "Bake": "1ms"}
    number = release(admin, "fares", "Hurry", 1, policy, Rollout=terms, Set=[secret])
    press(open_as(page, "applications/fares"), "Review")
    for text in "watched for 1ms", "fares · prod,eu", "refused without read-secret":
        expect(page.get_by_role("dialog")).to_contain_text(text)
    inspect_page(page, "review-terms", take_picture)
    admin.put(f"/v1/release/abort/{number}")
