"""The timeline says what changed, when, and who changed it."""

import re
import time
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

from browser.access.users import MASTER, create_token, open_as, visit
from browser.test_pages import PHONE, UNREACHABLE, WIDE, assert_accessible
from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.testing.agent_thread import AgentThread, agent_thread
from registry.testing.process import wait_until

ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": MASTER, "agent": MASTER}}
WRITES_KEYS = 'key_prefix "" { policy = "write" }'
NO_POOL = "HTTP GET /health: 503 Service Unavailable: no free connection in the pool after 5 s"


def client_at(address: str, token: str = MASTER) -> Client:
    return Client(Settings(address=address, token=token))


def entries(client: Client, **query: Any) -> list[dict[str, Any]]:
    """The entries that fit; none while the cluster does not answer."""
    try:
        return list(client.get("/v1/timeline", query).json()["Entries"])
    except AgentUnreachable, ApiError:
        return []


def lines(page: Page) -> Locator:
    return page.get_by_role("list", name="Entries, newest first").get_by_role("listitem")


@pytest.fixture
def problems(problems: list[str]) -> Iterator[list[str]]:
    """Browsers log each denial before the sign-in."""
    yield problems
    problems[:] = [each for each in problems if "status of 403" not in each]


def report(client: Client, instance: str, status: str, output: str = "") -> None:
    """Register an instance such as `payments-1`, with a check that has this status."""
    service, number = instance.rsplit("-", 1)
    check = {"CheckID": instance, "Name": "HTTP health", "ServiceID": instance}
    registration = {
        "Node": f"fra-app-0{number}",
        "Address": f"10.20.0.{number}",
        "Service": {"ID": instance, "Service": service},
        "Check": {**check, "Status": status, "Output": output},
    }
    client.put("/v1/catalog/register", json_body=registration)


@pytest.fixture(scope="module")
def shop() -> Iterator[AgentThread]:
    """An agent after an incident. Its clock was set back for each step."""
    with agent_thread(config={"acl": ACL}, arguments=("-dev", "-ui")) as agent:
        admin = client_at(agent.http_address)
        wait_until(lambda: bool(entries(admin, kind="member")), "the first entries")
        began_ns = time.time_ns()
        with pytest.MonkeyPatch.context() as patch:

            def at(seconds_ago: int) -> None:
                patch.setattr(time, "time_ns", lambda: began_ns - seconds_ago * 10**9)

            at(3000)
            rules = 'node_prefix "" { policy = "write" } service_prefix "" { policy = "write" }'
            maria, deploy, monitor = (
                client_at(agent.http_address, create_token(admin, name, own)["SecretID"])
                for name, own in (("Maria", WRITES_KEYS), ("deploy", rules), ("monitor", rules))
            )
            admin.kv_put("config/payments/pool", b"50")
            admin.kv_put("config/payments/pool-timeout", b"5s")
            for instance in ("payments-1", "payments-2", "checkout-3"):
                report(deploy, instance, "passing")
            at(2900)
            report(deploy, "mail-3", "critical")
            at(1500)
            report(monitor, "mail-3", "passing")
            at(530)
            report(deploy, "search-3", "passing")
            at(440)
            maria.put("/v1/kv/config/payments/pool", {"reason": "save connections"}, body=b"5")
            at(400)
            report(monitor, "payments-1", "critical", NO_POOL)
            at(365)
            report(monitor, "checkout-3", "warning", "payments answers slowly: p99 4.8 s")
            at(170)
            maria.put(
                "/v1/kv/config/payments/pool", {"reason": "put back, payments is down"}, body=b"50"
            )
            at(155)
            report(monitor, "payments-1", "passing")
            at(130)
            report(monitor, "checkout-3", "passing")
        yield agent


def test_a_failure_is_shown_with_the_change_before_it(
    shop: AgentThread, open_window: Callable[..., Page], take_picture: Callable[..., None]
) -> None:
    page = open_window(shop, viewport=WIDE)
    open_as(page, "timeline?since=10m&kind=check,key")
    failure = lines(page).filter(has_text="Check critical")
    expect(failure).to_contain_text(NO_POOL)
    expect(lines(page)).to_have_count(6)
    axis = page.get_by_role("img", name="time axis")
    bar, lane = (axis.locator(each).first.bounding_box() for each in (".span.bad", ".lane"))
    assert bar
    assert lane
    assert bar["width"] / lane["width"] == pytest.approx(245 / 600, abs=0.01)

    axis.locator(".mark.bad").click()
    expect(failure.get_by_role("link", name="payments")).to_be_focused()
    page.evaluate("document.activeElement.blur()")
    failure.hover()
    expect(axis.locator(".mark.bad.pointed")).to_be_visible()
    for scheme in "light", "dark":
        page.emulate_media(color_scheme=scheme)
        take_picture(page, f"incident-{scheme}")
        assert_accessible(page, {"runOnly": ["color-contrast"]})
    page.set_viewport_size(PHONE)
    take_picture(page, "incident-dark-phone")
    assert not page.evaluate(UNREACHABLE)

    page.get_by_role("button", name="1 h").click()
    page.get_by_role("button", name="Health").click()
    expect(page).to_have_url(re.compile(r"\?since=1h&kind=key$"))
    expect(lines(page)).to_have_count(4)
    page.get_by_role("button", name="Earlier").click()
    expect(page.get_by_role("main")).to_contain_text("No changes in this range")

    visit(page, "services/payments")
    expect(lines(page).first).to_contain_text("Check passing")
    expect(lines(page).filter(has_text="Key written")).to_have_count(0)
    page.get_by_label("Include key changes").check()
    expect(lines(page).filter(has_text="Key written")).to_have_count(4)


