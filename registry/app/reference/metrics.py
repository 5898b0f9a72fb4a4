"""The reference of the metrics, from the tables of the core and of the features."""

from collections.abc import Sequence

from registry import builtins
from registry.agent.extensions import agent_hook
from registry.agent.telemetry import specs
from registry.app.reference.markdown import blocks, table
from registry.config.values import AgentConfig
from registry.values.telemetry.metric_specs import MetricSpec


def sections() -> dict[str, Sequence[MetricSpec]]:
    """Return all metrics, grouped by their heading on the reference page."""
    builtins.register_state()
    extensions = builtins.from_all_features(agent_hook, AgentConfig())
    features = [spec for each in extensions for spec in each.metrics]
    return {
        "Every agent": specs.AGENT,
        "Servers": specs.SERVER,
        "The leader": (*specs.LEADER, *specs.command_timers()),
        "Servers on a log engine": specs.ENGINE,
        "With TLS": specs.TLS,
        "With access control": specs.ACL,
        "DNS and other features": features,
        "Plugins": specs.PLUGINS,
        "Gossip": specs.POOL,
        "The process": specs.PROCESS,
        "The process: only for Prometheus, without the prefix": specs.STANDARD,
        "The disk: on servers, and with `enable_host_metrics`": specs.DISK,
        "The machine: with `enable_host_metrics`": specs.HOST,
    }


def page() -> str:
    header = ("name", "type", "unit", "labels", "meaning")
    return blocks(
        f"## {heading}\n\n{table(header, map(_row, group))}"
        for heading, group in sections().items()
    )


def _row(spec: MetricSpec) -> tuple[str, ...]:
    labels = ", ".join(f"`{label}`" for label in spec.labels)
    return f"`{spec.name}`", spec.kind, spec.unit, labels, spec.meaning
