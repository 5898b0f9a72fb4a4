"""A FastAPI application inside the agent: a directory of services, at `/v1/directory/`.

    pip install fastapi
    registry agent -dev -plugin-dir examples/fastapi_app
    curl localhost:8500/v1/directory/services/consul

It reads the catalog in process, with the permissions of each client's token, and has no token
itself.
"""

from typing import Annotated

from fastapi import Depends, FastAPI, Request
from pydantic import BaseModel
from starlette.routing import Mount

from registry.hooks import HttpRoute, hookimpl
from registry.plugin_api import Api

app = FastAPI(title="Directory of services")


async def api_of(request: Request) -> Api:
    api: Api = request.state.api
    return api


Registry = Annotated[Api, Depends(api_of)]


class Instance(BaseModel):
    node: str
    address: str
    port: int


@app.get("/services")
async def services(registry: Registry) -> list[str]:
    """The services that the client may read."""
    return list(await registry.catalog.services())


@app.get("/services/{name}")
async def instances(name: str, registry: Registry) -> list[Instance]:
    """The healthy instances of a service; 403 if the client may not read it."""
    return [
        Instance(
            node=each.node.node,
            address=each.service.address or each.node.address,
            port=each.service.port,
        )
        for each in await registry.health.service(name, passing=True)
    ]


@hookimpl
def registry_http_routes() -> list[HttpRoute]:
    # "{each}" lets every valid token in. The catalog then decides for each service.
    return [HttpRoute(Mount("/v1/directory", app), needs=("service", "{each}", "read"))]
