"""Makes the paths of a configuration absolute, because a plugin may change the directory."""

from collections.abc import Mapping
from typing import Any

from registry.runtime import start_state

#: The keys whose values are paths; `*` stands for any name.
_PATHS = (
    *("data_dir", "log_file", "pid_file", "ui_config.dir", "secrets.key_file", "audit.sink.*.path"),
    *("tls.*.ca_file", "tls.*.ca_path", "tls.*.cert_file", "tls.*.key_file"),
    "release_dir",
)


def with_absolute_paths(values: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the merged keys, with each path as seen from the agent's start directory."""
    for key in _PATHS:
        values = _with_absolute(values, key)
    return values


def _with_absolute(value: Any, key: str) -> Any:
    if not key:
        return start_state.absolute(value)
    first, _, rest = key.partition(".")
    return {
        name: _with_absolute(each, rest) if first in (name, "*") else each
        for name, each in value.items()
    }
