"""What the README's reader sees in the web UI after the bad release. Its pictures are from here."""

import re
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

from playwright.sync_api import Page, expect

from browser.test_pages import WIDE
from browser.test_timeline import lines
from examples.test_shop import open_shop
from registry.testing.agent_cluster import loopback_address
from tools.docs.terminal import copy_demo


def test_the_bad_release_is_shown(
    tmp_path: Path, open_window: Callable[..., Page], take_picture: Callable[..., None]
) -> None:
    copy_demo(tmp_path)
    with open_shop(tmp_path, loopback_address()) as shop:
        shop.extend_ttls()
        shop.agent.kv_put("cart", b"on")  # as in the tour
        edit, apply, _ = shop.steps("A bad release")
        shop.reader.run(*edit)
        shop.reader.run(apply.command, apply.shown, status=3)
        shop.settle()
        page = open_window(SimpleNamespace(http_address=f"{shop.host}:8500"), viewport=WIDE)

        page.goto("timeline?kind=release,check")
        expect(lines(page).filter(has_text="Release failed")).not_to_contain_text("release 2")
        # The axis begins shortly before the first entry, not an hour ago.
        expect(page.locator(".mark.edit").first).to_have_attribute(
            "style", re.compile(r"left: [1-8]?\d[.%]")
        )
        take_picture(page, "demo-timeline")

        page.goto("overview")
        recent = page.get_by_role("region", name="Recent changes").get_by_role("listitem")
        expect(recent.filter(has_text="pricing #2")).to_contain_text("Release failed")
        expect(page.get_by_role("region", name="Recently recovered")).to_contain_text("-8001")
        take_picture(page, "demo-overview")
        for number in range(3):
            shop.agent.kv_put(f"cart{number}", b"on")
        expect(recent.filter(has_text="cart2")).to_be_visible()
        expect(recent.filter(has_text="Open the shop")).to_be_visible()
        page.close()
