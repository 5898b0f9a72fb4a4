"""The tasks of the agent's metrics: the slow collectors, and the sinks of the configuration."""

import asyncio
import threading
from contextlib import suppress
from functools import partial

from registry.agent.gossip.pools import Pools
from registry.agent.telemetry.metrics import Metrics
from registry.agent.telemetry.slow_collector import SlowCollector
from registry.agent.telemetry.statsd import configured_sinks
from registry.config.values import AgentConfig
from registry.membership.shell.pool import GossipPool
from registry.plugins.record import HookEvent
from registry.runtime.supervisor import supervise
from registry.runtime.tasks import task_group
from registry.values.telemetry.publisher import Publisher


async def report(config: AgentConfig, metrics: Metrics) -> None:
    """Run the slow collectors and push metrics to the configured sinks, until cancelled."""
    async with task_group() as group:
        for collector in metrics.slow_collectors:
            group.create_task(supervise(collector.run))
        if config.telemetry.pushes:
            for sink in configured_sinks(config.telemetry, metrics):
                group.create_task(supervise(sink.run))


def count_hook_events(events: Publisher[HookEvent], metrics: Metrics) -> None:
    """Count the calls and failures of hooks on the running event loop.

    Threads call hooks too, for example during a reload, and `Metrics` is not thread-safe.
    """
    loop = asyncio.get_running_loop()
    loop_thread = threading.get_ident()

    def count(event: HookEvent) -> None:
        if threading.get_ident() == loop_thread:
            metrics.count(event.metric, plugin=event.plugin, hook=event.hook)
        else:
            with suppress(RuntimeError):  # the agent has stopped, and its loop is closed
                loop.call_soon_threadsafe(count, event)

    events.subscribe(count)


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
