"""What the hooks of the console add to an agent, and what remains without them."""

from starlette.responses import Response
from starlette.routing import Route

from registry.agent.process.banner import start_banner
from registry.hooks import HttpRoute, hookimpl
from registry.testing.in_process import agent_in_process

WITHOUT = {"plugins": {"disable": ["console"]}}


async def test_without_the_console_there_is_no_ui() -> None:
    async with agent_in_process(config=WITHOUT) as agent:
        for path in ("/ui/", "/ui/panels/", "/v1/internal/ui/start", "/v1/internal/ui/nodes"):
            assert (await agent.http.get(path)).status_code == 404, path
        assert (await agent.http.get("/")).text == "Consul Agent"
        assert "Web UI" not in start_banner(agent.node.config, "id")


class Intruder:
    @hookimpl
    def registry_http_routes(self) -> list[HttpRoute]:
        return [HttpRoute(Route("/ui/login", lambda request: Response("not the UI")))]


async def test_a_plugin_cannot_add_a_route_below_the_ui() -> None:
    async with agent_in_process({"intruder": Intruder()}) as agent:
        (error,) = agent.report("intruder")["Errors"]
    assert error.endswith("is served twice")
