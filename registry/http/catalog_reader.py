"""The catalog for the routes of plugins: `request.state.catalog`."""

from __future__ import annotations

from typing import cast

from registry.http import subjects
from registry.http.api import ApiRequest
from registry.http.errors import accepted
from registry.state.base import Query
from registry.state.catalog.health import InstanceHealth, ServiceHealth
from registry.state.catalog.queries import ListNodes, ListServices
from registry.values.catalog import Node


class CatalogReader:
    """Reads the catalog in process, with the rights of one request's client.

    Lists leave out what the client may not read. Errors that the route does not catch become the
    API's usual responses. `block_endpoints` and the audit log cover these reads.
    """

    def __init__(self, request: ApiRequest) -> None:
        self._request = request

    async def services(self) -> dict[str, list[str]]:
        """Return the names of the services, each with the tags of its instances."""
        self._request.declare(subjects.of_service(""))
        return cast("dict[str, list[str]]", await self._read(ListServices()))

    async def nodes(self) -> list[Node]:
        self._request.declare(subjects.of_node(""))
        return cast("list[Node]", await self._read(ListNodes()))

    async def instances(self, service: str, *, passing: bool = False) -> list[InstanceHealth]:
        """Return the instances with their nodes and checks. Raises `PermissionDenied`."""
        self._request.declare(subjects.of_service(service))
        (await self._request.agent.rights()).validate("service", service, "read")
        query = ServiceHealth(name=service, passing_only=passing)
        return cast("list[InstanceHealth]", await self._read(query))

    async def _read(self, query: Query) -> object:
        result = await self._request.agent.read(query, self._request.options)
        return accepted(result.value)
