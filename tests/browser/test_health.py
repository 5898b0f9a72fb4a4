"""The pages say what is most urgent, since when, and what has failed for a moment."""

import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

from browser.answers import unanswered, wait_for_answers
from browser.test_pages import PHONE, WIDE, assert_accessible
from registry.server import clocks
from registry.testing.agent_thread import AgentThread, agent_thread
from registry.testing.process import AgentProcess, wait_until

MINUTE = 60


class BackdatedAgent:
    """An agent whose leader stamps a time in the past."""

    def __init__(self, agent: AgentThread) -> None:
        self.agent = agent
        self.now_s = int(time.time())
        #: How long before `now_s` the next writes happen.
        self.ago_s = 0

    def now_ms(self) -> int:
        return (self.now_s - self.ago_s) * 1000

    def register(self, node: str, **parts: Any) -> None:
        body = {"Node": node, "Address": "10.0.0.1", **parts}
        self.agent.client.put("/v1/catalog/register", json_body=body)

    def report(self, service: str, node: str, status: str, output: str = "") -> None:
        check = {"CheckID": service, "Name": "probe", "ServiceID": service, "Status": status}
        instance = {"Service": service, "Port": 8080}
        self.register(node, Service=instance, Check=check | {"Output": output})


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[BackdatedAgent]:
    with agent_thread(arguments=("-dev", "-ui")) as agent:
        site = BackdatedAgent(agent)
        monkeypatch.setattr(clocks, "now_ms", site.now_ms)
        yield site


@pytest.fixture
def page(site: BackdatedAgent, open_window: Callable[..., Page]) -> Page:
    page = open_window(site.agent, viewport=WIDE)
    page.clock.set_fixed_time(site.now_s)
    return page


def rows(page: Page, title: str) -> Locator:
    return page.get_by_role("region", name=title).get_by_role("listitem")


def test_a_failing_service_shows_its_last_releases(
    page: Page, site: BackdatedAgent, take_picture: Callable[[Page, str], None]
) -> None:
    site.report("web", "n1", "passing")
    for number, message in enumerate(("First", "Smaller pool"), 1):
        body = {"Files": {"web/default.yaml": f"pool: {number}"}, "Message": message, "Now": True}
        site.agent.client.put("/v1/release/apply", json_body=body)
    report = {"Instance": "web", "Node": "n1", "Release": 2}
    site.agent.client.put("/v1/appconfig/web/running", json_body=report)
    page.goto("services/web")
    expect(page.get_by_text("1 of 1 healthy")).to_be_visible()
    expect(rows(page, "Last releases of web")).to_have_count(0)

    site.report("web", "n1", "critical", "refused")

    shown = ["Release 2.*applied.*Smaller pool", "Release 1.*First", "n1.*has release 2 since"]
    expect(rows(page, "Last releases of web")).to_have_text([re.compile(it, re.S) for it in shown])
    take_picture(page, "service-last-releases")


def test_a_new_output_does_not_change_since_when_a_check_fails(
    page: Page, site: BackdatedAgent
) -> None:
    for minutes, status, output in (60, "passing", ""), (11, "critical", "refused"):
        site.ago_s = minutes * MINUTE
        site.report("payments", "n1", status, output)
    site.ago_s = 3 * MINUTE
    page.goto("overview")
    expect(rows(page, "Most urgent first")).to_contain_text("refused")

    site.report("payments", "n1", "critical", "timed out")

    expect(rows(page, "Most urgent first")).to_contain_text("timed out")
    expect(rows(page, "Most urgent first")).to_contain_text("for 11 minutes")
    for address in "services", "services/payments", "nodes/n1":
        page.goto(address)
        row = page.get_by_role("listitem").filter(has_text="Critical").filter(has_text="payments")
        expect(row.first).to_contain_text("for 11 minutes")


def test_a_failure_of_30_seconds_is_found_afterwards(page: Page, site: BackdatedAgent) -> None:
    for site.ago_s, status in (50 * MINUTE, "passing"), (5 * MINUTE + 30, "critical"):
        site.report("payments", "n1", status)
    page.goto("overview")
    expect(rows(page, "Most urgent first")).to_contain_text("0 of 1 healthy")

    site.ago_s = 5 * MINUTE
    site.report("payments", "n1", "passing")

    expect(page.get_by_role("heading", level=1)).to_have_text("All is well")
    recovered = rows(page, "Recently recovered")
    expect(recovered).to_contain_text("5 minutes ago")
    expect(recovered).to_contain_text("Critical for 30 seconds")
    recovered.get_by_role("link").click()
    expect(page.get_by_role("main").locator(".facts")).to_contain_text(
        re.compile(r"1 of 1 healthy\s+for 5 minutes\s+99(\.\d+)?% available")
    )
    page.get_by_role("button", name="Details of payments").click()
    expect(page.get_by_text("2 changes in the last hour")).to_be_visible()


