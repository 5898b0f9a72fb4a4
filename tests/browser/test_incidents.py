"""In generated incidents, the first row is the cause, and a hint names only the guilty change.

The test reads only what a user sees: the pages, and the output of commands.
"""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest
from playwright.sync_api import Page, expect

from browser.access.users import visit
from browser.test_health import Site, rows
from browser.test_health import site as site
from browser.test_pages import PHONE, WIDE, assert_accessible
from browser.test_timeline import lines
from support.agents.commands import command
from support.inputs.incidents import Incident, stage
from support.runs.campaign import size
from support.runs.seeds import seed_from

pytestmark = pytest.mark.slow

FIRST_SEED = seed_from("INCIDENT_SEED")

#: Finds the change in a hint. Nothing else in these incidents has the word "after" or "when".
HINT = re.compile(r"\b(?:after|Began when) (.+)")

#: How a hint may name the guilty change. Other incidents have none.
CHANGES = {
    "release": r"release {0}\b",
    "deployment": r"instance {0} ",
    "key": r"key {0} ",
    "drain": r"^{0} was drained",
}


def wrong_hints(incident: Incident, text: str) -> list[str]:
    hints = HINT.findall(text)
    if incident.kind not in CHANGES:
        return hints
    guilty = re.compile(CHANGES[incident.kind].format(incident.subject))
    return [each for each in hints or ["no hint"] if not guilty.search(each)]


def read_timeline(page: Page, service: str) -> str:
    visit(page, f"timeline?since=10m&service={service}&keys=1")
    expect(page.get_by_role("heading", level=1)).to_have_text("Timeline")
    expect(lines(page).first).to_be_visible()
    for burst in lines(page).locator("summary").all():
        burst.click()
    expect(lines(page).locator("details:not(:has(time))")).to_have_count(0)
    return "\n".join(lines(page).all_inner_texts())


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + size(10, 200)))
def test_the_cause_is_first_and_no_innocent_change_is_named(
    seed: int,
    site: Site,
    open_window: Callable[..., Page],
    take_picture: Callable[[Page, str], None],
) -> None:
    incident = stage(seed, site.agent.client, lambda ago_s: setattr(site, "ago_s", ago_s))
    kind, name = incident.kind, incident.subject
    if kind not in ("node", "zone", "release"):
        kind, name = "service", incident.victim
    exit_status = 2 if incident.is_outage else 3
    seen = {
        "status": command(site.agent, "status", status=exit_status),
        "why": command(site.agent, "why", incident.victim, status=exit_status),
    }
    page = open_window(site.agent, viewport=WIDE)
    page.goto("overview")
    causes = rows(page, "Most urgent first")
    expect(causes.first).to_be_visible()
    titles = causes.locator("strong").all_inner_texts()
    seen["overview"] = "\n".join(causes.all_inner_texts())
    if kind == "node":
        take_picture(page, "cause-node")
    timeline = read_timeline(page, incident.victim)
    if incident.kind != "drain":  # no check fails there
        seen["timeline"] = timeline

    title = f"{kind.title()} {name}" if kind in ("zone", "release") else name
    section = seen["status"].partition("Causes:")[2].partition("\n\n")[0]
    found = {
        "rows of the overview": titles,
        "rows of status": re.findall(r"(?m)^  (\S+ \S+)  ", section),
        **{where: wrong_hints(incident, text) for where, text in seen.items()},
    }
    assert found == {
        "rows of the overview": [title, incident.bystander],
        "rows of status": [f"{kind} {name}", f"service {incident.bystander}"],
        **{where: [] for where in seen},
    }, "\n\n".join([str(incident), *seen.values()])

    visit(page, f"services/{incident.victim}")
    expect(rows(page, "Causes").locator("strong")).to_have_text([title])
    assert not wrong_hints(incident, rows(page, "Causes").inner_text())
    if seed == FIRST_SEED + 1:
        page.emulate_media(color_scheme="dark")
        page.set_viewport_size(PHONE)
        take_picture(page, "cause-service-dark-phone")
        assert_accessible(page, {"runOnly": ["color-contrast"]})
    page.close()


def test_an_open_timeline_drops_a_hint_when_the_node_fails_too(
    site: Site, open_window: Callable[..., Page]
) -> None:
    site.ago_s = 1000
    site.report("orders", "n1", "passing")
    page = open_window(site.agent)
    page.goto("timeline")
    expect(page.get_by_text("Live", exact=True)).to_be_visible()
    site.ago_s = 50
    site.agent.client.kv_put("config/orders/pool", b"5")
    site.ago_s = 10
    site.report("orders", "n1", "critical")
    hint = page.get_by_text("40 s after key config/orders/pool")
    expect(hint).to_be_visible()

    site.ago_s = 0
    site.register("n1", Check={"Name": "ping", "Status": "critical", "Output": "no route"})

    expect(hint).to_be_hidden()
    page.close()
