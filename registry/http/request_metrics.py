"""The metrics of HTTP requests. They are named by route and never by path, so they are bounded."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

from registry.agent.facade import AgentFacade

#: Methods with a metric of their own. The parser knows dozens more.
_TIMED_METHODS = frozenset(("GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH"))

#: The routes that also count their calls, successes and errors.
_COUNTED = {
    "/v1/catalog/register": "catalog_register",
    "/v1/catalog/deregister": "catalog_deregister",
    "/v1/catalog/datacenters": "catalog_datacenters",
    "/v1/catalog/nodes": "catalog_nodes",
    "/v1/catalog/services": "catalog_services",
    "/v1/catalog/service/": "catalog_service_nodes",
    "/v1/catalog/node/": "catalog_node_services",
    "/v1/catalog/node-services/": "catalog_node_service_list",
}


class RequestMetrics:
    def __init__(self, agent: AgentFacade) -> None:
        self._metrics, self._node = agent.metrics, agent.node_name
        self._has_old_names = not agent.config.telemetry.disable_compat_1_9
        self._timer = cache(self._make_timer)

    def timer(self, method: str, pattern: str, status: int = 200) -> Callable[[float], None]:
        """Return the function that records the milliseconds of one request."""
        return self._timer(method if method in _TIMED_METHODS else "OTHER", pattern, status < 400)

    def _make_timer(self, method: str, pattern: str, succeeded: bool) -> Callable[[float], None]:
        metrics, parts = self._metrics, pattern[1:].split("/")
        timer = metrics.timer("api.http", method=method, path="_".join(parts))
        if self._has_old_names:  # `http.GET.v1.kv._`: an underscore replaces the argument
            old_name = ".".join(["http", method, *(part or "_" for part in parts)])
            timer.names.append(metrics.series(old_name))
        if (name := _COUNTED.get(pattern)) is None:
            return timer.add
        outcome = "client.api.success" if succeeded else "client.rpc.error"
        count = metrics.counter(f"client.api.{name}", node=self._node).add
        count_outcome = metrics.counter(f"{outcome}.{name}", node=self._node).add

        def record(took_ms: float) -> None:
            timer.add(took_ms)
            count(1)
            count_outcome(1)

        return record
