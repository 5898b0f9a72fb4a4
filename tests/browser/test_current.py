"""A page is current and says what is the case, or it says that it is not current."""

import json
import re
import signal
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect

from browser.access.users import MASTER, client_of, create_token, open_as, press, visit
from browser.test_applications import apply, release, report, start_instances
from browser.test_pages import PAGES, WIDE, inspect_page
from registry.client import ApiError
from registry.client_rules.locks import SEMAPHORE_FLAGS
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register
from support.inputs import shop

#: The limit of the console is 12 s. The rest is for a busy machine.
OFFLINE_MS = 30_000

PLUGIN = """
from registry.hooks import CheckType, hookimpl

class Runner:
    def run(self):
        raise KeyError("hunter2")

@hookimpl
def registry_check_types():
    return [CheckType(key="faulty", type_name="faulty", settings=str, create=lambda *_: Runner())]
"""

WAITING_PLUGIN = """
import msgspec
from registry.hooks import hookimpl

@hookimpl
def registry_settings():
    return msgspec.defstruct("Settings", [("url", str)])
"""


@pytest.fixture
def problems(problems):
    yield problems
    expected = "net::ERR_", "status of 403", "status of 50"
    problems[:] = [each for each in problems if not any(text in each for text in expected)]


@pytest.fixture
def empty(tmp_path):
    (tmp_path / "plugins").mkdir()
    (tmp_path / "plugins" / "faulty.py").write_text(PLUGIN)
    (tmp_path / "plugins" / "alerts.py").write_text(WAITING_PLUGIN)
    arguments = "-dev", "-ui", "-enable-script-checks", f"-plugin-dir={tmp_path / 'plugins'}"
    with AgentProcess(tmp_path, arguments=arguments) as agent:
        yield agent


@pytest.fixture
def guarded(tmp_path):
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": MASTER, "agent": MASTER}}
    with AgentProcess(tmp_path, arguments=("-dev", "-ui"), config={"acl": acl}) as agent:
        yield agent


@contextmanager
def frozen(agent):
    agent.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        agent.process.send_signal(signal.SIGCONT)


def condition(page):
    return page.get_by_role("banner")


@pytest.mark.slow
def test_every_page_goes_offline_with_its_agent_and_returns(open_window, guarded):
    admin = client_of(guarded)
    shop.fill(admin)
    shop.release(admin)
    pages = {}
    for address, text in (*PAGES.values(), ("access/tokens", "Anonymous")):
        pages[address] = page = open_window(guarded)
        expect(open_as(page, address)).to_contain_text(text)
        expect(condition(page)).to_contain_text("Live")
    with frozen(guarded):
        for address, page in pages.items():
            expect(condition(page), address).to_contain_text("Offline", timeout=OFFLINE_MS)
            expect(page.get_by_role("main")).to_contain_text("The agent does not answer")
    for address, page in pages.items():
        expect(condition(page), address).to_contain_text("Live", timeout=OFFLINE_MS)
        expect(page.get_by_role("main"), address).not_to_contain_text("does not answer")
        page.close()


@pytest.mark.slow
def test_a_write_to_a_frozen_agent_ends_and_its_dialog_can_be_closed(open_window, empty):
    page = open_window(empty)
    page.goto("events")
    dialog = page.get_by_role("dialog")
    press(page, "Fire an event")
    dialog.get_by_label("Name", exact=True).fill("deploy")
    with frozen(empty):
        press(dialog, "Fire")
        press(dialog, "Close")
        expect(dialog).to_be_hidden()
        expect(page.get_by_text("The change may have been made")).to_be_visible(timeout=OFFLINE_MS)


