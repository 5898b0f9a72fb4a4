"""Pages stay fast with 2,000 services, 10,000 instances and 100,000 keys.

The browser itself measures the times, including painting. The last test monitors the memory of
pages while the data changes: for seconds by default, for ten minutes with `make campaign NAME=ui`.
"""

import itertools
import time
from collections.abc import Callable, Iterator
from functools import partial

import pytest
from playwright.sync_api import Page, Request, expect

from registry.state.base import Command
from registry.state.catalog.commands import Register
from registry.state.kv import KvSet
from registry.testing.process import AgentProcess, wait_until
from registry.values.catalog import Check, Service
from support.runs.campaign import assert_in_time, size
from support.timing.turns import fill_store

pytestmark = pytest.mark.timeout(1200)

SERVICES = 2_000
INSTANCES = 10_000
KEYS = 100_000

#: How long the data changes while the memory is monitored.
CHANGING_S = size(10, 600)

#: From a key press to its result on the screen. A response within 100 ms feels immediate. The page
#: needs less than a frame for a key; the rest is waiting for frames, and drawing without a GPU.
KEY_PRESS_MAX_MS = 100

#: Returns the page's age in milliseconds when its first row appears.
FIRST_ROW = """new Promise((done) => {
  const look = () => document.querySelector("main [role=listitem]")
    ? done(performance.now()) : requestAnimationFrame(look);
  look();
})"""

#: Records the time from each key press until its result is painted, in milliseconds.
WATCH_KEYS = """() => {
  window.keysMs = [];
  new PerformanceObserver((list) => keysMs.push(...list.getEntries().map((each) => each.duration)))
    .observe({ type: "event", durationThreshold: 16 });
}"""


def content() -> Iterator[Command]:
    for number in range(KEYS):
        key = b"big/%d/%d/%06d" % (number % 10, number // 10 % 100, number)
        yield KvSet(key=key, value=b"value %d" % number)
    for number in range(INSTANCES):
        yield registration(number, "passing")


def registration(number: int, status: str) -> Register:
    service = f"service-{number % SERVICES:04}"
    name = f"{service}-{number // SERVICES}"
    return Register(
        node=f"node-{number // 100:03}",
        address=f"10.0.0.{number // 100}",
        service=Service(id=name, name=service, port=80, tags=("http", f"team-{number % 20}")),
        checks=(Check(check_id=name, name="up", status=status, service_id=name),),
    )


@pytest.fixture(scope="module")
def crowd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    agent = AgentProcess(
        tmp_path_factory.mktemp("crowd"), arguments=("-server", "-bootstrap", "-ui")
    )
    fill_store(agent.data_dir, content())
    with agent:
        yield agent


def restart(agent: AgentProcess) -> None:
    """Empty the caches of the agent, which would hide a slow first request."""
    agent.stop()
    agent.start()


def assert_quick(what: str, limit_ms: float, measure: Callable[[], float]) -> None:
    took_ms = measure()
    print(f"{what}: {took_ms:.0f} ms")
    assert_in_time(took_ms / 1000, limit_ms / 1000, what)


@pytest.mark.parametrize("name", ["services", "nodes", "kv/big/0/0/"])
def test_the_first_rows_appear_within_a_second(
    name: str, crowd: AgentProcess, open_window: Callable[..., Page]
) -> None:
    def open_first() -> float:
        restart(crowd)
        page = open_window(crowd)
        page.goto(name, wait_until="commit")
        with page:
            return float(page.evaluate(FIRST_ROW))

    assert_quick(f"first rows of {name}", 1000, open_first)


def test_filtering_services_is_fast(crowd: AgentProcess, open_window: Callable[..., Page]) -> None:
    page = open_window(crowd)
    page.goto("services")
    services = page.get_by_role("list", name="Services").get_by_role("listitem")
    expect(services.first).to_be_visible()
    page.evaluate(WATCH_KEYS)

    def search() -> float:
        page.evaluate("() => { keysMs.length = 0 }")
        page.get_by_role("searchbox", name="Filter").fill("")
        expect(services).not_to_have_count(1)
        page.keyboard.type("service-0042", delay=50)
        expect(services).to_have_count(1)
        return float(page.evaluate("Math.max(0, ...keysMs)"))

    assert_quick("a key press in the filter", KEY_PRESS_MAX_MS, search)


def test_the_search_finds_one_of_all_keys(
    crowd: AgentProcess, open_window: Callable[..., Page]
) -> None:
    with open_window(crowd) as page:
        page.goto("kv")
        page.get_by_role("searchbox", name="Search").press_sequentially("098765", delay=100)
        expect(page.get_by_text("1 key found", exact=True)).to_be_visible()
        expect(page.get_by_role("link", name="098765")).to_be_visible()


def test_a_page_has_one_stream(crowd: AgentProcess, open_window: Callable[..., Page]) -> None:
    page = open_window(crowd)
    streams: set[Request] = set()
    page.on("request", lambda request: "/v1/stream?" in request.url and streams.add(request))
    page.on("requestfailed", streams.discard)
    page.on("requestfinished", streams.discard)
    page.goto("overview")
    for name in "Services", "Nodes", "Key/Value", "Sessions", "Services":
        page.get_by_role("navigation").get_by_role("link", name=name).click()
        expect(page.get_by_text("Live", exact=True)).to_be_visible()
        assert len(streams) == 1, [request.url for request in streams]


def test_the_memory_of_pages_stays_flat(
    crowd: AgentProcess, open_window: Callable[..., Page]
) -> None:
    """Changes that are reverted must not leave memory in use."""
    pages = {name: open_window(crowd) for name in ("overview", "services", "nodes", "kv/big/0/0/")}
    for name, page in pages.items():
        page.goto(name)
        expect(page.get_by_text("Live", exact=True)).to_be_visible()
    change_everything(crowd, min(5.0, CHANGING_S))
    before = {name: used_bytes(page) for name, page in pages.items()}
    change_everything(crowd, CHANGING_S)
    for name, page in pages.items():
        limit = int(before[name] * 1.1) + (1 << 20)
        wait_until(partial(uses_less, page, limit), f"{name} with less than {limit:,} bytes")
        print(f"{name}: {before[name]:,} bytes, then {used_bytes(page):,}")


def change_everything(agent: AgentProcess, seconds: float) -> None:
    """Change the status of checks; create and delete nodes, services and keys."""
    put = agent.client.put
    delete = agent.client.delete
    end = time.monotonic() + seconds
    for number in itertools.count():
        if time.monotonic() > end:
            return
        instance = number % 100
        status = ("passing", "critical")[number // 100 % 2]
        check = {"CheckID": f"service-{instance:04}-0", "Status": status, "Output": f"{number}"}
        seen = {"Node": "node-000", "SkipNodeUpdate": True, "Check": check}
        put("/v1/catalog/register", json_body=seen)
        name = f"passing-by-{number}"
        guest = {"Node": name, "Address": "10.9.9.9"}
        put("/v1/catalog/register", json_body={**guest, "Service": {"Service": name}})
        put(f"/v1/kv/big/0/0/{name}", body=b"soon gone")
        put("/v1/catalog/deregister", json_body=guest)
        delete(f"/v1/kv/big/0/0/{name}")


def uses_less(page: Page, limit: int) -> bool:
    return used_bytes(page) < limit


def used_bytes(page: Page) -> int:
    """Return the size of the page's JavaScript heap after a garbage collection."""
    session = page.context.new_cdp_session(page)
    session.send("HeapProfiler.collectGarbage")
    used = int(session.send("Runtime.getHeapUsage")["usedSize"])
    session.detach()
    return used
