"""The hooks that 2.0 has removed, with the advice for a plugin that still uses one."""

from __future__ import annotations

from registry import hooks

#: By hook: the types of `registry.hooks` that went with it, and what to use instead.
_REMOVED = {
    "registry_auth_methods": (
        ("AuthMethod", "Identity"),
        "use registry_login_types, which gives a client an ACL token",
    ),
    "registry_dns_filters": (
        ("DnsFilter", "DnsQuestion", "DnsAnswer"),
        "use a prepared query, which selects and sorts instances",
    ),
    "registry_http_middleware": (
        ("HttpMiddleware", "HttpCall", "HttpResponse", "AccessDenied"),
        "use access control or registry_kv_validators to refuse requests, and the audit log to "
        "record them",
    ),
    "registry_metrics_sinks": (
        ("MetricsSink", "Metric"),
        "read /v1/agent/metrics, or set telemetry.statsd_address",
    ),
}


def removal_text(name: str) -> str | None:
    """Return the advice for a removed hook or one of its types; None for any other name."""
    for hook, (types, advice) in _REMOVED.items():
        if name == hook or name in types:
            return f"the hook {hook} was removed in 2.0; {advice}"
    return None


def import_error_text(error: BaseException | None) -> str | None:
    """Return the advice if the import of a plugin has failed for the type of a removed hook."""
    if isinstance(error, AttributeError) and error.obj is hooks:
        return removal_text(error.name or "")
    if isinstance(error, ImportError) and error.name == hooks.__name__:
        # Before Python 3.12, the name is only in the text: "cannot import name 'Metric' from …".
        return removal_text(str(error).partition("'")[2].partition("'")[0])
    return None
