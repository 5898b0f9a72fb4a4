"""Runs an agent whose limits are so small that churn reaches them within minutes.

    python -m support.soak.small_limits python -m registry agent …

`CONFIG` has the limits that are settings, and `CONSTANTS` the others. Some constants decide what
the replicated state contains, so all servers of a cluster must start in this way.
"""

import sys
from importlib import import_module

from registry.__main__ import main
from support import DIRECTORY

PYTHON = ("env", f"PYTHONPATH={DIRECTORY}", sys.executable)
#: For `Host.prefix`.
PREFIX = (*PYTHON, "-m", __name__)

CONFIG = {
    "storage_cache_mb": 4,
    "raft_snapshot_threshold": 512,
    "raft_snapshot_interval": "5s",
    "raft_trailing_logs": 256,
    "kv_versions": {"prefixes": ["soak/"], "bytes_max": 1 << 20},
    "performance": {
        "raft_multiplier": 10,  # a busy machine must not cause elections
        "response_cache_mb": 1,
        "view_cache_mb": 1,
    },
}

CONSTANTS: dict[str, dict[str, object]] = {
    "acl.usage": {"PERMISSIONS_MAX": 200},
    "agent.acl.resolver": {"CACHED_MAX": 32},
    # A client that changes its server takes its views along, which would look like growth there.
    "agent.client_backend": {"REBALANCE_S": (86_400.0, 86_400.0)},
    "agent.process.collector": {"FULL_INTERVAL_S": 60.0},
    "agent.telemetry.metrics": {"RECENT_VALUES": 16},
    "agent.views.remote": {"_TERMS_MAX": 32},
    "features.appconfig.store.retention": {"STORED_BYTES_MAX": 1 << 20},
    "features.appconfig.serve.agent_reads": {"CACHE_BYTES_MAX": 256 << 10},
    "features.appconfig.serve.report_outbox": {"KEPT_S": 60.0},
    "features.console.state.availability": {"REMOVALS_MAX": 100},
    "features.dns.answerer": {"REPLY_BYTES_MAX": 32 << 10},
    "features.timeline.storage": {"BUDGETS": {}, "_BUDGET": 64, "_RATE_SLOTS": 128},
    "http.cache.table": {"_RESPONSE_BYTES": 32 << 10},  # so the smallest cache has 32 entries
    "http.endpoints.misdirected": {"_REMEMBERED_MAX": 32},
    "server.acl.authorizer": {"TOKENS_MAX": 32},
    "server.cluster.autopilot": {"SAMPLES_MAX": 60},
    "state.kv": {"TOMBSTONE_TTL_MS": 30_000},
    "state.lists.memory": {"BYTES_MAX": 512 << 10},
    "state.lists.written": {"KEYS_MAX": 200},
    "state.recent_changes": {"ROWS_MAX": 200, "KEY_ROWS_MAX": 200},
    "state.subjects": {"ROWS_MAX": 1024},
}


def shrink() -> None:
    """Set `CONSTANTS`. Raises AttributeError if one of them no longer exists."""
    for module_name, values in CONSTANTS.items():
        module = import_module(f"registry.{module_name}")
        for name, value in values.items():
            getattr(module, name)
            setattr(module, name, value)


def run_agent() -> int:
    """Run the agent that the command line describes, and return its exit status."""
    del sys.argv[1 : sys.argv.index("agent")]
    shrink()
    return main()


if __name__ == "__main__":
    sys.exit(run_agent())
