"""The leader tasks and front ends of plugins, in a running agent."""

import asyncio
import threading
from contextlib import AbstractAsyncContextManager
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from registry.hooks import FrontEnd, LeaderTask, PluginContext, hookimpl
from registry.plugins import lifecycle, supervisor
from registry.plugins.leader_tasks import isolate_leader_task
from registry.plugins.record import PluginRecord
from registry.plugins.supervisor import PluginSupervisor
from registry.runtime.supervisor import FAILED
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.timing.waiting import until


class Settings(msgspec.Struct, frozen=True):
    word: str


class Noting:
    """A plugin that needs a setting, and notes what happens to it."""

    def __init__(self, failures: int = 0) -> None:
        self.notes: list[str] = []
        self.failures = failures

    def fail_if_due(self) -> None:
        if self.failures:
            self.failures -= 1
            raise OSError("not yet")

    @hookimpl
    def registry_settings(self) -> type[Settings]:
        return Settings

    @hookimpl
    async def registry_start(self, context: PluginContext) -> None:
        self.notes.append("registry_start")

    @hookimpl
    async def registry_stop(self, context: PluginContext) -> None:
        self.notes.append("registry_stop")


class Leads(Noting):
    @hookimpl
    def registry_leader_tasks(self) -> list[LeaderTask]:
        return [LeaderTask(name="lead", run=self.lead)]

    async def lead(self, context: PluginContext, term: int) -> None:
        self.fail_if_due()
        self.notes.append(f"{context.settings.word} {term} {threading.current_thread().name}")
        try:
            await asyncio.Event().wait()
        finally:
            self.notes.append("cancelled")


class Serves(Noting):
    """It is its own `FrontEndServer`."""

    @hookimpl
    def registry_front_ends(self) -> list[FrontEnd]:
        return [FrontEnd(name="mine", create=lambda context: self)]

    async def start(self) -> None:
        self.fail_if_due()
        self.notes.append(f"start {threading.current_thread().name}")

    async def run(self) -> None:
        """Nothing to do."""

    async def drain(self) -> None:
        self.notes.append("drain")

    async def stop(self) -> None:
        self.notes.append("stop")

    def configure(self, agent: Any) -> None:
        self.notes.append(f"configure {agent.settings.word}")


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "PAUSE_S_FIRST", 0.001)


def section(word: str) -> dict[str, Any]:
    return {"plugins": {"settings": {"mine": {"word": word}}}} if word else {}


def agent_with(plugin: Noting, word: str = "") -> AbstractAsyncContextManager[InProcessAgent]:
    return agent_in_process({"mine": plugin}, config=section(word))


async def reload(agent: InProcessAgent, word: str) -> None:
    agent.write_config("mine.json", section(word))
    (await agent.http.put("/v1/agent/reload")).raise_for_status()


async def test_registry_leader_tasks() -> None:
    plugin = Leads(failures=2)
    async with agent_with(plugin, "a") as agent:
        await until(lambda: len(plugin.notes) == 2)
        term = (await agent.http.get("/v1/agent/self")).json()["Stats"]["raft"]["term"]
        assert plugin.notes == ["registry_start", f"a {term} plugin-mine"]
        assert agent.report("mine")["Tasks"] == [
            {"Name": "lead", "State": "running", "Failures": 2, "LastError": "OSError: not yet"}
        ]
        restarts = 'consul_plugin_task_restarts{hook="task lead",plugin="mine"} 2'
        assert restarts in (await agent.http.get("/metrics")).text
    assert plugin.notes[2:] == ["registry_stop", "cancelled"]


async def test_a_leader_task_that_ends_late_fails_no_task_of_the_agent(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    class Lingers(Leads):
        async def lead(self, context: PluginContext, term: int) -> None:
            try:
                await super().lead(context, term)
            finally:
                await asyncio.Event().wait()

    monkeypatch.setattr(lifecycle, "STOP_LIMIT_S", 0.05)
    plugin = Lingers()
    async with agent_with(plugin, "a"):
        await until(lambda: len(plugin.notes) == 2)
    assert FAILED not in caplog.text


async def test_a_leader_task_follows_reloads() -> None:
    plugin = Leads()
    async with agent_with(plugin) as agent:
        for word in ("a", "b"):
            await reload(agent, word)
            await until(lambda: plugin.notes[-1].startswith(f"{word} "))  # noqa: B023 - awaited here
            await reload(agent, "")
            await until(lambda: "cancelled" in plugin.notes[-2:])
        assert agent.report("mine")["Errors"] == []


async def test_a_leader_task_waits_for_the_end_of_the_one_before() -> None:
    notes: list[str] = []
    may_end = threading.Event()

    async def lead(context: PluginContext, term: int) -> None:
        notes.append(f"began {term}")
        try:
            await asyncio.Event().wait()
        finally:
            await until(may_end.is_set)
            notes.append(f"ended {term}")

    record = PluginRecord("mine", "test", on_event=lambda event: None)
    record.set_context(SimpleNamespace(tasks=PluginSupervisor(record)))
    run = isolate_leader_task(LeaderTask(name="lead", run=lead), record, "hook").run
    async with asyncio.TaskGroup() as group:
        first = group.create_task(run(SimpleNamespace(term=1)))
        await until(lambda: notes)
        first.cancel()
        await asyncio.wait((first,))  # the server does not wait for the plugin
        second = group.create_task(run(SimpleNamespace(term=2)))
        for _ in range(3):  # the plugin's event loop has time to begin too early
            await record.invoker.call("hook", asyncio.sleep, 0, limit_s=None)
        may_end.set()
        await until(lambda: len(notes) == 3)
        assert notes == ["began 1", "ended 1", "began 2"]
        second.cancel()
    await until(lambda: not record.tasks)
    record.invoker.threads.close()


async def test_registry_front_ends() -> None:
    plugin = Serves()
    async with agent_with(plugin, "a") as agent:
        assert plugin.notes == ["registry_start", "start plugin-mine"]
        await reload(agent, "b")
    assert plugin.notes[2:] == ["configure b", "drain", "stop", "registry_stop"]


async def test_a_front_end_follows_reloads_and_starts_again_after_a_failure() -> None:
    plugin = Serves(failures=1)
    async with agent_with(plugin) as agent:
        assert plugin.notes == []
        await reload(agent, "a")
        await until(lambda: plugin.notes == ["registry_start", "stop", "start plugin-mine"])
        assert agent.report("mine")["Errors"] == ["task mine: OSError: not yet"]
        await reload(agent, "")
        assert plugin.notes[3:5] == ["drain", "stop"]
