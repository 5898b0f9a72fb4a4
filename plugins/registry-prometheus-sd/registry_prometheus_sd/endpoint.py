"""`GET /v1/prometheus/sd`: reads the services with the client's permissions, and converts them.

Every request reads the instances from the agent's views, which outlast the servers. The
conversion is cached as long as the instances of the service stay the same.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Sequence
from itertools import groupby

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from registry.errors import PermissionDenied, TokenNotFound
from registry.http.api import ApiRequest
from registry.http.operations import ErrorResponse, Operation, Parameter, SuccessResponse
from registry.http.queries import INSTANCE_CHOICE, InstanceChoice
from registry.plugin_api import Api
from registry.runtime.tasks import task_group
from registry.values.bounded_dict import BoundedDict
from registry.values.catalog import InstanceHealth

from .targets import target_group

PATH = "/v1/prometheus/sd"

#: Up to this many named services are read one by one, at the same time.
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
        named = set(asked.query.get_all("service"))
        read = _named_services if 0 < len(named) <= CONCURRENT_MAX else _all_services
        groups: list[msgspec.Raw] = []
        async for instances in read(api, choice, named):
            groups += self._groups(instances, separator)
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


async def _named_services(
    api: Api, choice: InstanceChoice, named: set[str]
) -> AsyncIterator[Sequence[InstanceHealth]]:
    """Yield the instances of each of a few services, without reading the whole catalog."""
    reads = (_instances(api, choice, name) for name in sorted(named - {""}))
    async with task_group() as group:
        found = list(map(group.create_task, reads))
    for task in found:
        yield task.result()


async def _all_services(
    api: Api, choice: InstanceChoice, named: set[str]
) -> AsyncIterator[Sequence[InstanceHealth]]:
    """Yield the instances of each service, or of each that is named, from one read."""
    wanted = set(map(str.lower, named))
    found = await api.health.instances()
    for name, instances in groupby(found, lambda each: each.service.name.lower()):
        if not wanted or name in wanted:
            yield choice.among(instances)
            await asyncio.sleep(0)  # other requests go on during a long list


async def _instances(api: Api, choice: InstanceChoice, name: str) -> Sequence[InstanceHealth]:
    """Like `/v1/health/service/`, return no instances of a service that is hidden."""
    try:
        return await choice.instances(api, name)
    except TokenNotFound:
        raise
    except PermissionDenied:
        return ()
