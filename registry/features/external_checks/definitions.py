"""Which definitions in the catalog a prober can run, and how."""

from urllib.parse import urlsplit

import msgspec

from registry.config.definition_rules import CHECK_INTERVAL_NS_MIN
from registry.values.catalog import NO_DEFINITION, Check, CheckSpec
from registry.values.definitions import CheckDefinition
from registry.values.text.durations import SECOND

INTERVAL_NS_DEFAULT = 10 * SECOND
#: The longest timeout of a check. Each running probe holds one of the agent's file descriptors.
TIMEOUT_NS_MAX = 30 * SECOND
#: The size limit for a definition with its notes, since each new status writes both to the log.
SIZE_BYTES_MAX = 16 << 10

_KINDS = ("http", "tcp", "grpc")
_OTHER_KINDS = (
    *("script_args", "docker_container_id", "os_service", "udp", "h2ping"),
    *("ttl_ns", "alias_node", "alias_service"),
)
_COPIED = [
    name
    for name in CheckSpec.__struct_fields__
    if name in CheckDefinition.__struct_fields__ and name not in _OTHER_KINDS
]


def has_kind(spec: CheckSpec) -> bool:
    """Whether the definition specifies a type of check, such as HTTP, TCP or TTL."""
    return spec != NO_DEFINITION and any(getattr(spec, name) for name in _KINDS + _OTHER_KINDS)


def definition_error(check: Check) -> str | None:
    """Return why no prober can run a check, or None."""
    spec = check.definition
    if any(getattr(spec, name) for name in _OTHER_KINDS):
        return "only HTTP, TCP and gRPC checks run without an agent"
    if sum(bool(getattr(spec, name)) for name in _KINDS) != 1:
        return "its definition must have only one of HTTP, TCP and GRPC"
    if len(msgspec.msgpack.encode((spec, check.notes))) > SIZE_BYTES_MAX:
        return f"its definition and notes have more than {SIZE_BYTES_MAX} bytes"
    return None


def host_of(spec: CheckSpec) -> str:
    """Return the name or address of the target, or "" if it is invalid."""
    try:
        return urlsplit(spec.http or f"//{spec.tcp or spec.grpc}").hostname or ""
    except ValueError:
        return ""


def agent_definition(check_id: str, spec: CheckSpec) -> CheckDefinition:
    """Convert a catalog definition for the agent's check runner. The result never runs a script."""
    fields = {name: value for name in _COPIED if (value := getattr(spec, name))}
    fields["interval_ns"] = max(spec.interval_ns or INTERVAL_NS_DEFAULT, CHECK_INTERVAL_NS_MIN)
    fields["timeout_ns"] = min(max(spec.timeout_ns, 0), TIMEOUT_NS_MAX)
    return CheckDefinition(id=check_id, **fields)
