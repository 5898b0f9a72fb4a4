"""The tasks of the agent's metrics: the slow collectors, and the sinks of the configuration."""

from __future__ import annotations

import asyncio
from functools import partial

from registry.agent.gossip.pools import Pools
from registry.agent.telemetry.metrics import Metrics
from registry.agent.telemetry.slow_collector import SlowCollector
from registry.agent.telemetry.statsd import configured_sinks
from registry.config.values import AgentConfig
from registry.membership.shell.pool import GossipPool
from registry.runtime.supervisor import supervise
from registry.runtime.tasks import task_group


async def report(config: AgentConfig, metrics: Metrics) -> None:
    """Run the slow collectors and push metrics to the configured sinks, until cancelled."""
    async with task_group() as group:
        for collector in metrics.slow_collectors:
            group.create_task(supervise(collector.run))
        if config.telemetry.pushes:
            for sink in configured_sinks(config.telemetry, metrics):
                group.create_task(supervise(sink.run))


def add_collectors(config: AgentConfig, pools: Pools, metrics: Metrics) -> None:
    """Add the gauges that every agent has. Call this before `report`."""
    metrics.collectors += [partial(_measure_pool, pool) for pool in (pools.lan, pools.wan) if pool]
    # Servers always measure their disk, whatever the setting, because a full disk stops them.
    if config.telemetry.enable_host_metrics or (config.server and config.data_dir):
        _collect_host_metrics(config, metrics)


def _measure_pool(pool: GossipPool, metrics: Metrics) -> None:
    statistics = pool.statistics()
    network = pool.settings.label
    metrics.gauge("memberlist.health.score", statistics["health_score"], network=network)
    for queue in ("Intent", "Event", "Query"):
        metrics.sample(f"serf.queue.{queue}", statistics[f"{queue.lower()}_queue"], network=network)


def _collect_host_metrics(config: AgentConfig, metrics: Metrics) -> None:
    from registry.agent.telemetry.host import HostMeter  # loads psutil

    meter = HostMeter(config.data_dir or "/")
    gauges = meter.measure if config.telemetry.enable_host_metrics else meter.measure_disk

    async def measure() -> None:
        for name, value, labels in await asyncio.to_thread(gauges):
            metrics.gauge(name, value, **labels)

    metrics.slow_collectors.append(SlowCollector(measure))