@pytest.mark.slow
def test_pages_follow_a_change_of_leader_during_a_rollout(open_window, tmp_path, take_picture):
    with AgentCluster(tmp_path, arguments=("-ui",)) as cluster:
        old = cluster.leader()
        watcher, successor = cluster.followers()
        client = watcher.client
        start_instances(client, "web", 2, release(client, "web", "First", 10))
        number = release(client, "web", "Second", 20, Rollout={"Bake": "10m", "Timeout": "10m"})
        overview, servers, application = (open_window(watcher) for _ in range(3))
        overview.goto("overview")
        servers.goto("cluster")
        application.goto("applications/web")

        def role(agent):
            card = overview.locator("section", has=overview.get_by_role("link", name="Servers"))
            return card.get_by_role("listitem").filter(has_text=agent.name)

        expect(role(old)).to_contain_text("Leader")
        peers = client.get("/v1/operator/raft/configuration").json()["Servers"]
        chosen = next(each["ID"] for each in peers if each["Node"] == successor.name)
        client.request("POST", "/v1/operator/raft/transfer-leader", {"id": chosen})
        expect(role(successor)).to_contain_text("Leader")

        successor.kill()
        expect(overview.get_by_role("main")).to_contain_text(
            "No contact since this leader was elected", timeout=OFFLINE_MS
        )
        cells = servers.get_by_role("row").filter(has_text=successor.name).get_by_role("cell")
        for at in 4, 5, 6, 7:
            expect(cells.nth(at)).to_have_text("\N{EN DASH}")
        take_picture(servers, "cluster-lost-server")
        health = client.get("/v1/operator/autopilot/state").json()["Servers"]
        assert health[chosen]["LastContact"].startswith("-")

        card = application.get_by_role("region", name="Rollout", exact=True)
        press(card, "Promote")
        press(application.get_by_role("dialog"), "Promote")
        expect(application.get_by_role("main")).to_contain_text(f"Release {number} was rolled out")
        assert client.get("/v1/release/status/web").json()["Release"] == number
        for page in overview, servers, application:
            page.close()


@pytest.mark.slow
def test_a_dead_follower_has_its_last_contact_and_stale_rows_look_stale(
    open_window, tmp_path, take_picture
):
    with AgentCluster(tmp_path, arguments=("-ui",)) as cluster:
        leader = cluster.leader()
        first, second = cluster.followers()
        overview, servers = open_window(leader), open_window(leader, viewport=WIDE)
        overview.goto("overview")
        servers.goto("cluster")
        table = servers.get_by_role("table")
        expect(table.get_by_text("Healthy")).to_have_count(3)

        first.kill()
        expect(overview.get_by_role("main")).to_contain_text("Last contact", timeout=OFFLINE_MS)
        expect(table.get_by_role("row").filter(has_text=first.name)).to_contain_text(
            re.compile(r"Out of contact.*\d s")
        )
        state = leader.client.get("/v1/operator/autopilot/state").json()["Servers"].values()
        [contact] = [each["LastContact"] for each in state if each["Name"] == first.name]
        assert re.fullmatch(r"[1-9][\d.]*s", contact)

        second.kill()
        expect(servers.get_by_role("main")).to_contain_text("has no leader", timeout=OFFLINE_MS)
        expect(table.get_by_text("Unknown")).to_have_count(3)
        expect(table).to_contain_text("Last known leader")
        inspect_page(servers, "cluster-stale", take_picture)
        for page in overview, servers:
            page.close()


def test_plugins_that_wait_for_settings_come_last(open_window, empty):
    page = open_window(empty)
    page.goto("plugins")
    states = page.get_by_role("article").locator(".state")
    expect(states.first).to_have_text("Working")
    expect(states.last).to_have_text("Waits for settings")


