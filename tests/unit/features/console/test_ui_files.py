"""Serving the files of the web UI, and no other files."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import anyio
import httpx
import pytest

from registry.config.values import AgentConfig, HttpConfig, UiConfig
from registry.features.console import files as ui_files
from registry.testing.api_server import make_facade, serving
from registry.testing.plain_http import plain_client

PAGE = '<!doctype html><base href="/ui/"><script src="assets/main-Ab12_-xy.js"></script>'
SCRIPT = "// " + "long " * 10_000


@pytest.fixture
def ours(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A small build that replaces ours, and a secret file next to it."""
    built = tmp_path / "built"
    (built / "assets").mkdir(parents=True)
    (built / "index.html").write_text(PAGE)
    (built / "assets" / "main-Ab12_-xy.js").write_text(SCRIPT)
    (tmp_path / "secret.txt").write_text("secret")
    monkeypatch.setattr(ui_files, "BUILT", built)
    return built


@asynccontextmanager
async def browser(**settings: Any) -> AsyncIterator[httpx.AsyncClient]:
    of_ui = {name: settings.pop(name) for name in UiConfig.__struct_fields__ if name in settings}
    config = AgentConfig(node_name="node1", ui_config=UiConfig(**of_ui), **settings)
    async with (
        serving(make_facade(config=config)) as server,
        plain_client(f"http://127.0.0.1:{server.port}") as client,
    ):
        yield client


@pytest.mark.parametrize("method", ["GET", "HEAD"])
async def test_the_root_redirects_to_the_ui(method: str, ours: Path) -> None:
    async with browser(enabled=True, content_path="/see/here") as client:
        answer = await client.request(method, "/")
        assert (answer.status_code, answer.headers["Location"]) == (301, "./see/here/")
        assert answer.headers["Cache-Control"] == "no-cache"
        assert (await client.request(method, "/see/here")).headers["Location"] == "../see/here/"


async def test_without_the_ui_there_are_no_files(ours: Path) -> None:
    async with browser() as client:
        for path in ("/ui", "/ui/", "/ui/services", "/uix"):
            answer = await client.get(path)
            assert (answer.status_code, "with -ui" in answer.text) == (404, path != "/uix")


@pytest.mark.parametrize(
    "path",
    [
        "",
        "index.html",
        "dc1/services",
        "dc1/nodes/host.example.com",
        "dc1/kv/config.json/edit",
        "dc1/kv/folder/",
        pytest.param(f"dc1/kv/{'k' * 400}", id="longer than a file's name"),
        "dc1/kv/%FF",
    ],
)
async def test_every_view_gets_the_page(path: str, ours: Path) -> None:
    async with browser(enabled=True) as client:
        answer = await client.get(f"/ui/{path}")
    base = f'"{"../" * path.count("/") or "./"}" data-path="/ui/"'
    assert (answer.status_code, answer.text) == (200, PAGE.replace('"/ui/"', base))
    assert answer.headers["Content-Type"] == "text/html; charset=utf-8"
    assert answer.headers["Content-Security-Policy"] == ui_files.POLICY
    assert answer.headers["Cache-Control"] == "no-cache"


@pytest.mark.parametrize(
    "path",
    ["assets/gone-Ab12_-xy.js", "assets/", "assets", "favicon.ico", "secret.txt", "assets/a%00b"],
)
async def test_a_missing_file_is_404(path: str, ours: Path) -> None:
    async with browser(enabled=True, disable_http_unprintable_char_filter=True) as client:
        answer = await client.get(f"/ui/{path}")
    assert answer.status_code == 404
    assert "The web UI has no file" in answer.text


async def test_files_with_a_hash_in_their_name_are_cached_forever(ours: Path) -> None:
    async with browser(enabled=True) as client:
        answer = await client.get("/ui/assets/main-Ab12_-xy.js")
        head = await client.head("/ui/assets/main-Ab12_-xy.js")
    assert answer.text == SCRIPT
    assert answer.headers["Content-Encoding"] == "gzip"
    assert answer.headers["Content-Type"] == "text/javascript; charset=utf-8"
    assert answer.headers["Cache-Control"] == "public, max-age=31536000, immutable"
    assert (head.status_code, head.content) == (200, b"")
    del head.headers["Date"], answer.headers["Date"]
    assert head.headers == answer.headers


