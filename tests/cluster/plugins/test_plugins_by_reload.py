"""Plugins that are configured by a reload, and deactivated by a later one."""

import asyncio
import json
import logging
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import dns.asyncquery
import dns.message
import msgspec
import pytest
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from registry.hooks import (
    CheckResult,
    CheckType,
    DefinitionSource,
    HttpRoute,
    KvValidator,
    KvWrite,
    PanelRequest,
    ServiceTransform,
    StorageEngine,
    UiPanel,
    WatchHandler,
    WriteRefused,
    hookimpl,
)
from registry.testing.change_recorder import ChangeRecorder
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.timing.waiting import until


class Settings(msgspec.Struct, frozen=True):
    word: str


class ConfigurablePlugin:
    """A plugin that implements nearly every hook and requires settings."""

    def __init__(self) -> None:
        self.watched: list[Any] = []
        self.started: list[Settings] = []

    @hookimpl
    def registry_settings(self) -> type[Settings]:
        return Settings

    @hookimpl
    async def registry_start(self, context: Any) -> None:
        self.started.append(context.settings)

    @hookimpl
    def registry_storage_engines(self) -> list[StorageEngine]:
        return [StorageEngine(name="mine", open=_open)]

    @hookimpl
    def registry_check_types(self) -> list[CheckType]:
        return [
            CheckType(
                key="mine",
                type_name="mine",
                settings=object,
                create=lambda settings, definition: self,
            )
        ]

    async def run(self) -> CheckResult:
        return CheckResult("passing", "mine")

    @hookimpl
    def registry_definition_sources(self) -> list[DefinitionSource]:
        return [DefinitionSource(suffix=".mine", load=_read)]

    @hookimpl
    def registry_service_transforms(self) -> list[ServiceTransform]:
        return [ServiceTransform(name="mine", transform=_tagged)]

    @hookimpl
    def registry_watch_handlers(self) -> list[WatchHandler]:
        async def handle(index: int, data: bytes) -> None:
            self.watched.append(json.loads(data))

        return [
            WatchHandler(key="mine", settings=object, create=lambda settings, definition: handle)
        ]

    @hookimpl
    def registry_kv_validators(self) -> list[KvValidator]:
        return [KvValidator(name="mine", prefix="checked/", validate=_refuse)]

    @hookimpl
    def registry_http_routes(self) -> list[HttpRoute]:
        return [HttpRoute(Route("/v1/mine", _answer))]

    @hookimpl
    def registry_ui_panels(self) -> list[UiPanel]:
        return [UiPanel(slug="mine", title="Mine", render=_render)]


def _open(directory: Path) -> Any:
    raise NotImplementedError


def _read(path: Path, text: str) -> Mapping[str, Any]:
    name, port = text.split()
    return {"service": {"name": name, "port": int(port)}}


def _tagged(definition: dict[str, Any], source: str) -> Mapping[str, Any]:
    return {**definition, "Tags": ["mine"]}


def _refuse(writes: Sequence[KvWrite]) -> None:
    raise WriteRefused("not this one")


async def _answer(request: Request) -> Response:
    return PlainTextResponse("mine")


async def _render(request: PanelRequest) -> str:
    return "<p>mine</p>"


class Recorder(ChangeRecorder):
    """A change sink that requires settings."""

    @hookimpl
    def registry_settings(self) -> type[Settings]:
        return Settings


SETTINGS = {"needy": {"word": "x"}, "sink": {"word": "y"}, "local": {"word": "z"}}

#: Definitions that need the plugin, in the same files as its settings.
DEFINITIONS = {
    "check": {"id": "mine", "name": "mine", "interval": "1s", "mine": {}},
    "watches": [{"type": "key", "key": "watched", "mine": {}}],
}


async def status(agent: InProcessAgent, path: str) -> int:
    return (await agent.http.get(path)).status_code


