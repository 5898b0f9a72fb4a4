"""Fields of requests and files for features that this registry does not have.

Newer clients send these fields with every request, mostly empty. An empty field is accepted. A
field with a value is rejected, and the error names the feature. All data is in the namespace and
the partition "default", so this name is accepted, too.
"""

from collections.abc import Mapping
from typing import Any, Final

DEFAULT_SCOPE: Final = "default"

_MESH: Final = "the service mesh is not part of this registry"
_PEERING: Final = "cluster peering is not part of this registry"

#: Why a field is rejected, by its name in lower case without underscores.
_REASONS: Final[Mapping[str, str]] = {
    "ai": "descriptions of AI services are not part of this registry",
    "exposedport": _MESH,
    "namespace": "Namespaces are a Consul Enterprise feature",
    "namespacerules": "Namespaces are a Consul Enterprise feature",
    "partition": "Partitions are a Consul Enterprise feature",
    "peer": _PEERING,
    "peername": _PEERING,
    "samenessgroup": "Sameness groups are a Consul Enterprise feature",
    "sessionname": "checks that follow a session are not part of this registry",
}


def is_absent(name: str, value: Any) -> bool:
    """Whether a field can be ignored, because it is for an unsupported feature and is empty."""
    name = _folded(name)
    is_default = value == DEFAULT_SCOPE and name in ("namespace", "partition")
    return is_default or (name in _REASONS and is_empty(value))


def absence_reason(name: str) -> str:
    """Text to append to an "unknown field" error: " - " and the reason, or "" if none is known."""
    reason = _REASONS.get(_folded(name))
    return f" - {reason}" if reason else ""


def _folded(name: str) -> str:
    return name.casefold().replace("_", "")


def is_empty(value: Any) -> bool:
    """True for null, false, zero, "", and collections that hold only such values."""
    if isinstance(value, Mapping):
        return all(map(is_empty, value.values()))
    if isinstance(value, list):
        return all(map(is_empty, value))
    return not value