def test_an_error_of_the_release_directory_is_on_the_applications_page(
    open_window, tmp_path, take_picture
):
    file = tmp_path / "config" / "web" / "default.yaml"
    file.parent.mkdir(parents=True)
    file.write_text("pool: 1")
    (other := tmp_path / "config" / "shop" / "default.yaml").parent.mkdir()
    other.write_text("pool: [")
    arguments = "-dev", "-ui", f"-release-dir={tmp_path / 'config'}"
    with AgentProcess(tmp_path, arguments=arguments) as agent:
        page = open_window(agent, viewport=WIDE)
        page.goto("applications/web")
        main = page.get_by_role("main")
        expect(main).to_contain_text("pool")
        file.write_text("pool: [")
        expect(main).to_contain_text(re.compile("is not served: .*web/default.yaml"))
        inspect_page(page, "directory-error", take_picture)
        file.write_text("size: 2")
        expect(main).not_to_contain_text("is not served")
        assert agent.client.get("/v1/appconfig/web").json() == {"size": 2}
        page.goto("applications")
        expect(main).to_contain_text(re.compile("is not served: .*shop/default.yaml"))
        page.close()


def test_the_overview_follows_a_service_without_a_check(open_window, empty):
    page = open_window(empty)
    page.goto("overview")
    main = page.get_by_role("main")
    expect(condition(page)).to_contain_text("Live")
    expect(main).to_contain_text("Nothing is registered yet")
    register(empty.client, "web")
    expect(main).not_to_contain_text("Nothing is registered yet")


def test_a_failing_check_of_a_drained_instance_is_not_called_passing(open_window, empty):
    for instance, status in ("a", "passing"), ("b", "critical"):
        register(empty.client, "web", ID=instance, Check={"TTL": "1h", "Status": status})
    empty.client.put("/v1/drains", json_body={"Service": "web", "ServiceID": "b"})
    page = open_window(empty)
    page.goto("overview")
    main = page.get_by_role("main")
    expect(main).to_contain_text("1 check is failing, but only where")
    empty.client.put("/v1/agent/check/pass/service:b")
    expect(main).to_contain_text("All checks are passing")


def test_the_exceptions_of_a_plugins_check_are_counted(open_window, empty):
    register(empty.client, "web", Check={"faulty": "x", "Interval": "1s"})
    page = open_window(empty)
    page.goto("plugins")
    card = page.get_by_role("article").filter(has_text="faulty")
    expect(card).to_contain_text("last KeyError")
    expect(card.locator("dl.figures")).not_to_contain_text("Errors0")
    assert "hunter2" not in empty.client.get("/v1/agent/plugins").body.decode()


def test_a_canary_is_shown_with_the_values_that_it_gets(page, agent):
    client = agent.client
    start_instances(client, "tried", 4, first := release(client, "tried", "First", 10))
    number = release(client, "tried", "Second", 20, Rollout={"Bake": "10m", "Timeout": "10m"})

    def reports():
        return client.get("/v1/release/status/tried").json()["Instances"]

    wait_until(lambda: any(each.get("Canary") for each in reports()), "a canary")
    canary, other = (
        next(each["Instance"] for each in reports() if each.get("Canary", False) is wanted)
        for wanted in (True, False)
    )
    main = page.get_by_role("main")
    pool = main.get_by_role("button", name="db.pool")
    page.goto(f"applications/tried?instance={canary}")
    expect(main).to_contain_text(f"from release {number}. It has last reported release {first}")
    report(client, "tried", canary, number)
    expect(main).to_contain_text(f"{canary} runs these values, from release {number}")
    expect(pool).to_contain_text("20")
    page.goto(f"applications/tried?instance={other}")
    expect(pool).to_contain_text("10")
    assert {each["Release"] for each in reports() if each["Instance"] != canary} == {first}


def test_whole_files_and_long_names_can_be_read(page, agent, take_picture):
    name = "very." * 30 + "long"
    files = {
        "proxy/default.yaml": f"{name}: 1",
        "proxy/prod.yaml": "a: 1",
        "proxy/nginx.conf": "for all",
        "proxy/nginx-prod.conf": "for prod",
    }
    apply(agent.client, Repository="proxy", Files=files, Message="First")
    page.goto("applications/proxy?profile=prod")
    page.get_by_role("button", name=name).click()
    expect(page.locator("form").get_by_text(name)).to_be_visible()
    with page.expect_download() as download:
        press(page, "Download nginx.conf")
    assert download.value.path().read_text() == "for prod"
    take_picture(page, "whole-files")


