"""Pages update automatically when the cluster changes."""

import time
from concurrent.futures import ThreadPoolExecutor

from playwright.sync_api import Page, expect

from registry.testing.process import AgentProcess, wait_until
from support.runs.campaign import assert_in_time


def test_a_critical_check_appears_within_a_second(page: Page, agent: AgentProcess) -> None:
    check = {"CheckID": "alive", "TTL": "1h", "Status": "passing"}
    service = {"Name": "heartbeat", "Check": check}
    agent.client.put("/v1/agent/service/register", json_body=service)
    page.goto("services")
    line = page.get_by_role("listitem").filter(has_text="heartbeat")
    expect(line).to_contain_text("Passing")

    agent.client.put("/v1/agent/check/fail/alive")
    failed_at = time.monotonic()

    expect(line).to_contain_text("Critical")
    assert_in_time(time.monotonic() - failed_at, 1, "from the change to the screen")


def test_a_session_shows_who_waits_for_its_lock(page: Page, agent: AgentProcess) -> None:
    client = agent.client
    session = client.put("/v1/session/create", json_body={"Name": "job"}).json()["ID"]
    client.put("/v1/kv/own/lock", {"acquire": session}, body=b"")
    index = client.get("/v1/kv/own/lock").index
    with ThreadPoolExecutor() as threads:
        read = threads.submit(client.get, "/v1/kv/own/lock", {"index": index, "wait": "30s"})
        waits = ("/v1/internal/ui/lock-waits", {"session": session})
        wait_until(lambda: bool(client.get(*waits).json()), "the read waits")
        page.goto(f"sessions?session={session}")
        expect(page.get_by_role("dialog")).to_contain_text("1 request is watching it")
        client.put("/v1/kv/own/lock", {"release": session}, body=b"")
        read.result()


def test_the_list_of_nodes_counts_failing_services(page: Page, agent: AgentProcess) -> None:
    page.goto("nodes?filter=counted")
    for name, status in ("a", "passing"), ("b", "critical"):
        checks = [{"Name": f"{name}{n}", "ServiceID": name, "Status": status} for n in (1, 2)]
        node = {"Node": "counted", "Address": "10.9.8.7", "Service": {"Service": name}}
        agent.client.put("/v1/catalog/register", json_body={**node, "Checks": checks})
    row = page.get_by_role("link", name="counted")
    expect(row.locator(".number")).to_have_text("1 failing2")
    expect(row).to_contain_text("No checks")
    agent.client.put("/v1/catalog/deregister", json_body={"Node": "counted"})
    expect(row).to_be_hidden()