def test_a_service_that_always_had_a_healthy_instance_is_available_and_not_red(
    page: Page, site: BackdatedAgent
) -> None:
    site.ago_s = 60 * MINUTE
    for service, count in ("cart", 12), ("search", 4):
        for number in range(count):
            site.report(service, f"{service}-{number}", "passing")
    site.ago_s = 40 * MINUTE
    for node in "cart-0", "search-0", "search-1", "search-2":
        site.report(node[:-2], node, "critical")

    page.goto("overview")
    expect(rows(page, "Most urgent first").locator(".about.critical")).to_have_text(
        "1 of 4 healthy"
    )
    expect(rows(page, "Most urgent first").locator(".about.warning")).to_have_text(
        "11 of 12 healthy"
    )
    page.goto("services")
    expect(page.get_by_role("link").filter(has_text="1 of 4")).to_contain_text("100%")
    for name, badge in ("cart", "Warning"), ("search", "Critical"):
        page.goto("services")
        link = page.get_by_role("link").filter(has_text=name)
        expect(link).to_contain_text(re.compile(rf"{badge}\s*for 40 minutes"))
        link.click()
        expect(page.get_by_role("heading", level=1, name=name).locator("..")).to_contain_text(badge)
    expect(page.get_by_role("main").locator(".facts")).to_contain_text("100% available")


def test_the_overview_ranks_failures_by_harm_and_keeps_maintenance_apart(
    page: Page, site: BackdatedAgent, take_picture: Callable[[Page, str], None]
) -> None:
    site.ago_s = 40 * MINUTE
    for service, nodes in {
        "api": "n1 n2 n3 n4",
        "archive": "planned",
        "billing": "n1 planned",
        "cart": "n1 n2",
        "mail": "n1",
        "payments": "n1 dead",
        "search": "n1 n2 n3 n4",
        "users": "n3",
        "wiki": "n2 planned",
    }.items():
        for node in nodes.split():
            site.report(service, node, "passing")
    site.register("planned", Check={"Name": "_node_maintenance", "Notes": "new kernel"})
    for site.ago_s, status in (500, "critical"), (400, "passing"):
        site.report("users", "n3", status)
    for site.ago_s, status in zip((90, 80, 70, 60), ("critical", "passing") * 2, strict=True):
        site.report("mail", "n1", status, "queue is empty")
    site.register("dead", Check={"Name": "disk", "Status": "critical", "Output": "disk is full"})
    for service in "api", "billing", "cart", "payments", "search":
        site.report(service, "n1", "critical", "connection refused")
    site.report("search", "n2", "critical", "connection refused")

    page.goto("overview")

    expect(rows(page, "Most urgent first").locator(".title")).to_contain_text(
        [
            "planned Node in maintenance 1 service affected",
            "billing 0 of 2 healthy 1 out of service",
            "dead Node check failing 1 service affected",
            "payments 0 of 2 healthy",
            "search 2 of 4 healthy",
            "cart 1 of 2 healthy",
            "api 3 of 4 healthy",
            "mail 1 of 1 healthy Flapping",
        ]
    )
    expect(rows(page, "Most urgent first")).to_have_count(8)
    out_of_service = page.get_by_role("region", name="Out of service").get_by_role("listitem")
    expect(out_of_service).to_contain_text(["Node planned Maintenance new kernel"])
    for scheme, size in ("light", WIDE), ("dark", PHONE):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size(size)
        take_picture(page, f"triage-{scheme}")
        assert_accessible(page, {"runOnly": ["color-contrast"]})

    page.goto("services")
    services = page.get_by_role("list", name="Services").get_by_role("listitem")
    expect(services.nth(6)).to_contain_text(re.compile(r"Maintenance.*wiki", re.DOTALL))
    expect(services.filter(has_text="Flapping")).to_contain_text("mail")


def test_the_node_of_leases_is_no_machine_that_lacks_an_agent(
    page: Page, site: BackdatedAgent
) -> None:
    body = {"TTL": "1h", "Service": {"Service": "shop", "Address": "10.0.0.7"}}
    site.agent.client.put("/v1/lease/register", json_body=body)
    page.goto("nodes")
    expect(page.get_by_role("link", name="_leases-shop")).to_contain_text("Holds leases")
    page.goto("services/shop?open=_leases-shop/shop")
    expect(page.get_by_text("Registered with a lease")).to_be_visible()


def test_a_quiet_overview_shows_a_new_finding(
    open_window: Callable[..., Page], tmp_path: Path
) -> None:
    with AgentProcess(tmp_path, arguments=("-server", "-bootstrap", "-ui")) as agent:
        page = open_window(agent)
        page.clock.install()
        running = unanswered(page)
        page.goto("overview")
        main = page.get_by_role("main")
        expect(main).to_contain_text("All is well")

        def shows_later(text: str) -> bool:
            wait_for_answers(page, running)  # or the jump would reach their time limits
            page.clock.fast_forward("00:30")
            return text in main.inner_text()

        agent.write_config("late.json", {"no_such_key": 1})  # it causes no event
        wait_until(lambda: shows_later("would fail to restart"), "the finding")
        agent.write_config("late.json", {})
        wait_until(lambda: shows_later("All is well"), "its end")
        page.close()
