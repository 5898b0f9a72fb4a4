"""The packages in `plugins/` are installed, and change nothing while nobody uses them."""

import asyncio
import re
import threading
from pathlib import Path

import pytest
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from registry.hooks import HttpRoute, hookimpl
from registry.plugins import invoker, threads
from registry.testing.in_process import agent_in_process
from registry.testing.process import AgentProcess
from support.plugins.packages import PLUGIN_NAMES
from support.timing.waiting import until

pytestmark = pytest.mark.fresh_interpreter

LARGE_LIBRARIES = {
    "apprise",
    "asyncpg",
    "grpc",
    "httpx",
    "hvac",
    "jsonschema_rs",
    "lightkube",
    "requests",
    "sqlite3",
    "yaml",
}


def plugin_threads() -> set[threading.Thread]:
    return {each for each in threading.enumerate() if each.name.startswith("plugin-")}


async def test_unused_plugins_have_no_thread_and_see_no_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("registry.plugins.workers.IDLE_S", 0.01)
    before = plugin_threads()
    async with agent_in_process() as agent:
        plugins = agent.plugins
        loaded = {each["Name"]: each["Errors"] for each in plugins.report()}
        assert loaded.keys() >= {*PLUGIN_NAMES}, "run make, which installs them"
        assert not any(loaded.values())
        assert not (plugins.kv_validators())
        assert not (plugins.change_sinks())
        await until(lambda: plugin_threads() <= before)


@pytest.mark.slow
def test_unused_plugins_load_no_large_library(tmp_path: Path) -> None:
    agent = AgentProcess(tmp_path, prefix=("env", "PYTHONVERBOSE=1"))
    try:
        assert agent.start().client.kv_put("a", b"b")
    finally:
        agent.kill()
    loaded = set(re.findall(r"import '([\w.]+)' #", agent.log_path.read_text()))
    assert "registry_notify" in loaded
    assert not loaded & LARGE_LIBRARIES


async def test_requests_that_wait_do_not_count_as_work(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(invoker, "REQUESTS_MAX", 2)
    monkeypatch.setattr(threads, "OUTSTANDING_MAX", 4)
    changed = asyncio.Event()

    async def follow(request: Request) -> Response:
        if request.method == "PUT":
            changed.set()
        await changed.wait()
        return Response("changed")

    class Following:
        @hookimpl
        def registry_http_routes(self) -> list[HttpRoute]:
            return [HttpRoute(Route("/v1/follow", follow, methods=["GET", "PUT"]), waits=True)]

    async with agent_in_process({"follow": Following()}) as agent, asyncio.TaskGroup() as group:
        followers = [group.create_task(agent.http.get("/v1/follow")) for _ in range(8)]
        routes = agent.plugins.records("registry_http_routes")
        (plugin,) = [each for each in routes if each.name == "follow"]
        await until(lambda: plugin.invoker.threads.waiting == len(followers))
        await agent.http.put("/v1/follow")
        assert [(await each).text for each in followers] == ["changed"] * len(followers)
