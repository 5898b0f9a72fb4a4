"""Plugins are started, informed about new settings, and stopped independently of each other."""

import asyncio
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from registry.agent.local.service_sources import SourcedServices
from registry.agent.local.state import LocalState
from registry.config.values import AgentConfig
from registry.errors import Unavailable
from registry.hooks import PluginContext, hookimpl
from registry.plugins import Plugins, lifecycle
from registry.plugins.invoker import Invoker
from registry.plugins.lifecycle import AgentFacts, Lifecycle
from registry.values.telemetry.recorder import NullRecorder


class Settings(msgspec.Struct, frozen=True):
    throttle: int = 1


class Recorder:
    """Records its hook calls and their thread."""

    def __init__(self) -> None:
        self.notes: list[Any] = []
        self.context: PluginContext | None = None

    @hookimpl
    def registry_settings(self) -> type[Settings]:
        return Settings

    @hookimpl
    async def registry_start(self, context: PluginContext) -> None:
        self.context = context
        self.notes.append(("start", context.settings.throttle, threading.current_thread().name))

    @hookimpl
    async def registry_settings_changed(self, context: PluginContext) -> None:
        self.notes.append(("changed", context.settings.throttle))

    @hookimpl
    async def registry_stop(self, context: PluginContext) -> None:
        self.notes.append("stop")


def life_of(plugins: Plugins, data_dir: Path | None = None) -> Lifecycle:
    facts = AgentFacts(
        node_name="node1",
        node_id="1234",
        datacenter="dc1",
        is_server=True,
        config={"node_name": "node1"},
        api_of=Mock(),
        store_of=Mock(),
        data_dir=data_dir,
        recorder=NullRecorder(),
        send_call=Mock(),
        http=Mock(),
    )
    return Lifecycle(plugins, facts, SourcedServices(LocalState(AgentConfig(), plugins.check_type)))


@pytest.fixture
async def plugins() -> AsyncIterator[Plugins]:
    plugins = Plugins()
    yield plugins
    plugins.close()


def configure(plugins: Plugins, given: dict[str, Any]) -> None:
    plugins.configure(plugins.validated_settings(given))


async def test_registry_start(plugins: Plugins) -> None:
    recorder = Recorder()
    plugins.add("mine", recorder)
    configure(plugins, {"mine": {"throttle": 5}})
    await life_of(plugins).start()
    assert recorder.notes == [("start", 5, "plugin-mine")]
    assert recorder.context is not None
    assert (recorder.context.plugin, recorder.context.node_name) == ("mine", "node1")
    assert recorder.context.logger.name == "registry.plugin.mine"


async def test_registry_settings_changed(plugins: Plugins) -> None:
    recorder = Recorder()
    other = Recorder()
    plugins.add("mine", recorder)
    plugins.add("other", other)
    configure(plugins, {})
    life = life_of(plugins)
    await life.start()
    configure(plugins, {"mine": {"throttle": 7}})
    await life.settings_changed({"mine"})
    assert recorder.notes[1:] == [("changed", 7)]
    assert len(other.notes) == 1


async def test_registry_stop(plugins: Plugins) -> None:
    recorder = Recorder()
    plugins.add("mine", recorder)
    configure(plugins, {})
    life = life_of(plugins)
    await life.start()
    await life.stop()
    await life.stop()
    assert recorder.notes[1:] == ["stop"]


async def test_tasks_run_until_the_plugin_is_stopped(plugins: Plugins) -> None:
    ended = threading.Event()

    class Busy:
        @hookimpl
        async def registry_start(self, context: PluginContext) -> None:
            async def work() -> None:
                try:
                    await asyncio.Event().wait()
                finally:
                    ended.set()

            async def fail() -> None:
                raise LookupError("nobody")

            context.tasks.create_task(work(), name="work")
            failing = context.tasks.create_task(fail(), name="fail")
            await asyncio.wait([failing])

    plugins.add("busy", Busy())
    life = life_of(plugins)
    await life.start()
    (report,) = plugins.report()
    assert report["Errors"] == ["task fail: LookupError: nobody"]
    assert not ended.is_set()
    await life.stop()
    assert ended.is_set()


