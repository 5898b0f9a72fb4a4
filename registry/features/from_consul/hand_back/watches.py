"""The watches with which Consul starts. `consul validate` does not look at watches.

This lists what Consul is known to accept, so a new type or key of ours needs no entry.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from registry.state.backup.consul.versions import Version

_COMMON: Final = "type datacenter token handler_type handler args"

#: The types that Consul allows in an agent's files, and their own keys.
_KEYS: Final = {
    "agent_service": "service_id",
    "checks": "stale service state filter",
    "event": "name",
    "key": "stale key",
    "keyprefix": "stale prefix",
    "nodes": "stale filter",
    "service": "stale service tag passingonly filter",
    "services": "stale filter",
}

_FILTER_SINCE: Final = (1, 16, 1)


def unknown_parts(watch: Mapping[str, Any], version: Version) -> Iterator[str]:
    """Yield the type or the keys of a watch, as it was written, that this Consul may not accept.

    Unlike the registry, Consul takes these keys only in lower case, and only with a value.
    """
    kind = watch.get("type")
    if isinstance(kind, str) and kind not in _KEYS:
        yield f"the type {kind}"
        return
    known = f"{_COMMON} {_KEYS.get(str(kind), '')}".split()
    for key, value in watch.items():
        if key == "http_handler_config":
            if watch.get("handler_type") != "http":
                yield f'{key} without "handler_type": "http"'
        elif key not in known or (key == "filter" and version < _FILTER_SINCE):
            yield f"the key {key}"
        elif value in (None, []) or (key == "handler_type" and not value):
            yield f"the empty key {key}"
