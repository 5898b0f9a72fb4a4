"""Two of three servers are down. The UI of the survivor and that of a client agent still work."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from browser.access.users import MASTER, client_of, create_token, open_as, press, sign_in, visit
from browser.answers import unanswered, wait_for_answers
from browser.test_pages import PAGES
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import START_LIMIT_S, AgentProcess, wait_until
from support.inputs import shop

pytestmark = pytest.mark.slow

#: A request that waits for a leader would never end.
PERFORMANCE = {"raft_multiplier": 3, "rpc_hold_timeout": "10m"}
#: A client agent has to resolve the token for each request.
ACL = {
    "enabled": True,
    "default_policy": "deny",
    "token_ttl": "1ms",
    "tokens": {"master": MASTER, "agent": MASTER},
}
READER = " ".join(
    (
        'acl = "read" operator = "read" key "config/banner" { policy = "write" }',
        *(
            f'{each}_prefix "" {{ policy = "read" }}'
            for each in ("key", "service", "node", "session", "event", "agent")
        ),
    )
)
SHOWN = dict(PAGES.values()) | {"cluster": "client1", "access/tokens": "on-call"}


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[list[AgentProcess]]:
    """Three servers and a client agent, with the data of a shop."""
    config = {"performance": PERFORMANCE, "acl": ACL, "retry_interval": "200ms"}
    cluster = AgentCluster(tmp_path, clients=1, config=config, arguments=("-ui",))
    try:
        cluster.start(wait=False)  # it would wait for members, which need a token
        for agent in cluster.agents:
            wait_until(agent.is_ready, agent.log_tail, seconds=START_LIMIT_S)
        shop.fill(client_of(cluster.clients[0]))
        shop.release(client_of(cluster.clients[0]))
        yield cluster.agents
    finally:
        cluster.kill()


def test_all_pages_work_without_a_leader(
    agents: list[AgentProcess],
    problems: list[str],
    open_window: Callable[..., Page],
    inspect: Callable[[Page, str], None],
) -> None:
    survivor, *lost, client = agents
    admin = client_of(survivor)
    token = create_token(admin, "on-call", READER)["SecretID"]
    admin.kv_put("config/banner", b"before")
    for agent in survivor, client:
        wait_until(
            lambda agent=agent: len(client_of(agent).get("/v1/event/list").json()) > 1, "the events"
        )
    wait_until(
        lambda: b"banner" in admin.get("/v1/kv/", {"keys": True, "stale": True}).body,
        "the last write on the survivor",
    )
    overview = open_window(survivor)
    loading = unanswered(overview)
    overview.goto("overview")
    sign_in(overview)
    expect(overview.get_by_role("main")).to_contain_text("Can tolerate 1 server failure")

    early = open_window(client)
    early.goto("kv/config/banner")
    sign_in(early)
    expect(early.get_by_role("main")).to_contain_text("before")

    # Reads that wait for a leader can take all six connections, which the leader check needs too.
    wait_for_answers(overview, loading)
    for server in lost:
        server.kill()
    expect(overview.get_by_role("main")).to_contain_text("no leader", timeout=60_000)
    expect(overview.get_by_role("main")).not_to_contain_text("Can tolerate", timeout=60_000)
    overview.close()
    expect(early.get_by_role("main")).to_contain_text("Showing stale data", timeout=60_000)
    expect(early.get_by_role("main")).to_contain_text("before")
    # A request may have been under way when its server was killed.
    problems[:] = [each for each in problems if "status of 500" not in each]

    for agent in survivor, client:
        page = open_window(agent)
        running = unanswered(page)
        main = page.get_by_role("main")
        page.goto("overview")
        expect(main).to_contain_text("Sign in with a token that has node:read", timeout=60_000)
        expect(main).not_to_contain_text("server2")
        sign_in(page, token)
        for address, content in SHOWN.items():
            visit(page, address)
            expect(main).to_contain_text(content)
            expect(main).to_contain_text("Showing stale data")
            wait_for_answers(page, running)
        # Last, so that gossip has had the time to notice.
        expect(main).to_contain_text("Start server2 and server3 again", timeout=60_000)
        if agent is survivor:
            page.close()
    visit(page, "overview")
    expect(main).to_contain_text("payments")
    inspect(page, "no-leader")

    page.goto("kv/config/banner")
    expect(main).to_contain_text("Showing stale data")
    press(page, "Delete")
    press(page.get_by_role("dialog"), "Delete")
    expect(page.get_by_text("no leader, so nothing was changed")).to_be_visible()

    lost[0].start()
    admin.kv_put("config/banner", b"afterwards")
    for window in early, page:
        expect(window.locator("main")).to_contain_text("afterwards")
        expect(window.locator("main")).not_to_contain_text("no leader")
        expect(window.get_by_text("Live", exact=True)).to_be_visible()
        window.close()


def test_a_survivor_that_has_restarted_asks_for_no_sign_in(
    agent: AgentProcess, page: Page, problems: list[str]
) -> None:
    """It can verify no token, so it fails the reads that it denies once it has a leader."""
    unknown = {"Name": "", "Address": "10.0.0.2:8300", "Status": "unknown"}
    outage = {"Cause": "quorum", "Engine": "", "AgeMs": None, "Servers": [unknown]}
    page.route("**/ui/leader?*", lambda route: route.fulfill(json={"Outage": outage}))
    page.route("**/autopilot/state*", lambda route: route.fulfill(status=500, body="No leader"))
    token = create_token(client_of(agent), "no-operator", 'node_prefix "" { policy = "read" }')
    open_as(page, "overview", token["SecretID"])
    main = page.get_by_role("main")
    expect(main).to_contain_text("Start the other servers again")
    expect(main).to_contain_text("Only a leader knows this")

    page.unroute("**/autopilot/state*")
    page.unroute("**/ui/leader?*")
    expect(main).not_to_contain_text("no leader")
    problems[:] = [each for each in problems if "status of 500" not in each]
