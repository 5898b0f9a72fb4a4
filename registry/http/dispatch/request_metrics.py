"""The metrics of HTTP requests. They are named by route, not by path, to limit their number."""

from collections.abc import Callable

from registry.agent.facade import AgentFacade

#: Most request timers that are cached, because a client can send any method to any route.
TIMERS_MAX = 1024

#: Methods that get their own metric. All other methods are counted as "OTHER".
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


def request_timer(
    agent: AgentFacade, method: str, pattern: str, succeeded: bool
) -> Callable[[float], None]:
    """Return a function that records a request's duration, in ms, in the metrics of this route."""
    method = method if method in _TIMED_METHODS else "OTHER"
    metrics = agent.metrics
    parts = pattern[1:].split("/")
    timer = metrics.timer("api.http", method=method, path="_".join(parts))
    if not agent.config.telemetry.disable_compat_1_9:
        # The legacy name, such as `http.GET.v1.kv._`, where `_` stands for the key.
        old_name = ".".join(["http", method, *(part or "_" for part in parts)])
        timer.names.append(metrics.series(old_name))
    if (name := _COUNTED.get(pattern)) is None:
        return timer.add
    outcome = "client.api.success" if succeeded else "client.rpc.error"
    count = metrics.counter(f"client.api.{name}", node=agent.node_name).add
    count_outcome = metrics.counter(f"{outcome}.{name}", node=agent.node_name).add

    def record(took_ms: float) -> None:
        timer.add(took_ms)
        count(1)
        count_outcome(1)

    return record
