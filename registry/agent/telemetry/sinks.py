"""Sends the agent's metrics to the sinks of plugins, each at its own interval."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

from registry.agent.telemetry.metrics import INTERVAL_S, Metrics
from registry.errors import RegistryError
from registry.hooks import Metric, MetricsSink

logger = logging.getLogger("registry.agent")


async def feed(metrics: Metrics, sink: MetricsSink) -> None:
    """Deliver the metrics of the last interval, again and again until cancelled."""
    while True:
        await asyncio.sleep(max(sink.interval_s, INTERVAL_S))
        await metrics.refresh()
        await deliver(metrics, sink)


async def deliver(metrics: Metrics, sink: MetricsSink) -> None:
    try:
        await sink.deliver(to_metrics(metrics.summary()))
    except RegistryError as error:  # the isolation of the plugin has recorded it
        logger.debug("metrics sink failed: sink=%s error=%s", sink.name, error)


def to_metrics(summary: dict[str, Any]) -> list[Metric]:
    """Convert the series of `Metrics.summary` to the type that plugins receive."""
    gauges = [
        Metric(kind="gauge", name=row["Name"], labels=row["Labels"], value=row["Value"])
        for row in summary["Gauges"]
    ]
    others = [
        Metric(
            kind=kind,
            name=row["Name"],
            labels=row["Labels"],
            count=row["Count"],
            total=row["Sum"],
            lowest=row["Min"],
            highest=row["Max"],
            mean=row["Mean"],
        )
        for kind, table in (("counter", "Counters"), ("sample", "Samples"))
        for row in summary[table]
    ]
    return gauges + others