@pytest.mark.parametrize("known", ["{tag}", '"other", {tag}', "*"])
async def test_an_unchanged_file_is_304(known: str, ours: Path) -> None:
    async with browser(enabled=True) as client:
        first = await client.get("/ui/")
        tag = first.headers["ETag"]
        again = await client.get("/ui/dc1", headers={"If-None-Match": known.format(tag=tag)})
        assert (again.status_code, again.content, again.headers["ETag"]) == (304, b"", tag)
        assert "Content-Length" not in again.headers
        assert "Transfer-Encoding" not in again.headers

        # The same size and time stamp, as in container images whose files all have one date.
        (ours / "index.html").write_text(PAGE.replace("main", "next"))
        os.utime(ours / "index.html", (0, 0))
        changed = await client.get("/ui/", headers={"If-None-Match": known.format(tag=tag)})
    assert changed.status_code == (304 if known == "*" else 200)


async def test_a_file_with_the_same_size_and_date_gets_a_new_tag(ours: Path) -> None:
    async with browser(enabled=True) as client:
        headers: dict[str, str] = {}
        for text in ("first", "other"):
            (ours / "a.txt").write_text(text)
            os.utime(ours / "a.txt", (0, 0))
            answer = await client.get("/ui/a.txt", headers=headers)
            assert answer.text == text
            headers = {"If-None-Match": answer.headers["ETag"]}
            assert (await client.get("/ui/a.txt", headers=headers)).status_code == 304
            await asyncio.sleep(0.02)  # the clock of a file system is coarse


async def test_the_page_contains_its_base_path(ours: Path) -> None:
    async with browser(enabled=True, content_path="/see/here/") as client:
        page = (await client.get("/see/here/dc1/kv")).text
        assert '<base href="../" data-path="/see/here/">' in page
        assert (await client.get("/see/here/assets/main-Ab12_-xy.js")).status_code == 200
        assert (await client.get("/ui/")).status_code == 404


@pytest.mark.parametrize(
    "path",
    [
        "../secret.txt",
        "%2e%2e/secret.txt",
        "%2e%2e%2fsecret.txt",
        "assets/..%2f..%2fsecret.txt",
        "assets/link.txt",
        "assets/folder/secret.txt",
        "assets/%2fetc/passwd",
        "loop.txt",
        "pipe.txt",
    ],
)
async def test_no_other_file_is_served(path: str, ours: Path) -> None:
    (ours / "assets" / "link.txt").symlink_to("../../secret.txt")
    (ours / "assets" / "folder").symlink_to(ours.parent)
    (ours / "loop.txt").symlink_to("loop.txt")
    os.mkfifo(ours / "pipe.txt")
    async with browser(enabled=True) as client:
        answer = await client.send(
            client.build_request("GET", httpx.URL("/", raw_path=f"/ui/{path}".encode())),
            follow_redirects=True,
        )
    assert answer.status_code == 404
    assert "secret" not in answer.text.replace("secret.txt", "")


async def test_a_missing_build_is_explained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ui_files, "BUILT", tmp_path / "built")
    async with browser(enabled=True) as client:
        answer = await client.get("/ui/")
    assert answer.status_code == 404
    assert answer.text.endswith("Run `make ui`.")


@pytest.fixture
def foreign(tmp_path: Path) -> Path:
    """Another UI, with a script in its HTML and absolute paths."""
    directory = tmp_path / "first"
    (directory / "static" / "assets").mkdir(parents=True)
    (directory / "docs").mkdir()
    (directory / "index.html").write_text(
        '<base href="/"><script>start()</script><script src="/ui/static/app.js"></script>'
    )
    (directory / "static" / "app.js").write_text("first")
    (directory / "docs" / "index.html").write_text("docs")
    return directory


