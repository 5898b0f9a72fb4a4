"""Puts each of our tables in exactly one group, by how the export to Consul treats it."""

from typing import Final


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


#: The tables that the export reads. Each of their records is either written or reported.
READ: Final = _names(
    """index applied restored-indexes kv kv-delays kv-delayed kv-timers kv-releases sessions
    operator coordinates cluster catalog.nodes catalog.services catalog.checks catalog.definitions
    acl-policies acl-roles acl-tokens acl-methods acl-bindings config-entries queries"""
)

#: Tables with user data that Consul cannot store. Each maps to the name of its records and the
#: consequence of losing them, for the report.
LOST: Final = {
    "drains": ("drains", "a drain lasts only until the agent of its instance syncs"),
    "weights": ("weights", "a weight lasts only until the agent of its instance syncs"),
    "leases": ("leases", "their instances stay as they are, until you deregister them"),
    "config-current": (
        "releases",
        "`registry release export` saves their files, but not their overrides and secrets",
    ),
    "config-rollout-activity": ("rollouts", "they end without a result"),
    "plugin-keys": ("data of plugins", "Consul has no plugins"),
    "change-sinks": ("change sinks", "Consul sends them nothing"),
    "authority": ("authorities of auto_encrypt", "Consul makes a new one for its clients"),
}

#: Tables of history, which Consul does not keep. The report only counts their records.
HISTORY: Final = {
    "versions": "earlier versions of keys",
    "catalog.check-history": "histories of checks",
    "availability": "histories of services",
    "timeline": "events of the timeline",
}

#: Tables that are not exported: data derived from the tables above, and our servers' internal
#: state.
BOOKKEEPING: Final = _names(
    """feature-level freeze restore-pieces restore-progress restored-loss
    catalog.node-ids catalog.instances catalog.connect catalog.node-checks catalog.instance-checks
    catalog.checks-service catalog.checks-state
    acl-secrets acl-expiry acl-logins acl-policies-names acl-roles-names acl-binding-ids
    kv-tombstones kv-trees kv-expiry kv-locks session-nodes session-checks session-renewals
    query-names query-templates query-sessions plugin-usage drains.expiries lease-changes
    config-objects config-uses config-releases config-reports config-reporters config-rollouts
    config-rollout-results config-trials config-repositories config-claims config-commits
    config-exemption config-pieces
    versions-status versions-heads versions-values versions-live versions-queue versions-trees
    availability.healthy availability.removals
    times times-last timeline-lanes timeline-folds timeline-rates"""
)