async def test_a_reload_with_settings_activates_a_plugin(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO, "registry")
    needy = ConfigurablePlugin()
    sink = Recorder()
    local = Recorder(where="server")
    local._sink = msgspec.structs.replace(local._sink, name="local")
    plugins = {"needy": needy, "sink": sink, "local": local}
    async with agent_in_process(plugins) as agent:
        http = agent.http
        await until(lambda: _has_leader(agent), "a leader")
        assert (await http.put("/v1/kv/before", content=b"1")).status_code == 200
        assert (await http.put("/v1/kv/checked/a", content=b"1")).status_code == 200
        for path in ("/v1/mine", "/ui/panels/needy/mine"):
            assert await status(agent, path) == 404
        assert not agent.report("needy")["Configured"]
        assert sink.changes == local.changes == []
        assert needy.started == []

        (agent.config_dir / "web.mine").write_text("web 80")
        agent.write_config("mine.json", {"plugins": {"settings": SETTINGS}, **DEFINITIONS})
        await until(lambda: _is_configured(agent), "the reload that follows the edit")

        # Changes: the complete state, followed by new changes with their origin.
        await http.put("/v1/kv/after?reason=why", content=b"2")
        for recorder in (sink, local):
            await asyncio.to_thread(recorder.wait_for_key, "after")
            assert recorder.changes[0].kind == "reset"
            assert {"before", "after"} <= recorder.state().keys()
        assert sink.wait_for_key("after").origin is not None
        assert needy.started == [Settings("x")]
        # All other hooks.
        refused = await http.put("/v1/kv/checked/b", content=b"1")
        assert (refused.status_code, refused.text) == (400, "not this one")
        assert (await http.get("/v1/mine")).text == "mine"
        assert "/v1/mine" in (await http.get("/v1/openapi.json")).json()["paths"]
        assert "<p>mine</p>" in (await http.get("/ui/panels/needy/mine")).text
        await until(lambda: _check_runs(agent), "a run of the plugin's check")
        await http.put("/v1/kv/watched", content=b"3")
        await until(lambda: _true(any(needy.watched)), "the plugin's watch handler")
        services = (await http.get("/v1/agent/services")).json()
        assert (services["web"]["Port"], services["web"]["Tags"]) == (80, ["mine"])
        await until(lambda: _is_found(agent, "web"), "the service in DNS")
        # New files in the plugin's format are loaded from now on.
        (agent.config_dir / "api.mine").write_text("api 81")
        await until(lambda: _has_service(agent, "api"), "the new file")
        # Contributions that need a restart are reported.
        assert agent.report("needy")["NeedsRestart"] == ["registry_storage_engines"]
        assert agent.report("sink")["NeedsRestart"] == []
        message = "plugin needy: added, needs restart (registry_storage_engines)"
        again = (await http.put("/v1/agent/reload")).json()
        assert (again["Items"], again["PendingRestart"]) == ([], ["plugin needy"])
        assert caplog.text.count(message) == 1

        # Remove the settings again.
        (agent.config_dir / "mine.json").unlink()
        for name in ("web", "api"):
            (agent.config_dir / f"{name}.mine").unlink()
        await until(lambda: _is_configured(agent, False), "the reload that takes it back")
        assert await status(agent, "/v1/mine") == 404
        assert (await http.put("/v1/kv/checked/c", content=b"1")).status_code == 200
        assert agent.report("needy")["NeedsRestart"] == []
        assert "checked/c" not in sink.state()


async def test_a_rejected_reload_activates_no_plugin() -> None:
    recorder = Recorder()
    async with agent_in_process({"sink": recorder}) as agent:
        await until(lambda: _has_leader(agent), "a leader")
        wrong = {"plugins": {"settings": {"sink": {"word": "y"}}}, "service": {"port": 80}}
        agent.write_config("wrong.json", wrong)
        answer = await agent.http.put("/v1/agent/reload")
        assert answer.status_code == 500
        assert not agent.report("sink")["Configured"]
        await agent.http.put("/v1/kv/a", content=b"1")
        assert recorder.deliveries == []


async def _true(value: bool) -> bool:
    return value


async def _has_leader(agent: InProcessAgent) -> bool:
    answer = await agent.http.get("/v1/status/leader")
    return answer.status_code == 200 and bool(answer.json())


async def _is_configured(agent: InProcessAgent, wanted: bool = True) -> bool:
    found = (await agent.http.get("/v1/agent/plugins")).json()
    (needy,) = [each for each in found if each["Name"] == "needy"]
    # The reload is complete when the plugin has started, or its route is gone.
    route = await status(agent, "/v1/mine")
    return needy["Configured"] is wanted and (route == 200) is wanted


async def _check_runs(agent: InProcessAgent) -> bool:
    found = (await agent.http.get("/v1/agent/checks")).json()
    return "mine" in found and found["mine"]["Status"] == "passing"


async def _is_found(agent: InProcessAgent, name: str) -> bool:
    question = dns.message.make_query(f"{name}.service.consul.", "SRV")
    port = agent.node.config.ports.dns
    return bool((await dns.asyncquery.udp(question, "127.0.0.1", port=port)).answer)


async def _has_service(agent: InProcessAgent, name: str) -> bool:
    return name in (await agent.http.get("/v1/agent/services")).json()
