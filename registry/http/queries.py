"""The query parameters of the core's reads, for the routes of plugins.

    @api_endpoint
    async def handler(request: ApiRequest) -> ApiResponse:
        options = read_options(request)  # ?index, ?wait, ?stale, ?dc …, as in all reads
        keys = caller_api(request).kv.keys("config/")
        result = await keys.fetch(index=options.min_index, wait_s=options.wait_ms / 1000)
        return json_response(result.value, result)

`READ` describes the parameters of `read_options`, for the `operations` of a route. With them, or
without any `operations`, the client's API follows `?dc=`, `?stale` and `?consistent`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from registry.errors import NoLeader
from registry.http.api import ApiRequest, HttpError
from registry.http.endpoints.health import PASSING
from registry.http.operations import INDEX_HEADERS
from registry.http.params import CONSISTENCY, DATACENTER, FILTER, NODE_META, READ, TAG
from registry.http.plugin_routes import on_agent_loop
from registry.http.reads import apply_filter, filter_of, node_meta
from registry.http.schemas.catalog_objects import InstanceObject, instance_object
from registry.http.targets import parse_options
from registry.plugin_api import Api
from registry.server.reading.filters import Predicate
from registry.state.base import ReadOptions
from registry.state.catalog.health import is_passing
from registry.state.catalog.lookup import has_meta, has_tags
from registry.values.catalog import InstanceHealth

__all__ = ["INDEX_HEADERS", "INSTANCE_CHOICE", "READ", "InstanceChoice", "read_options"]

#: The parameters of `InstanceChoice`, for the `operations` of a route.
INSTANCE_CHOICE = (DATACENTER, *CONSISTENCY, TAG, NODE_META, PASSING, FILTER)


def read_options(request: ApiRequest) -> ReadOptions:
    """Return the read options of the request. Raise `HttpError` if they are invalid."""
    if DATACENTER.of(request) not in ("", request.agent.datacenter):
        raise HttpError(500, "?dc= needs READ among the parameters of this route's operation")
    return parse_options(request)


@dataclass(frozen=True, slots=True)
class InstanceChoice:
    """The instances that a request selects, with the parameters of `/v1/health/service/`."""

    tags: Sequence[str]
    node_meta: dict[str, str]
    passing: bool
    fits: Predicate | None

    @classmethod
    async def of(cls, request: ApiRequest) -> InstanceChoice:
        """Raise `HttpError` if a parameter is invalid."""
        fits = await on_agent_loop(request, filter_of(request, InstanceObject))
        return cls(TAG.of(request), node_meta(request), bool(PASSING.of(request)), fits)

    async def instances(self, api: Api, service: str) -> Sequence[InstanceHealth]:
        """Raise `NoLeader` rather than return a part: a client keeps its list after an error."""
        found = await api.health.service(
            service, passing=self.passing, tags=self.tags, node_meta=self.node_meta
        ).fetch()
        if found.is_partial:
            raise NoLeader
        return self._fitting(found.value)

    def among(self, instances: Iterable[InstanceHealth]) -> Sequence[InstanceHealth]:
        """Select from instances that were read without conditions: `api.health.instances()`."""
        tags = tuple(self.tags) or None
        return self._fitting(
            [
                each
                for each in instances
                if has_tags(each.service.tags, tags)
                and has_meta(each.node.meta, self.node_meta)
                and (not self.passing or is_passing(each))
            ]
        )

    def _fitting(self, found: Sequence[InstanceHealth]) -> Sequence[InstanceHealth]:
        if self.fits is None:
            return found
        return [each for each in found if apply_filter(self.fits, [instance_object(each)])]
