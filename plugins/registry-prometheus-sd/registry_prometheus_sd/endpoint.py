"""`GET /v1/prometheus/sd`: reads the services with the client's permissions, and converts them.

Every request reads each service from the agent's views, which outlast the servers. The
conversion is cached as long as the instances of the service stay the same.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Sequence

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from registry.errors import PermissionDenied, TokenNotFound
from registry.http.api import ApiRequest
from registry.http.operations import ErrorResponse, Operation, Parameter, SuccessResponse
from registry.http.queries import INSTANCE_CHOICE, InstanceChoice
from registry.plugin_api import Api
from registry.values.bounded_dict import BoundedDict
from registry.values.catalog import InstanceHealth

from .targets import target_group

PATH = "/v1/prometheus/sd"

#: Maximum number of concurrent reads for one request.
CONCURRENT_MAX = 16

#: Maximum size of the cached targets, and the memory around those of one service.
CACHED_BYTES_MAX, _ENTRY_BYTES = 32 << 20, 1000

OPERATION = Operation(
    summary="List instances of services as targets of Prometheus",
    about="In the format of `http_sd_configs`, with the labels of `consul_sd_configs`.",
    parameters=(
        Parameter("service", "Only this service; default: all.", repeated=True),
        *INSTANCE_CHOICE,
    ),
    responses=(SuccessResponse({"type": "array"}, "Groups of targets"),),
    errors=(
        ErrorResponse(400, "…"),
        ErrorResponse(403, "…"),
        ErrorResponse(500, "…"),
        ErrorResponse(503, "…"),
    ),
)


class Endpoint:
    """The handler and its cache. Use it only on the plugin's event loop."""

    def __init__(self) -> None:
        #: Target groups by a digest of their instances, so clients with any permissions can share
        #: them.
        self._cache = BoundedDict[bytes, tuple[msgspec.Raw, ...]](CACHED_BYTES_MAX)
        #: Number of conversions, that is, cache misses.
        self.conversions = 0

    async def serve(self, request: Request) -> Response:
        separator: str = request.state.context.settings.tag_separator
        api: Api = request.state.api
        asked: ApiRequest = request.state.api_request
        choice = await InstanceChoice.of(asked)
        names = await _names(api, set(asked.query.get_all("service")), set(choice.tags))
        groups: list[msgspec.Raw] = []
        for start in range(0, len(names), CONCURRENT_MAX):
            reads = (
                _instances(api, choice, name) for name in names[start : start + CONCURRENT_MAX]
            )
            try:
                async with asyncio.TaskGroup() as group:
                    found = list(map(group.create_task, reads))
            except ExceptionGroup as errors:
                raise errors.exceptions[0] from None
            groups += (each for task in found for each in self._groups(task.result(), separator))
        return Response(msgspec.json.encode(groups), media_type="application/json")

    def _groups(
        self, instances: Sequence[InstanceHealth], separator: str
    ) -> tuple[msgspec.Raw, ...]:
        content = msgspec.msgpack.encode((instances, separator))
        digest = hashlib.blake2b(content, digest_size=16).digest()
        if (groups := self._cache.use(digest)) is None:
            targets = (target_group(each, separator) for each in instances)
            groups = tuple(msgspec.Raw(msgspec.json.encode(each)) for each in targets)
            self.conversions += 1
            self._cache.put(digest, groups, _ENTRY_BYTES + sum(map(len, groups)))
        return groups


async def _names(api: Api, named: set[str], tags: set[str]) -> list[str]:
    """Return the services to read, in order: those that are named, or else all with the tags."""
    if 0 < len(named) <= CONCURRENT_MAX:
        return sorted(named - {""})
    known = [name for name, has in (await api.catalog.services()).items() if tags <= set(has)]
    if not named:
        return sorted(known)
    # Each name costs a read, so leave out those that a caller has made up.
    folded = set(map(str.lower, known))
    return sorted(name for name in named if name.lower() in folded)


async def _instances(api: Api, choice: InstanceChoice, name: str) -> Sequence[InstanceHealth]:
    """Like `/v1/health/service/`, return no instances of a service that is hidden."""
    try:
        return await choice.instances(api, name)
    except TokenNotFound:
        raise
    except PermissionDenied:
        return ()
