"""Plugins' panels: where they are shown, what they may return, and their sandbox."""

import asyncio
import base64
import hashlib
import re
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import httpx
import pytest

from registry.config.values import AgentConfig, UiConfig
from registry.hooks import PanelRequest, UiPanel, hookimpl
from registry.plugins import Plugins, invoker, isolation
from registry.testing.api_server import builtin_plugins, make_facade, serving
from support.plugins.plugin_context import mark_started

Client = httpx.AsyncClient


class Panels:
    """A plugin with the given panels, or with one made from keywords."""

    def __init__(self, *panels: UiPanel, **one: Any) -> None:
        self.panels = [*panels, *([panel(**one)] if one else [])]

    @hookimpl
    def registry_ui_panels(self) -> list[UiPanel]:
        return self.panels


def panel(**more: Any) -> UiPanel:
    return UiPanel(**{"slug": "it", "title": "It", "render": lambda request: "<p>here</p>", **more})


@asynccontextmanager
async def ui_agent(**plugins: Any) -> AsyncIterator[tuple[Client, Plugins]]:
    """An agent that serves the UI."""
    async with agent_of(
        AgentConfig(node_name="node1", ui_config=UiConfig(enabled=True)), **plugins
    ) as found:
        yield found


@asynccontextmanager
async def agent_of(config: AgentConfig, **named: Any) -> AsyncIterator[tuple[Client, Plugins]]:
    plugins = builtin_plugins()
    for name, plugin in named.items():
        plugins.add(name, plugin)
    mark_started(plugins, "registry_ui_panels")
    async with (
        serving(make_facade(config=config, plugins=plugins)) as server,
        Client(base_url=f"http://127.0.0.1:{server.port}") as client,
    ):
        yield client, plugins
    plugins.close()


def policy(answer: httpx.Response) -> dict[str, str]:
    """Return the directives of a page's Content-Security-Policy."""
    parts = [part.strip().partition(" ") for part in answer.headers[_POLICY].split(";")]
    return {name: value for name, _, value in parts}


_POLICY = "Content-Security-Policy"


async def test_registry_ui_panels() -> None:
    seen: list[PanelRequest] = []

    def blocking(request: PanelRequest) -> str:
        seen.append(request)
        return "<p>one</p>"

    async def waiting(request: PanelRequest) -> str:
        seen.append(request)
        return "<p>two</p>"

    mine = Panels(
        panel(slug="one", title="One", render=blocking),
        panel(slug="two", title="Two", render=waiting, page="service", height_px=200),
    )
    async with ui_agent(mine=mine) as (client, _):
        assert (await client.get("/v1/internal/ui/panels")).json() == [
            {
                "Plugin": "mine",
                "Slug": "one",
                "Title": "One",
                "Page": "overview",
                "Path": "/ui/panels/mine/one",
                "HeightPx": 320,
            },
            {
                "Plugin": "mine",
                "Slug": "two",
                "Title": "Two",
                "Page": "service",
                "Path": "/ui/panels/mine/two",
                "HeightPx": 200,
            },
        ]
        first = await client.get("/ui/panels/mine/one?a=1&a=2&b")
        assert first.status_code == 200
        assert "<title>One</title>" in first.text
        assert first.text.endswith("<body><p>one</p></body></html>")
        assert "<p>two</p>" in (await client.get("/ui/panels/mine/two?subject=web%2F1")).text
    assert seen == [
        PanelRequest(context=seen[0].context, query={"a": "1", "b": ""}),
        PanelRequest(context=seen[0].context, subject="web/1"),
    ]


async def test_a_panel_is_sandboxed() -> None:
    async with ui_agent(mine=Panels(panel())) as (client, _):
        for path in ("/ui/panels/mine/it", "/ui/panels/mine/it?subject=x"):
            answer = await client.get(path)
            directives = policy(answer)
            assert directives["sandbox"] == ""  # no scripts, no forms, and an origin of its own
            assert directives["default-src"] == "'none'"
            assert directives["frame-ancestors"] == "'self'"
            assert answer.headers["X-Content-Type-Options"] == "nosniff"
            assert answer.headers["Content-Type"] == "text/html; charset=utf-8"


