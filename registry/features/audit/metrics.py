"""The metrics of this feature, for the reference in the manual."""

from registry.values.telemetry.metric_specs import counter

METRICS = (counter("audit.lost", "entries", "Audit entries that were not written.", "sink"),)
