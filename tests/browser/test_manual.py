"""The manual as a site, built as by `make docs` and served below a path."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, Route, expect

from browser.test_pages import PHONE, assert_accessible
from tools.docs import manual

SITE = "https://manual.test/registry/"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    pytest.importorskip("zensical", reason="the extra `docs` is not installed")
    return manual.build(tmp_path_factory.mktemp("manual"))


@pytest.fixture
def page(browser: Browser, site: Path, problems: list[str]) -> Iterator[Page]:
    """A window in which each request for anything but a file of the site is a problem."""

    def serve(route: Route) -> None:
        url = route.request.url
        file = site / url.removeprefix(SITE).partition("?")[0]
        if url.startswith(SITE) and file.is_file():
            route.fulfill(path=file)
        else:
            problems.append(f"the site asks for {url}")
            route.abort()

    with browser.new_context(base_url=SITE, permissions=["clipboard-read"]) as context:
        context.route("**", serve)
        page = context.new_page()
        page.on("pageerror", lambda error: problems.append(f"{page.url} fails: {error}"))
        yield page
        context.unroute_all(behavior="wait")


def test_search_finds_a_setting(page: Page) -> None:
    page.goto("index.html")
    page.get_by_role("button", name="Search").click()
    page.get_by_role("combobox").fill("raft_multiplier")
    page.get_by_role("option", name="performance.raft_multiplier").click()
    expect(page).to_have_url(re.compile(r"/settings\.html.*#performanceraft_multiplier$"))


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_pages_fit_a_phone_and_are_accessible(page: Page, scheme: str) -> None:
    page.emulate_media(color_scheme=scheme)
    page.goto("index.html")
    theme = {"light": "default", "dark": "slate"}[scheme]
    expect(page.locator("body")).to_have_attribute("data-md-color-scheme", theme)
    assert_accessible(page, {})
    page.set_viewport_size(PHONE)
    page.goto("contributors/architecture.html")  # its code and tables are wider than a phone
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
    assert_accessible(page, {})


def test_copied_commands_have_neither_prompt_nor_output(page: Page) -> None:
    page.goto("index.html")
    page.get_by_title("Copy to clipboard").first.click()
    expect(page.get_by_text("Copied to clipboard")).to_be_attached()
    assert page.evaluate("navigator.clipboard.readText()") == "make run"
    session = "$ put '{\n  \"a\": 1}'  # it's long\ntrue\n$ get \\\n  -all\nit's 1\n"
    commands = "put '{\n  \"a\": 1}'  # it's long\nget \\\n  -all"
    assert page.evaluate("session => commandsOf(session)", session) == commands


def test_no_page_loads_a_file_of_another_host(site: Path) -> None:
    loads = re.compile(r"<(?:img|script|link|iframe)\b[^>]*(?:src|href)=\"(?:\w+:)?//[^\"]*")
    pages = list(site.rglob("*.html"))
    assert site / "repository" / "plugins" / "index.html" in pages
    assert [found for each in pages for found in loads.findall(each.read_text())] == []


@pytest.mark.parametrize(
    ("target", "complaint"),
    [("other.md#nowhere", "anchor does not exist"), ("gone.md", "links to gone.md")],
)
def test_a_broken_link_fails_the_build(
    site: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, target: str, complaint: str
) -> None:
    docs = tmp_path / "docs"
    docs.mkdir()
    (docs / "index.md").write_text(f"# Home\n\n[there]({target})\n")
    (docs / "other.md").write_text("# Other\n")
    monkeypatch.setattr(manual, "REPOSITORY", tmp_path)
    monkeypatch.setattr(manual, "DOCS", docs)
    monkeypatch.setitem(manual.CONFIG, "nav", ["index.md", "other.md"])
    with pytest.raises(manual.ManualError, match=complaint):
        manual.build(tmp_path / "build")


def test_code_in_a_list_stays_in_its_item() -> None:
    written = "1. Run\n\n   ```\n   - a\n   ```\n2. Wait\n   for it.\n\n```\n- b\n  c\n```\n"
    assert manual.with_wide_lists(written) == (
        "1. Run\n\n    ```\n    - a\n    ```\n\n2. Wait\n    for it.\n\n```\n- b\n  c\n```\n"
    )
