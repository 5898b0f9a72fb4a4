"""A FastAPI application inside the agent: a directory of services, at `/v1/directory/`.

    pip install fastapi
    registry agent -dev -plugin-dir examples/fastapi_app
    curl localhost:8500/v1/directory/services/consul

It reads the catalog in process, with the rights of each client's token, and has no token itself.
"""

from typing import Annotated

from fastapi import Depends, FastAPI, Request
from pydantic import BaseModel
from starlette.routing import Mount

from registry.hooks import HttpRoute, hookimpl
from registry.http.catalog_reader import CatalogReader

app = FastAPI(title="Directory of services")


async def catalog_of(request: Request) -> CatalogReader:
    return request.state.catalog


Catalog = Annotated[CatalogReader, Depends(catalog_of)]


class Instance(BaseModel):
    node: str
    address: str
    port: int


@app.get("/services")
async def services(catalog: Catalog) -> list[str]:
    """The services that the client may read."""
    return list(await catalog.services())


@app.get("/services/{name}")
async def instances(name: str, catalog: Catalog) -> list[Instance]:
    """The healthy instances of a service; 403 if the client may not read it."""
    return [
        Instance(
            node=each.node.node,
            address=each.service.address or each.node.address,
            port=each.service.port,
        )
        for each in await catalog.instances(name, passing=True)
    ]


@hookimpl
def registry_http_routes() -> list[HttpRoute]:
    # "{each}" lets every valid token in. The catalog then decides for each service.
    return [HttpRoute(Mount("/v1/directory", app), needs=("service", "{each}", "read"))]
