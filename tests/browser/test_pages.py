"""Every page opens, is accessible, and fits on a phone.

Screenshots of all pages are saved in `build/screenshots`.
"""

from collections.abc import Callable

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Page, expect

#: The address of each page, and a text that only its content has.
PAGES = {
    "overview": ("overview", "payments"),
    "timeline": ("timeline?since=24h&service=payments&prefix=locks/", "Lock acquired"),
    "services": ("services", "payments"),
    "service": ("services/payments?open=ams-app-01/payments-1", "connection refused"),
    "nodes": ("nodes", "fra-app-01"),
    "node": ("nodes/fra-app-01", "Disk space"),
    "applications": ("applications", "api-gateway"),
    "application": ("applications/cart", "smtp.example.net"),
    "keys": ("kv/config/", "cart/"),
    "key": ("kv/config/cart/default/settings.json", "timeout_ms"),
    "edit": ("kv/config/cart/default/settings.json/edit", "timeout_ms"),
    "sessions": ("sessions", "orders leader"),
    "cluster": ("cluster", "test-node"),
    "events": ("events", "cache-flush"),
    "plugins": ("plugins", "Show built-in plugins"),
}

#: Pages that show plain text first, and colours after their editor is loaded.
EDITORS = {"key", "edit"}

WIDE = {"width": 1440, "height": 900}
PHONE = {"width": 390, "height": 800}

#: Finds controls outside the screen that no scrolling can reach.
UNREACHABLE = """() => {
  const scrolls = (element) => element &&
    (/auto|scroll/.test(getComputedStyle(element).overflowX) || scrolls(element.parentElement));
  return [...document.querySelectorAll("a, button, input, select, textarea, [tabindex]")]
    .filter((each) => each.checkVisibility({ visibilityProperty: true }) && !scrolls(each))
    .filter((each) => {
      const { left, right } = each.getBoundingClientRect();
      return left < -1 || right > innerWidth + 1;
    })
    .map((each) => each.outerHTML.slice(0, 200));
}"""


@pytest.mark.parametrize("name", PAGES)
def test_a_page_is_accessible_and_fits_every_screen(
    name: str, open_window: Callable[..., Page], take_picture: Callable[[Page, str], None]
) -> None:
    page = open_window(viewport=WIDE)
    address, content = PAGES[name]
    page.goto(address)
    expect(page.get_by_role("main")).to_contain_text(content)
    expect(page.get_by_role("heading", level=1)).to_be_visible()
    if name in EDITORS:
        expect(page.locator(".cm-line").first).to_be_visible()
    inspect_page(page, name, take_picture)


def inspect_page(page: Page, name: str, take_picture: Callable[[Page, str], None]) -> None:
    """Check and photograph a wide window in light and dark. It is then as small as a phone."""
    # Only the colours differ, and repeating all checks would take seconds.
    for scheme, rules in ("light", {}), ("dark", {"runOnly": ["color-contrast"]}):
        page.emulate_media(color_scheme=scheme)
        take_picture(page, f"{name}-{scheme}")
        assert_accessible(page, rules)

    page.set_viewport_size(PHONE)
    for scheme in "light", "dark":
        page.emulate_media(color_scheme=scheme)
        take_picture(page, f"{name}-{scheme}-phone")
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
    assert not page.evaluate(UNREACHABLE)


def assert_accessible(page: Page, rules: dict[str, object]) -> None:
    """Check that axe-core finds no serious accessibility problem."""
    seen = Axe().run(page, options={"resultTypes": ["violations"], **rules})
    impacts = {each["impact"] for each in seen.response["violations"]}
    assert not impacts & {"serious", "critical"}, seen.generate_report()


def test_the_phone_menu_opens_every_page(open_window: Callable[..., Page]) -> None:
    page = open_window(viewport=PHONE)
    page.goto("services")
    menu = page.get_by_role("button", name="Menu", exact=True)
    names = "Timeline Nodes Applications Key/Value Sessions Cluster Events Plugins Overview"
    for name in names.split():
        menu.click()
        page.get_by_role("navigation", name="Menu").get_by_role("link", name=name).click()
        expect(page.get_by_role("heading", level=1)).to_be_visible()
        expect(menu).to_have_attribute("aria-expanded", "false")