class Fails:
    def __init__(self) -> None:
        self.stopped = False

    @hookimpl
    async def registry_start(self, context: PluginContext) -> None:
        raise OSError("no such host")

    @hookimpl
    async def registry_stop(self, context: PluginContext) -> None:
        self.stopped = True


async def test_a_plugin_that_fails_to_start_does_not_delay_others(
    plugins: Plugins, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle, "START_LIMIT_S", 0.05)
    monkeypatch.setattr(lifecycle, "STOP_LIMIT_S", 0.05)
    go_on = threading.Event()
    call = Invoker.call

    def patient_with_others(invoker: Invoker, *given: Any, limit_s: float, **more: Any) -> Any:
        return call(invoker, *given, limit_s=limit_s if invoker.name == "hangs" else 30, **more)

    monkeypatch.setattr(Invoker, "call", patient_with_others)

    class Hangs:
        @hookimpl
        async def registry_start(self, context: PluginContext) -> None:
            go_on.wait()

    fails = Fails()
    recorder = Recorder()
    for name, plugin in (("fails", fails), ("hangs", Hangs()), ("mine", recorder)):
        plugins.add(name, plugin)
    configure(plugins, {})
    life = life_of(plugins)
    await life.start()
    await life.stop()
    go_on.set()
    assert recorder.notes[-1] == "stop"
    assert not fails.stopped
    errors = {each["Name"]: each["Errors"] for each in plugins.report()}
    assert errors["fails"] == ["registry_start: OSError: no such host"]
    assert errors["hangs"][0] == "registry_start: TimeoutError: took longer than 0.05 s"


async def test_a_plugin_runs_while_it_has_its_settings(plugins: Plugins) -> None:
    class Needs(Recorder):
        @hookimpl
        def registry_settings(self) -> Any:
            return msgspec.defstruct("Needed", [("throttle", int)], frozen=True)

    waiting = Needs()
    plugins.add("waiting", waiting)
    configure(plugins, {})
    life = life_of(plugins)
    await life.start()
    assert waiting.notes == []
    configure(plugins, {"waiting": {"throttle": 3}})
    await life.settings_changed({"waiting"})
    assert waiting.notes == [("start", 3, "plugin-waiting")]
    configure(plugins, {})
    await life.settings_changed({"waiting"})
    await life.stop()
    assert waiting.notes[1:] == ["stop"]


async def test_requests_never_get_the_context_of_an_earlier_start(plugins: Plugins) -> None:
    class Fragile(Recorder):
        @hookimpl
        async def registry_start(self, context: PluginContext) -> None:
            if self.context is not None:
                raise OSError("no database")
            self.context = context

    plugins.add("fragile", Fragile())
    configure(plugins, {})
    (record,) = plugins.records("registry_start")
    life = life_of(plugins)
    await life.start()
    assert await record.context_for_request() is record.context
    for settings in ({}, {"fragile": Settings()}):
        plugins.configure(settings)
        await life.settings_changed({"fragile"})
    with pytest.raises(Unavailable, match="fragile is not started"):
        await record.context_for_request()


async def test_the_data_directories_of_plugins(plugins: Plugins, tmp_path: Path) -> None:
    lasting = Recorder()
    passing = Recorder()
    plugins.add("mine", lasting)
    configure(plugins, {})
    await life_of(plugins, tmp_path).start()
    assert lasting.context is not None
    assert lasting.context.data_dir == tmp_path / "plugins" / "mine"
    assert lasting.context.data_dir.is_dir()
    other = Plugins()
    other.add("mine", passing)
    configure(other, {})
    life = life_of(other)
    await life.start()
    assert passing.context is not None
    directory = passing.context.data_dir
    assert directory.is_dir()
    await life.stop()
    assert not directory.exists()
    other.close()
