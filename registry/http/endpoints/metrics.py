"""The agent's metrics: as JSON, as a stream of JSON, and in the text format of Prometheus."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any, TypedDict

import msgspec

from registry.agent.caller import Caller
from registry.agent.telemetry.metrics import INTERVAL_S, Hides, Metrics
from registry.agent.telemetry.prometheus import CONTENT_TYPE, render, render_process
from registry.http.api import JSON_TYPE, ApiRequest, ApiResponse, Routes, json_response
from registry.http.operations import (
    OWN_NODE,
    PLAIN_TEXT,
    ErrorResponse,
    Parameter,
    Requires,
    SuccessResponse,
    one_of,
)
from registry.http.subjects import of_paths
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.fairness.priority import Priority
from registry.runtime.pacing.admission import running_lanes
from registry.state.acl.declarations import hides_name

routes = Routes()

_PATH = "/v1/agent/metrics"
_AGENT_READ = Requires("agent", OWN_NODE, "read")
_FORMAT = Parameter("format", "`prometheus` for Prometheus's text format.", one_of("prometheus"))
_NO_PROMETHEUS = ErrorResponse(
    415, "Prometheus is not enabled since its retention time is not positive"
)

PROMETHEUS_TYPES = ("application/openmetrics-text", "text/plain; version=0.0.4")


class MetricsObject(TypedDict):
    """The metrics of one interval.

    Each has `Name` and `Labels`. A gauge has a `Value`; the other kinds have aggregated values.
    """

    Timestamp: str
    Gauges: list[dict[str, Any]]
    Points: list[dict[str, Any]]
    Counters: list[dict[str, Any]]
    Samples: list[dict[str, Any]]


@routes.get(_PATH, _FORMAT, SuccessResponse(MetricsObject), PLAIN_TEXT, _NO_PROMETHEUS, _AGENT_READ)
async def metrics(request: ApiRequest) -> ApiResponse:
    """Return the metrics of the last interval."""
    agent = request.agent
    if not _wants_prometheus(request):
        await agent.metrics.refresh()
        hides = await _hidden(request.caller)
        await _before_rendering()
        return json_response(agent.metrics.summary(hides))
    if agent.config.telemetry.prometheus_retention_time_ns <= 0:
        raise _NO_PROMETHEUS.error()
    return await _prometheus_response(request.caller)


def _wants_prometheus(request: ApiRequest) -> bool:
    if _FORMAT.of(request) == "prometheus":
        return True
    accepted = request.headers.get("accept", "").replace(
        "text/plain;version", "text/plain; version"
    )
    return any(kind in accepted for kind in PROMETHEUS_TYPES)


@routes.get("/metrics", PLAIN_TEXT, _AGENT_READ)
async def prometheus_metrics(request: ApiRequest) -> ApiResponse:
    """Return the metrics since the start for Prometheus. This needs no configuration."""
    request.declare(of_paths(_PATH))
    return await _prometheus_response(request.caller)


async def _hidden(caller: Caller) -> Hides | None:
    """Return a predicate on a gauge's labels: whether they name a service hidden from the token."""
    permissions = await caller.permissions()
    if not permissions.hides_some("service"):
        return None
    return lambda it: "service" in it and hides_name(permissions, "service", it["service"])


async def _prometheus_response(caller: Caller) -> ApiResponse:
    metrics = caller.agent.metrics
    hides = await _hidden(caller)
    process, _ = await asyncio.gather(asyncio.to_thread(_process_text), metrics.refresh())
    await _before_rendering()
    return ApiResponse(200, (render(metrics, hides) + process).encode(), CONTENT_TYPE)


async def _before_rendering() -> None:
    """Wait for a turn, so that concurrent scrapes do not all render the metrics at once."""
    await running_lanes()[Priority.NORMAL].wait_for_slice((current_caller.get(), "metrics"))


def _process_text() -> str:
    from registry.agent.telemetry.host import measure_process  # loads psutil, in this thread

    return render_process(measure_process())


@routes.get(f"{_PATH}/stream", SuccessResponse(MetricsObject), _AGENT_READ)
async def stream_metrics(request: ApiRequest) -> ApiResponse:
    """Send the metrics of each interval as one line when it ends, until the client disconnects."""
    intervals = _intervals(request.agent.metrics, await _hidden(request.caller))
    return ApiResponse(200, content_type=JSON_TYPE, stream=intervals, is_feed=True)


async def _intervals(metrics: Metrics, hides: Hides | None) -> AsyncIterator[bytes]:
    interval = metrics.current()
    while True:
        await asyncio.sleep(min(INTERVAL_S, interval.start_s + INTERVAL_S - metrics.clock()))
        if metrics.current() is not interval:  # a timer may fire early
            interval = metrics.current()
            await metrics.refresh()
            yield msgspec.json.encode(metrics.summary(hides)) + b"\n"
