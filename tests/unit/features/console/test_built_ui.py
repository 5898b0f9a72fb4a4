"""The files that `make ui` builds: they comply with their security policy and are small.

The tests need no Node.js.
"""

import re
from html.parser import HTMLParser

import pytest

from registry.features.console.files import BUILT, PAGE
from registry.http.responses.encoder import compress

FIRST_BYTES_MAX = 100_000
ALL_BYTES_MAX = 390_000  # with the editor, a third of it, which is loaded on first use

FILES = [path.relative_to(BUILT).as_posix() for path in sorted(BUILT.rglob("*")) if path.is_file()]

#: URLs that browsers never load: XML namespaces, and links in messages.
NEVER_FETCHED = ("http://www.w3.org/", "https://svelte.dev/e/")

#: Each pattern has an example that it must find. A pattern that finds nothing would accept
#: everything.
FORBIDDEN = {
    "a style in HTML text": (r"<[a-zA-Z][^<>]*\sstyle\s*=", '`<div class="a" style="color:red">`'),
    "a style element": (r"<style\b", '"<style>a{}</style>"'),
    "a script in HTML text": (r"<script\b(?![^<>]*\ssrc=)[^<>]*>[^<]", '"<script>run()</script>"'),
    "a handler in HTML text": (r"<[a-zA-Z][^<>]*\son[a-z]+\s*=", '"<a onclick=run()>"'),
    "code from text": (r"\beval\(|\bnew Function\(", 'new Function("return 1")'),
    "a host without a scheme": (r"""["'`(]//[a-zA-Z]""", 'import("//cdn.example.com/x.js")'),
}


class Page(HTMLParser):
    """Collects the URLs that a page loads."""

    def __init__(self) -> None:
        super().__init__()
        self.files: list[str] = []

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        if tag in ("script", "link"):
            self.files += [value or "" for name, value in attributes if name in ("src", "href")]


def files_of_the_page() -> list[str]:
    page = Page()
    page.feed((BUILT / PAGE).read_text())
    return [name.removeprefix("./") for name in page.files]


def sent_bytes(names: list[str]) -> int:
    return sum(len(compress((BUILT / name).read_bytes(), is_file=True)) for name in names)


def test_the_ui_is_built() -> None:
    """The files are part of the repository, so that users need no Node.js."""
    assert PAGE in FILES, "run `make ui`, and commit what it writes"


def test_the_page_refers_to_existing_files() -> None:
    assert any(name.endswith(".js") for name in files_of_the_page())
    assert set(files_of_the_page()) <= set(FILES)


@pytest.mark.parametrize("name", FILES)
def test_no_file_violates_the_policy(name: str) -> None:
    text = (BUILT / name).read_text("utf-8", "replace")
    for what, (pattern, _) in FORBIDDEN.items():
        found = re.search(pattern, text)
        assert not found, f"{what}: …{text[found.start() : found.start() + 200]}…"


@pytest.mark.parametrize("what", FORBIDDEN)
def test_the_patterns_find_violations(what: str) -> None:
    pattern, example = FORBIDDEN[what]
    assert re.search(pattern, example)


@pytest.mark.parametrize("name", FILES)
def test_no_file_loads_from_other_hosts(name: str) -> None:
    text = (BUILT / name).read_text("utf-8", "replace")
    urls = re.findall(r"""(?:https?|wss?)://[^\s"'`<>)\\]*""", text)
    assert [url for url in urls if not url.startswith(NEVER_FETCHED)] == []


def test_file_names_contain_a_hash_of_the_content() -> None:
    """Browsers cache these files forever."""
    assets = [name for name in FILES if name != PAGE]
    assert [name for name in assets if not re.fullmatch(r"assets/.+-[\w-]{8}\.\w+", name)] == []


def test_the_ui_is_small() -> None:
    assert sent_bytes([PAGE, *files_of_the_page()]) < FIRST_BYTES_MAX
    assert sent_bytes(FILES) < ALL_BYTES_MAX