@pytest.mark.essential
def test_a_whole_file_is_listed_only_for_its_readers(guarded):
    admin = client_of(guarded)
    files = {
        "web/default.yaml": "a: 0",
        "web/prod.yaml": "a: 1",
        "web/nginx.conf": "1",
        "web/nginx-prod.conf": "2",
    }
    apply(admin, Files=files, Message="First")
    rules = 'key_prefix "config/web/default/" { policy = "read" }'
    weak = client_of(guarded, create_token(admin, "weak", rules)["SecretID"])
    assert [each["Name"] for each in weak.get("/v1/release/files/web").json()] == ["nginx.conf"]
    with pytest.raises(ApiError, match="403"):
        weak.get("/v1/release/files/web", {"profile": "prod"})
    listed = admin.get("/v1/release/files/web", {"profile": "prod"}).json()
    assert {each["Path"] for each in listed} == {"web/nginx-prod.conf"}


def test_a_hidden_folder_names_the_right_and_an_empty_one_can_be_deleted(open_window, guarded):
    admin = client_of(guarded)
    admin.kv_put("theirs/key", b"1")
    admin.kv_put("mine/empty/", b"")
    token = create_token(admin, "mine", 'key_prefix "mine/" { policy = "write" }')
    page = open_window(guarded)
    main = open_as(page, "kv/theirs/", token["SecretID"])
    expect(main).to_contain_text("this needs key:read for “theirs/”")
    visit(page, "kv/mine/absent/")
    expect(main).to_contain_text("There is no such folder")
    visit(page, "kv/mine/empty/")
    expect(main).to_contain_text("This folder is empty")
    press(main, "Delete")
    press(page.get_by_role("dialog"), "Delete")
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert not admin.kv_list("mine/")


def test_the_waiter_of_a_semaphore_is_told_from_its_holder(page, agent):
    client = agent.client
    ids = {}
    for name in "first", "second":
        ids[name] = client.put("/v1/session/create", json_body={"Name": name}).json()["ID"]
        client.put(f"/v1/kv/pool/{ids[name]}", {"acquire": ids[name], "flags": SEMAPHORE_FLAGS})

    def admit(*names):
        places = {"Limit": 2, "Holders": {ids[each]: True for each in names}}
        client.kv_put("pool/.lock", json.dumps(places).encode(), flags=SEMAPHORE_FLAGS)

    admit("first")
    page.goto("sessions?filter=pool/")
    rows = page.get_by_role("list", name="Sessions").get_by_role("listitem")
    expect(rows.filter(has_text="Waits for a place")).to_have_text([re.compile("second")])
    admit("first", "second")
    expect(rows.filter(has_text="Waits for a place")).to_have_count(0)


def test_a_shared_timeline_keeps_its_entries(open_window, agent):
    agent.client.kv_put("shared/before", b"1")
    page = open_window(permissions=["clipboard-read", "clipboard-write"])
    page.goto("timeline?since=10m&prefix=shared/")
    expect(page.get_by_role("main")).to_contain_text("shared/before")
    press(page, "Copy link")
    expect(page.get_by_text("Copied a link")).to_be_visible()
    link = page.evaluate("navigator.clipboard.readText()")
    agent.client.kv_put("shared/later", b"1")
    current = open_window()
    current.goto("timeline?since=10m&prefix=shared/")
    expect(current.get_by_role("main")).to_contain_text("shared/later")
    page.goto(link)
    expect(page.get_by_role("main")).to_contain_text("shared/before")
    expect(page.get_by_role("main")).not_to_contain_text("shared/later")
