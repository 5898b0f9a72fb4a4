"""A FastAPI application that a plugin mounts reads the catalog with its client's permissions."""

import runpy
from pathlib import Path
from types import SimpleNamespace

from support.access.guarded import guarded_agent

EXAMPLE = Path(__file__).parents[2] / "examples" / "fastapi_app" / "directory.py"


async def test_a_client_sees_only_what_its_token_may_read() -> None:
    routes = runpy.run_path(str(EXAMPLE))["registry_http_routes"]
    plugins = {"directory": SimpleNamespace(registry_http_routes=routes)}
    http_config = {"block_endpoints": ["/v1/health/service/hidden"]}
    async with guarded_agent(plugins, tokens={}, http_config=http_config) as agent:
        for name in ("web", "payroll", "hidden"):
            service = {"Service": name, "Port": 80}
            entry = {"Node": "host", "Address": "192.0.2.1", "Service": service}
            await agent.ok("PUT /v1/catalog/register", body=entry)
        token = await agent.token(service="=web:read", node=":read")

        assert (await agent.send("GET /v1/directory/services", token)).json() == ["web"]
        assert (await agent.send("GET /v1/directory/services", "")).json() == []
        web = await agent.send("GET /v1/directory/services/web", token)
        assert web.json() == [{"node": "host", "address": "192.0.2.1", "port": 80}]

        denied = await agent.send("GET /v1/directory/services/payroll", token)
        assert denied.status_code == 403
        assert '"Name":"payroll"' in denied.headers["X-Registry-Denied"]
        assert await agent.status("GET /v1/directory/services/payroll") == 200
        assert await agent.status("GET /v1/directory/services/hidden") == 403
        assert await agent.status("GET /v1/directory/openapi.json", "unknown") == 403
        assert "/services/{name}" in (await agent.ok("GET /v1/directory/openapi.json"))["paths"]
        plugins = await agent.ok("GET /v1/agent/plugins")
        assert [each["Errors"] for each in plugins if each["Source"] != "builtin"] == [[]]
