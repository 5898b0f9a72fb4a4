"""Declares the series that alerts rely on, so that they exist before their first event.

Without them `absent()` would fire, and `increase()` would miss the first election or failure.
"""

from collections.abc import Iterable

from registry.agent.telemetry import specs
from registry.agent.telemetry.metrics import Metrics
from registry.config.values import AgentConfig
from registry.values.telemetry.metric_specs import MetricSpec


def declare_well_known(config: AgentConfig, metrics: Metrics) -> None:
    metrics.collectors.append(
        lambda metrics: metrics.gauge("version", 1, version=config.reported_version, pre_release="")
    )
    metrics.describe((*specs.PREFIXED, *specs.command_timers()))
    _declare(metrics, specs.AGENT)
    has_wan = config.server and config.ports.serf_wan > 0
    for network in ("lan", "wan") if has_wan else ("lan",):
        _declare(metrics, specs.POOL, network=network)
    if config.acl.enabled:
        _declare(metrics, specs.ACL)
    if config.server:
        _declare(metrics, (*specs.SERVER, *specs.LEADER, *specs.command_timers()))
        metrics.declare(["rpc.rate_limit.exceeded"])  # without its labels, as in Consul


def _declare(metrics: Metrics, group: Iterable[MetricSpec], **labels: str) -> None:
    """Declare the counters and summaries whose name and labels are known in advance."""
    known = [each for each in group if each.labels == tuple(labels) and not each.is_pattern]
    counters = [each.name for each in known if each.kind == "counter"]
    metrics.declare(counters, [each.name for each in known if each.kind == "summary"], **labels)
