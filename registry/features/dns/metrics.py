"""The metrics of this feature, for the reference in the manual."""

from registry.values.telemetry.metric_specs import counter, timer

METRICS = (
    timer("dns.domain_query", "A DNS query for a name.", "node"),
    timer("dns.ptr_query", "A reverse lookup.", "node"),
    counter("dns.stale_queries", "queries", "Answers from data that may be over 5 s old."),
)