async def test_a_custom_ui_directory(foreign: Path) -> None:
    async with browser(dir=str(foreign)) as client:
        page = await client.get("/ui/some/route")
        assert page.text == (foreign / "index.html").read_text()
        script = await client.get("/ui/static/app.js")
        assert script.text == "first"
        assert (await client.get("/ui/docs/")).text == "docs"
        assert (await client.get("/ui/static/none.js")).status_code == 404
    for answer in (page, script):
        # Its requirements are unknown, and so is whether its file names contain hashes.
        assert "Content-Security-Policy" not in answer.headers
        assert answer.headers["X-Frame-Options"] == "SAMEORIGIN"
        assert answer.headers["Cache-Control"] == "no-cache"


#: The page of Consul 1.8's UI, without its looks. A script completes the settings in the `<meta>`.
CONSULS_PAGE = """<meta name="consul-ui/config/environment" content="%7B%22rootURL%22%3A%22%7D">
<script>complete({{
  rootURL: '{path}', CONSUL_ACLS_ENABLED: {acls}, CONSUL_NSPACES_ENABLED: {namespaces}
}})</script>
<script src="{path}assets/vendor.js"></script>"""


async def test_consuls_own_ui(tmp_path: Path) -> None:
    placeholders = {
        "path": "{{.ContentPath}}",
        "acls": "{{.ACLsEnabled}}",
        "namespaces": "{{ if .NamespacesEnabled }}{{.NamespacesEnabled}}{{ else }}false{{ end }}",
    }
    (tmp_path / "index.html").write_text(CONSULS_PAGE.format(**placeholders))
    (tmp_path / "assets").mkdir()
    (tmp_path / "assets" / "vendor.js").write_text("'{{.ContentPath}}'")
    shown = CONSULS_PAGE.format(path="/see/here/", acls="false", namespaces="false")
    async with browser(dir=str(tmp_path), content_path="/see/here") as client:
        for view in "", "dc1/services/web", "dc1/kv/app/settings.json/edit":
            assert (await client.get(f"/see/here/{view}")).text == shown
        assert (await client.get("/see/here/assets/vendor.js")).text == "'{{.ContentPath}}'"


async def test_the_policy_of_a_custom_ui_is_configurable(foreign: Path) -> None:
    policy = {"Content-Security-Policy": "frame-ancestors https://portal.example.com"}
    async with browser(dir=str(foreign), http_config=HttpConfig(response_headers=policy)) as client:
        answer = await client.get("/ui/")
    assert answer.headers["Content-Security-Policy"] == policy["Content-Security-Policy"]


async def test_the_ui_directory_may_be_a_changing_link(foreign: Path) -> None:
    current = foreign.parent / "current"
    current.symlink_to(foreign)
    async with browser(dir=str(current)) as client:
        assert (await client.get("/ui/static/app.js")).text == "first"
        second = foreign.parent / "second"
        second.mkdir()
        (second / "index.html").write_text("second")
        current.unlink()
        current.symlink_to(second)
        assert (await client.get("/ui/")).text == "second"


async def test_a_directory_without_a_page(tmp_path: Path) -> None:
    async with browser(dir=str(tmp_path)) as client:
        answer = await client.get("/ui/")
    assert (answer.status_code, answer.text) == (404, "ui_config.dir has no index.html")


async def test_a_file_is_closed_before_its_response_leaves(
    foreign: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise an agent that stops at that moment leaves the file open."""
    close = anyio.AsyncFile.aclose
    closed = []

    async def close_late(file: anyio.AsyncFile[bytes]) -> None:
        await asyncio.sleep(0.05)
        await close(file)
        closed.append(file)

    monkeypatch.setattr(anyio.AsyncFile, "aclose", close_late)
    async with browser(dir=str(foreign)) as client:
        assert (await client.get("/ui/static/app.js")).text == "first"
        assert len(closed) == 1