@pytest.mark.parametrize(
    ("query", "schemes"),
    [
        ("", "light dark"),
        ("?theme=dark", "dark"),
        ("?theme=light", "light"),
        ("?theme=%22", "light dark"),
    ],
)
async def test_the_theme_of_a_panel(query: str, schemes: str) -> None:
    async with ui_agent(mine=Panels(panel())) as (client, _):
        answer = await client.get(f"/ui/panels/mine/it{query}")
    assert f'<meta name="color-scheme" content="{schemes}">' in answer.text


async def test_a_complete_document_is_unchanged() -> None:
    html = "\n<!DOCTYPE html><title>whole</title>"
    async with ui_agent(mine=Panels(render=lambda request: html)) as (client, _):
        answer = await client.get("/ui/panels/mine/it")
    assert answer.text == html
    assert "sandbox" in policy(answer)


async def test_the_list_shows_each_panel_in_a_sandboxed_frame() -> None:
    title = 'A & "B" <script>'
    mine = Panels(
        panel(title=title, height_px=10**9),
        panel(slug="of-key", title="Of a key", page="key"),
    )
    async with ui_agent(mine=mine, other=Panels(panel())) as (client, _):
        answer = await client.get("/ui/panels/")
        assert (await client.get("/ui/panels")).headers["Location"] == "../ui/panels/"
    assert "<script" not in answer.text
    frames = re.findall(r"<iframe ([^>]*)>", answer.text)
    assert [re.findall(r'src="([^"]*)"', frame) for frame in frames] == [
        ["mine/it"],
        ["other/it"],
    ]
    assert all(" sandbox " in frame for frame in frames)
    assert 'height="1600"' in frames[0]
    assert '<form action="mine/of-key">' in answer.text
    directives = policy(answer)
    assert directives["default-src"] == "'none'"
    assert directives["frame-src"] == "'self'"
    (style,) = re.findall(r"<style>(.*?)</style>", answer.text, re.DOTALL)
    digest = base64.b64encode(hashlib.sha256(style.encode()).digest()).decode()
    assert directives["style-src"] == f"'sha256-{digest}'"


async def test_a_list_without_panels_says_so() -> None:
    async with ui_agent() as (client, _):
        answer = await client.get("/ui/panels/")
    assert "No plugin has a panel" in answer.text


async def test_panels_exist_only_with_the_ui() -> None:
    plain = AgentConfig(node_name="node1")
    async with agent_of(plain, mine=Panels(panel())) as (client, _):
        assert (await client.get("/v1/internal/ui/panels")).json() == []
        assert (await client.get("/ui/panels/")).status_code == 404
        assert (await client.get("/ui/panels/mine/it")).status_code == 404


async def test_panels_are_under_the_path_of_the_ui() -> None:
    config = AgentConfig(
        node_name="node1", ui_config=UiConfig(dir="/srv/ui", content_path="/see/here/")
    )
    async with agent_of(config, mine=Panels(panel())) as (client, _):
        (found,) = (await client.get("/v1/internal/ui/panels")).json()
        assert found["Path"] == "/see/here/panels/mine/it"
        assert (await client.get(found["Path"])).status_code == 200


@pytest.mark.parametrize(
    ("path", "status", "text"),
    [
        ("mine/none", 404, "there is no panel mine/none"),
        ("none/it", 404, "there is no panel none/it"),
        ("mine", 404, "there is no panel mine"),
        ("mine/of", 400, "this panel needs the name of a node in ?subject="),
    ],
    ids=["slug", "plugin", "no slug", "no subject"],
)
async def test_unknown_panels(path: str, status: int, text: str) -> None:
    mine = Panels(panel(), panel(slug="of", page="node"))
    async with ui_agent(mine=mine) as (client, _):
        answer = await client.get(f"/ui/panels/{path}")
    assert (answer.status_code, answer.text) == (status, text)


# Errors


def raises(request: PanelRequest) -> str:
    raise LookupError("no <b>table</b>")


