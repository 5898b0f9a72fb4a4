"""The metrics of this feature, for the reference in the manual."""

from registry.values.telemetry.metric_specs import gauge

METRICS = (
    gauge(
        "state.config_entries",
        "entries",
        "Configuration entries; on servers.",
        "datacenter",
        "kind",
    ),
)
