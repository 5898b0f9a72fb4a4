"""The metrics of this feature, for the reference in the manual."""

from registry.values.telemetry.metric_specs import counter, gauge

METRICS = (
    counter("release.rollouts", "releases", "Rollouts that ended, by their last state.", "result"),
    gauge("release.running", "releases", "Rollouts that have not ended.", "datacenter"),
    gauge(
        "release.held",
        "releases",
        "Rollouts that wait for a judge, unless they are paused.",
        "datacenter",
    ),
    gauge(
        "release.last_taken_back",
        "seconds",
        "When a rollout last rolled its release back by itself, since 1970; or 0.",
        "datacenter",
    ),
)
