"""Plugins open nothing by default, and those of this repository respect the permissions of a
token."""

import pytest
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from registry.errors import PermissionDenied
from registry.hooks import HttpRoute, PluginContext, UiPanel, hookimpl
from support.access.guarded import ROOT, guarded_agent


class Careless:
    @hookimpl
    async def registry_start(self, context: PluginContext) -> None:
        self.context = context

    async def show(self, request: Request) -> Response:
        with pytest.raises(PermissionDenied):
            await self.context.api.kv.get("a")
        return PlainTextResponse(f"denied {ROOT in str(self.context.config)}")

    @hookimpl
    def registry_http_routes(self) -> list[HttpRoute]:
        return [HttpRoute(Route("/v1/careless", self.show))]

    @hookimpl
    def registry_ui_panels(self) -> list[UiPanel]:
        return [UiPanel(slug="all", title="All", render=lambda request: "everything")]


async def test_a_plugin_is_closed_by_default() -> None:
    async with guarded_agent({"careless": Careless()}) as agent:
        token = await agent.token(operator="write", key=":write", acl="read")
        for path in ("/v1/careless", "/ui/panels/careless/all", "/ui/panels/"):
            assert [await agent.status(f"GET {path}", each) for each in ("", token, ROOT)] == [
                403,
                403,
                200,
            ]
        assert "careless" not in (await agent.send("GET /v1/internal/ui/panels", token)).text
        assert (await agent.send("GET /v1/careless")).text == "denied False"


async def test_appconfig_reads_with_the_token_of_the_request() -> None:
    async with guarded_agent(tokens={}) as agent:
        await agent.ok("PUT /v1/release/apply", body={"Files": {"shop/default.yaml": "port: 8080"}})
        token = await agent.token(key=":read", service=":read", node=":read")
        for is_allowed in (True, False):
            answer = await agent.send("GET /v1/appconfig/shop", token)
            assert ("8080" in answer.text) == is_allowed
            await agent.change(token)