async def gone(request: PanelRequest) -> str:
    raise SystemExit(3)


@pytest.mark.parametrize(
    ("render", "reason"),
    [
        (raises, "LookupError: no &lt;b&gt;table&lt;/b&gt;"),
        (gone, "SystemExit: 3"),
        (lambda request: time.sleep(1), "took longer than 0.1 s"),
        (lambda request: None, "returned None, expected str"),
        (lambda request: b"<p>", "returned bytes, expected str"),
        (lambda request: "x" * 2000, "returned 2000 bytes, at most 1000"),
        (lambda request: "é" * 600, "returned 1200 bytes, at most 1000"),
    ],
    ids=["raises", "exits", "hangs", "none", "bytes", "long", "long in bytes"],
)
async def test_a_failed_panel_shows_its_error(
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    render: Callable[[PanelRequest], Any],
    reason: str,
) -> None:
    monkeypatch.setattr(isolation, "PANEL_LIMIT_S", 0.1 if "took longer" in reason else 30)
    monkeypatch.setattr(isolation, "PANEL_BYTES_MAX", 1000)
    broken = Panels(render=render, title="<i>It</i>")
    async with ui_agent(broken=broken, mine=Panels(panel())) as (client, plugins):
        answer = await client.get("/ui/panels/broken/it")
        assert answer.status_code == 500
        assert "<strong>&lt;i&gt;It&lt;/i&gt;</strong> of the plugin <strong>broken" in answer.text
        assert reason in answer.text.replace("&#x27;", "'")
        assert policy(answer)["sandbox"] == ""
        monkeypatch.setattr(isolation, "PANEL_LIMIT_S", 30)
        assert (await client.get("/ui/panels/mine/it")).status_code == 200
        (report,) = [each for each in plugins.report() if each["Name"] == "broken"]
        assert report["ErrorCount"] == 1
        assert "plugin failed plugin=broken hook=registry_ui_panels" in caplog.text
        assert "has failed" in (await client.get("/ui/panels/")).text


async def test_a_panel_that_raises_is_not_paused() -> None:
    calls = []

    def render(request: PanelRequest) -> str:
        calls.append(request)
        raise LookupError("none")

    async with ui_agent(broken=Panels(render=render)) as (client, _):
        for _ in range(10):
            assert (await client.get("/ui/panels/broken/it")).status_code == 500
        assert len(calls) == 10


async def test_a_panel_is_paused_after_repeated_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.plugins.isolation.PANEL_LIMIT_S", 0.01)
    monkeypatch.setattr(invoker, "PAUSE_S", 600)

    async def render(request: PanelRequest) -> None:
        await asyncio.Event().wait()

    async with ui_agent(broken=Panels(render=render)) as (client, _):
        for _ in range(invoker.TIMEOUTS_MAX + 1):
            answer = await client.get("/ui/panels/broken/it")
            assert answer.status_code == 500
        assert "paused for a while" in answer.text
        assert "paused" in (await client.get("/ui/panels/")).text


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ({"slug": "No way"}, "slug 'No way' is not lower-case letters, digits and dashes"),
        ({"slug": "a/b"}, "slug 'a/b' is not lower-case letters, digits and dashes"),
        ({"page": "cluster"}, "there is no page 'cluster' for panels"),
        ({"height_px": "tall"}, "the title of 'it' must be text, its height a number"),
    ],
    ids=["slug", "path", "page", "height"],
)
def test_invalid_panels_are_rejected(given: dict[str, Any], reason: str) -> None:
    with pytest.raises(ValueError, match=re.escape(reason)):
        panel(**given)


async def test_plugins_may_use_the_same_slug() -> None:
    twice = Panels(panel(title="first"), panel(title="second"))
    async with ui_agent(twice=twice, other=Panels(panel())) as (client, plugins):
        found = (await client.get("/v1/internal/ui/panels")).json()
        assert [each["Title"] for each in found] == ["first", "It"]
        (report,) = [each for each in plugins.report() if each["Name"] == "twice"]
    assert report["Errors"] == ["registry_ui_panels: 'twice/it' is already defined by twice"]