def test_a_past_range_has_a_bar_for_a_check_that_was_critical_throughout(
    shop: AgentThread, open_window: Callable[..., Page]
) -> None:
    page = open_window(shop)
    passed = entries(client_at(shop.http_address), service="mail")[-1]["Time"]
    until = datetime.fromisoformat(passed) - timedelta(minutes=1)
    open_as(page, f"timeline?since=10m&until={until:%Y-%m-%dT%H:%M:%SZ}")
    axis = page.get_by_role("img", name="time axis")
    expect(axis).to_contain_text("mail")
    expect(axis.locator(".span.bad")).to_have_attribute("style", re.compile("width: 100%"))

    visit(page, "timeline?since=6h&service=mail")
    expect(lines(page).filter(has_text="critical until its first result")).to_be_visible()
    expect(axis.locator(".mark.bad")).to_have_count(0)


def test_a_key_says_who_changed_it(shop: AgentThread, open_window: Callable[..., Page]) -> None:
    page = open_window(shop)
    main = open_as(page, "kv/config/payments/pool")
    expect(main.get_by_role("definition").first).to_contain_text("by Maria put back")
    expect(lines(page)).to_contain_text(["put back", "save connections", "Key written"])
    expect(lines(page)).to_have_count(3)  # not that of config/payments/pool-timeout
    expect(lines(page).first).to_contain_text(re.compile(r"by Maria token \w{8} from 127.0.0.1"))


def test_a_starting_agent_does_not_push_out_the_edits_of_keys(
    open_window: Callable[..., Page],
) -> None:
    with agent_thread(arguments=("-dev", "-ui")) as agent:
        client = agent.client
        wait_until(lambda: bool(entries(client, kind="member")), "the first entries")
        page = open_window(agent)
        page.goto("overview")
        expect(page.get_by_text("Live", exact=True)).to_be_visible()
        client.put("/v1/kv/prod/db", {"reason": "new host"}, body=b"db2")
        # More than the overview asks for at once. An agent that starts syncs them in the same way.
        services = [{"name": f"web{number}"} for number in range(210)]
        agent.write_config("services.json", {"services": services})
        wait_until(lambda: len(entries(client, kind="service", limit=1000)) > 210, "the services")
        recent = page.get_by_role("region", name="Recent changes")
        expect(recent).to_contain_text("Service registered ×")
        expect(recent).to_contain_text("prod/db Key written from 127.0.0.1 via test-node new host")

        visit(page, "timeline?since=10m")
        expect(lines(page).filter(has_text="prod/db")).to_be_visible()
        # A busy key gets one entry, which grows.
        for count in (25, 3):
            for number in range(count):
                client.kv_put("busy", b"%d %d" % (count, number))
            # Repeated writes wake readers once a second, and another action at once.
            client.delete("/v1/kv/busy")
            folded = entries(client, prefix="busy")[-1]["Count"]
            expect(page.get_by_text("changes since")).to_contain_text([f"{folded} changes since"])
        expect(page.get_by_text("changes since")).to_have_count(1)
        page.close()


def test_an_unknown_kind_is_shown_by_its_fields(page: Page) -> None:
    now = datetime.now().astimezone().isoformat()
    entry = {"ID": "9-0", "Index": 9, "Time": now, "Kind": "deployment", "Action": "promoted"}
    entry |= {"Service": "cart", "Name": "v2", "Author": {"Description": "Maria"}}
    body = {"Entries": [entry], "More": False}
    page.route("**/v1/timeline?*", lambda route: route.fulfill(json=body))
    page.goto("timeline")
    expect(lines(page)).to_contain_text(
        [re.compile(r"cart\s+deployment rolled out\s+v2\s+by Maria")]
    )
    expect(page.get_by_role("img", name="time axis")).to_contain_text("deployment")


def test_the_page_says_why_there_is_no_timeline(open_window: Callable[..., Page]) -> None:
    config = {"plugins": {"disable": ["timeline"]}}
    with agent_thread(config=config, arguments=("-dev", "-ui")) as agent:
        page = open_window(agent)
        page.goto("timeline")
        expect(page.get_by_role("main")).to_contain_text("This agent has no timeline")
        visit(page, "services/consul")
        expect(page.get_by_role("list", name="Instances")).to_be_visible()
        page.close()
