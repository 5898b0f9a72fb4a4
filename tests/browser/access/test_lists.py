"""Each list shows a change that was made elsewhere within two seconds."""

import time
from collections.abc import Callable
from typing import NamedTuple

import pytest
from playwright.sync_api import expect

from browser.access.users import client_of, open_as
from browser.answers import unanswered, wait_for_answers
from browser.test_applications import apply, release, start_instances
from registry.client import Client
from support.agents.services import register
from support.runs.campaign import assert_in_time

#: A list that only reloads by its age takes 30 s, and so also fails outside of a campaign.
LIMIT_S = 2


class Listing(NamedTuple):
    address: str
    add: Callable[[Client, str], object]  # makes a change that shows this text
    within: str = "*"  # the list, if the page's part of the timeline would also show the text


def put(path: str, body: Callable[[str], dict]) -> Callable[[Client, str], object]:
    return lambda admin, text: admin.put(path, json_body=body(text))


def add_instance(admin: Client, text: str) -> None:
    register(admin, "listed", ID=text)


def add_override(admin: Client, text: str) -> None:
    apply(
        admin, Set=[{"Application": "listed", "Name": text, "Value": "1"}], Message=text, Now=True
    )


def add_key(admin: Client, text: str) -> None:
    admin.kv_put(f"config/listed/{text}", b"1")


def set_key(admin: Client, text: str) -> None:
    admin.put("/v1/kv/config/listed/key", {"reason": text}, body=text.encode())


def add_failure(admin: Client, text: str) -> None:
    register(admin, text, Check={"TTL": "1h", "Status": "critical"})


add_session = put("/v1/session/create", lambda text: {"Name": text})
# Neither target has an instance, so the catalog does not change.
add_drain = put("/v1/drains", lambda text: {"Zone": text})
add_weight = put("/v1/weights", lambda text: {"Service": "listed", "Zone": text, "Weight": 2})

DRAINS = "[aria-label='Out of service']"
ROWS = ".list > .item"

LISTS = {
    "failures": Listing("overview", add_failure, "[aria-label^='Most urgent']"),
    "all-drains": Listing("overview", add_drain, DRAINS),
    "timeline": Listing("timeline?prefix=config/listed/", add_key),
    "services": Listing("services?filter=new-", register),
    "instances": Listing("services/listed", add_instance, ROWS),
    "weights": Listing("services/listed", add_weight, "[aria-label=Weights]"),
    "nodes": Listing(
        "nodes?filter=new-", put("/v1/catalog/register", lambda it: {"Node": it, "Address": "::1"})
    ),
    "node-drains": Listing("nodes", add_drain, DRAINS),
    "node-services": Listing("nodes/test-node", add_instance, ROWS),
    "node-sessions": Listing("nodes/test-node", add_session),
    "applications": Listing("applications", lambda admin, text: release(admin, text, "First", 1)),
    "all-releases": Listing("applications?tab=releases", add_override),
    "values": Listing("applications/listed", add_override),
    "overrides": Listing("applications/listed?tab=overrides", add_override),
    "releases": Listing("applications/listed?tab=releases", add_override),
    "reports": Listing("applications/listed?tab=instances", add_instance),
    "folder": Listing("kv/config/listed/", add_key, ROWS),
    "previews": Listing("kv/config/listed/", set_key, ROWS),
    "search": Listing("kv?search=new-search", add_key, ".results"),
    "history": Listing("kv/config/listed/key?history=1", set_key, "[aria-label=History]"),
    "sessions": Listing("sessions", add_session),
    "events": Listing("events", lambda admin, text: admin.put(f"/v1/event/fire/{text}")),
    "tokens": Listing("access/tokens", put("/v1/acl/token", lambda text: {"Description": text})),
    "policies": Listing("access/policies", put("/v1/acl/policy", lambda text: {"Name": text})),
    "roles": Listing("access/roles", put("/v1/acl/role", lambda text: {"Name": text})),
    "links": Listing("access/roles/new", put("/v1/acl/policy", lambda text: {"Name": text})),
}


@pytest.fixture(scope="module", autouse=True)
def data(agent):
    admin = client_of(agent)
    start_instances(admin, "listed", 1, release(admin, "listed", "First release", 10))
    set_key(admin, "first")


def test_the_totals_of_the_overview_follow_a_change(page, admin):
    total = open_as(page, "overview").locator(".counts strong").last
    expect(page.get_by_role("banner")).to_contain_text("Live")
    for name in "ab":
        add_key(admin, f"counted-{name}")
        changed_at = time.monotonic()
        expect(total).to_have_text(str(len(admin.get("/v1/kv/", {"keys": True}).json())))
        assert_in_time(time.monotonic() - changed_at, LIMIT_S, "from the change to the screen")


@pytest.mark.parametrize("name", LISTS)
def test_a_list_shows_a_change_that_was_made_elsewhere(page, admin, name):
    address, add, within = LISTS[name]
    running = unanswered(page)
    main = open_as(page, address)
    expect(page.get_by_role("banner")).to_contain_text("Live")
    # The page may still load again after its start, which would show the first change by chance.
    for text in f"new-{name}-a", f"new-{name}-b":
        wait_for_answers(page, running)
        add(admin, text)
        changed_at = time.monotonic()
        expect(main.locator(within).filter(has_text=text).first).to_be_visible()
        assert_in_time(time.monotonic() - changed_at, LIMIT_S, "from the change to the screen")
