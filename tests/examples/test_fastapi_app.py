"""A FastAPI application that a plugin mounts reads the catalog with its client's permissions."""

from __future__ import annotations

import runpy
from pathlib import Path
from types import SimpleNamespace

import pytest

from support.closed_agent import ROOT, closed_agent

EXAMPLE = Path(__file__).parents[2] / "examples" / "fastapi_app" / "directory.py"


@pytest.mark.parametrize("protocol", ["registry", "uvicorn"])
async def test_a_client_sees_only_what_its_token_may_read(protocol: str) -> None:
    routes = runpy.run_path(str(EXAMPLE))["registry_http_routes"]
    plugins = {"directory": SimpleNamespace(registry_http_routes=routes)}
    http_config = {"protocol": protocol, "block_endpoints": ["/v1/health/service/hidden"]}
    async with closed_agent(plugins, http_config=http_config) as agent:
        for name in ("web", "payroll", "hidden"):
            service = {"Service": name, "Port": 80}
            entry = {"Node": "host", "Address": "192.0.2.1", "Service": service}
            await agent.root("PUT /v1/catalog/register", entry)
        token = await agent.grant("service:web:read", "node_prefix::read")

        assert (await agent.ask(token, "GET /v1/directory/services")).json() == ["web"]
        assert (await agent.ask("", "GET /v1/directory/services")).json() == []
        web = await agent.ask(token, "GET /v1/directory/services/web")
        assert web.json() == [{"node": "host", "address": "192.0.2.1", "port": 80}]

        denied = await agent.ask(token, "GET /v1/directory/services/payroll")
        assert denied.status_code == 403
        assert '"Name":"payroll"' in denied.headers["X-Registry-Denied"]
        assert await agent.status(ROOT, "GET /v1/directory/services/payroll") == 200
        assert await agent.status(ROOT, "GET /v1/directory/services/hidden") == 403
        assert await agent.status("unknown", "GET /v1/directory/openapi.json") == 403
        assert "/services/{name}" in (await agent.root("GET /v1/directory/openapi.json"))["paths"]
        plugins = await agent.root("GET /v1/agent/plugins")
        assert [each["Errors"] for each in plugins if each["Source"] != "builtin"] == [[]]
