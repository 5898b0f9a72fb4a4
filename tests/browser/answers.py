"""Waits until a page has the answers to its requests."""

import re

from playwright.sync_api import Page, Request

from registry.testing.process import wait_until

BLOCKS = re.compile(r"[?&]index=|/v1/stream")


def unanswered(page: Page) -> set[Request]:
    """Return a set that always has the page's running requests, without those that block."""
    running: set[Request] = set()
    page.on("request", lambda request: None if BLOCKS.search(request.url) else running.add(request))
    page.on("requestfinished", lambda request: running.discard(request))
    page.on("requestfailed", lambda request: running.discard(request))
    return running


def wait_for_answers(page: Page, running: set[Request]) -> None:
    def are_answered() -> bool:
        page.evaluate("0")  # lets Playwright deliver events
        return not running

    wait_until(are_answered, lambda: f"answers to {[each.url for each in running]}")
