"""What the hooks of the console add to an agent, and what remains without them."""

from typing import Any

import pytest
from starlette.responses import Response
from starlette.routing import Route

from registry.acl.permissions import Permissions
from registry.agent.build import AgentParts
from registry.agent.caller import Caller
from registry.agent.process.banner import start_banner
from registry.features.console.summary_cache import SummaryCache
from registry.hooks import HttpRoute, hookimpl
from registry.state.base import Query, ReadOptions
from registry.state.catalog.commands import Register
from registry.state.catalog.summaries import SumUpServices
from registry.testing.in_process import agent_in_process
from registry.values.catalog import Service

WITHOUT = {"plugins": {"disable": ["console"]}}
WEB = Register(node="n1", address="10.0.0.1", service=Service(id="web", name="web"))


@pytest.fixture
def callers(monkeypatch: pytest.MonkeyPatch) -> list[Caller]:
    """Receives a caller of each agent that starts. It stands for the calls of other agents."""
    found: list[Caller] = []
    core_tasks = AgentParts.core_tasks

    def recorded(parts: AgentParts) -> Any:
        found.append(Caller.of(parts.facade, ""))
        return core_tasks(parts)

    monkeypatch.setattr(AgentParts, "core_tasks", recorded)
    return found


async def test_without_the_console_there_is_no_ui() -> None:
    async with agent_in_process(config=WITHOUT) as agent:
        for path in ("/ui/", "/ui/panels/", "/v1/internal/ui/start", "/v1/internal/ui/nodes"):
            assert (await agent.http.get(path)).status_code == 404, path
        assert (await agent.http.get("/")).text == "Consul Agent"
        assert "Web UI" not in start_banner(agent.node.config, "id")


@pytest.mark.parametrize("is_on", [True, False])
async def test_a_server_answers_the_same_with_and_without_the_caches(
    is_on: bool, callers: list[Caller], monkeypatch: pytest.MonkeyPatch
) -> None:
    cached: list[Query] = []
    find = SummaryCache.find

    async def recorded(self: Any, query: Any, permissions: Permissions) -> tuple[int, Any] | None:
        cached.append(query)
        return await find(self, query, permissions)

    monkeypatch.setattr(SummaryCache, "find", recorded)
    summaries = SumUpServices()
    async with agent_in_process(config={} if is_on else WITHOUT):
        (caller,) = callers
        await caller.write(WEB)
        rows = (await caller.read(summaries, ReadOptions())).value
    assert [row.nodes for row in rows if row.name == "web"] == [["n1"]]
    assert cached == ([summaries] if is_on else [])


class Intruder:
    @hookimpl
    def registry_http_routes(self) -> list[HttpRoute]:
        return [HttpRoute(Route("/ui/login", lambda request: Response("not the UI")))]


async def test_a_plugin_cannot_add_a_route_below_the_ui() -> None:
    async with agent_in_process({"intruder": Intruder()}) as agent:
        (error,) = agent.report("intruder")["Errors"]
    assert error.endswith("is served twice")
