"""`GET /v1/prometheus/sd`: requests the services from the agent and converts them to targets.

Every request queries each service, so a response is never older than the agent's data. The
conversion is cached as long as the response for the service stays the same.
"""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import Hashable

import httpx
import msgspec
from starlette.requests import Request
from starlette.responses import Response

from registry.client import key_path
from registry.hooks import PluginContext
from registry.http.api import ApiRequest, HttpError
from registry.http.operations import Answer, Operation, Parameter, Refusal
from registry.values.bounded_dict import BoundedDict

from .settings import Settings
from .targets import target_group

PATH = "/v1/prometheus/sd"

#: Maximum number of concurrent requests to the agent.
CONCURRENT_MAX = 16

#: Maximum size of the cached targets, and the memory around those of one service.
CACHED_BYTES_MAX, _ENTRY_BYTES = 32 << 20, 1000

#: Parameters that are passed on to the API.
PASSED_ON = ("tag", "node-meta", "filter", "passing", "stale", "consistent")
TOKEN_HEADERS = ("x-consul-token", "authorization")

OPERATION = Operation(
    summary="List instances of services as targets of Prometheus",
    about="In the format of `http_sd_configs`, with the labels of `consul_sd_configs`.",
    parameters=(
        Parameter("service", "Only this service; default: all.", repeated=True),
        Parameter(
            "tag", "Only instances with this tag, or with all of several tags.", repeated=True
        ),
        Parameter("node-meta", "Only nodes with this metadata, `key:value`.", repeated=True),
        Parameter("filter", "Only instances that match this expression."),
        Parameter("passing", "Only instances with all checks passing."),
        Parameter("dc", "The datacenter to query."),
        Parameter("stale", "Allow any server to answer, possibly with old data."),
        Parameter("consistent", "The leader first confirms its leadership."),
    ),
    answers=(Answer({"type": "array"}, "Groups of targets"),),
    refusals=(Refusal(400, "…"), Refusal(403, "…"), Refusal(500, "…"), Refusal(503, "…")),
)


class CachedTargets(msgspec.Struct, frozen=True):
    """The converted targets of a service, valid for one index."""

    index: str
    until: float
    groups: tuple[msgspec.Raw, ...]


class Endpoint:
    """The handler and its cache. Use it only on the plugin's event loop."""

    def __init__(self) -> None:
        self._context: PluginContext | None = None
        self._cache = BoundedDict[Hashable, CachedTargets](CACHED_BYTES_MAX)
        self._request_slots = asyncio.Semaphore(CONCURRENT_MAX)
        #: Number of conversions, that is, cache misses.
        self.conversions = 0

    def configure(self, context: PluginContext) -> None:
        """Use the current settings, and clear the cache."""
        self._context = context
        self._cache = BoundedDict(CACHED_BYTES_MAX)

    async def serve(self, request: Request) -> Response:
        if self._context is None:
            raise HttpError(503, "prometheus-sd: the agent is starting")
        api: ApiRequest = request.state.api_request
        search = _Search(self._context, api)
        names = sorted(set(api.query.get_all("service"))) or await search.services()
        if len(names) > CONCURRENT_MAX and "service" in api.query:
            # Each name costs a request, so leave out those that a caller has made up.
            known = {name.lower() for name in await search.services()}
            names = [name for name in names if name.lower() in known]
        try:
            async with asyncio.TaskGroup() as group:
                found = [group.create_task(self._groups(search, name)) for name in names if name]
        except ExceptionGroup as problems:
            raise problems.exceptions[0] from None
        groups = [each for task in found for each in task.result()]
        return Response(msgspec.json.encode(groups), media_type="application/json")

    async def _groups(self, search: _Search, service: str) -> tuple[msgspec.Raw, ...]:
        async with search.slots, self._request_slots:
            index, body = await search.get(key_path("/v1/health/service", service))
        key, now = (service, search.key), time.monotonic()
        # The same index has other instances after the rights of the token have changed.
        index += hashlib.blake2b(body, digest_size=16).hexdigest()
        cached = self._cache.use(key)
        if cached is None or cached.index != index or now >= cached.until:
            settings: Settings = search.context.settings
            cached = CachedTargets(
                index, now + settings.cache_s, _convert(body, settings.tag_separator)
            )
            self.conversions += 1
            size_bytes = _ENTRY_BYTES + 4 * len(service) + sum(map(len, cached.groups))
            self._cache.put(key, cached, size_bytes)
        return cached.groups


class _Search:
    """The parameters of one request, and its requests to the agent."""

    def __init__(self, context: PluginContext, request: ApiRequest) -> None:
        query = request.query
        self.context = context
        #: A request with thousands of services must not queue them all before other requests.
        self.slots = asyncio.Semaphore(CONCURRENT_MAX)
        self._dc = [("dc", value) for value in query.get_all("dc")[:1]]
        self._tags = set(query.get_all("tag"))
        self._parameters = [
            *self._dc,
            *((name, value) for name in PASSED_ON for value in query.get_all(name)),
        ]
        self._headers = {
            name: request.headers[name] for name in TOKEN_HEADERS if name in request.headers
        }
        if token := query.get("token"):
            self._headers["x-consul-token"] = token
        #: A digest of everything that can make the response for the same service differ.
        self.key = hashlib.blake2b(repr((self._parameters, self._headers)).encode()).digest()

    async def services(self) -> list[str]:
        """Return the names of all services with the requested tags."""
        _, body = await self._ask("/v1/catalog/services", self._dc)
        found = msgspec.json.decode(body, type=dict[str, list[str]])
        return sorted(name for name, tags in found.items() if self._tags <= set(tags))

    async def get(self, path: str) -> tuple[str, bytes]:
        return await self._ask(path, self._parameters)

    async def _ask(self, path: str, parameters: list[tuple[str, str]]) -> tuple[str, bytes]:
        """Return the index and the body of a response.

        Raises `HttpError` with the error text of the API.
        """
        try:
            answer = await self.context.client.get(
                path, params=httpx.QueryParams(tuple(parameters)), headers=self._headers
            )
        except httpx.InvalidURL as error:
            raise HttpError(400, f"prometheus-sd: cannot ask for this service: {error}") from error
        except httpx.HTTPError as problem:
            reason = str(problem) or type(problem).__name__
            raise HttpError(503, f"prometheus-sd: the agent does not answer: {reason}") from problem
        if not answer.is_success:
            raise HttpError(answer.status_code, answer.text)
        return answer.headers.get("x-consul-index", ""), answer.content


def _convert(body: bytes, separator: str) -> tuple[msgspec.Raw, ...]:
    return tuple(
        msgspec.Raw(msgspec.json.encode(target_group(instance, separator)))
        for instance in msgspec.json.decode(body)
    )
