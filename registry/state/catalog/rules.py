"""Validates nodes, services and metadata before the catalog stores them, and fills in defaults.

The error texts are part of the API.
"""

from __future__ import annotations

import re

import msgspec

from registry.state.base import Refused
from registry.state.mesh.proxy_rules import mesh_error
from registry.state.uuids import strict_uuid_error
from registry.values.catalog import Check, CheckSpec, Service, Weights, ports_error, usual_port

#: Limits of service metadata (compatibility.md, section 9).
_META_PAIRS_MAX, _META_KEY_MAX, _META_VALUE_MAX = 64, 128, 512
_META_KEY = re.compile(r"[A-Za-z0-9_-]+")
_WEIGHT_MAX = 65535

MISSING_NODE = Refused("Missing node registration")
MISSING_SERVICE = Refused("Missing service registration")


def node_error(node: str, node_id: str) -> Refused | None:
    """The error if a node cannot be registered with this name and id, or None."""
    if not node:
        return Refused("Must provide node")
    if node_id and (error := strict_uuid_error(node_id)):
        return Refused(f"Bad node ID: {error}")
    return None


def prepare_service(service: Service) -> Service | Refused:
    """The service with defaults filled in, or the reason why it cannot be registered."""
    if errors := mesh_error(service.kind, service.port, service.proxy, service.connect):
        return Refused(errors)
    if service.ports:
        if error := ports_error(service.ports, service.port):
            return Refused(error)
        service = msgspec.structs.replace(service, port=usual_port(service.ports, service.port))
    if service.name and not service.id:
        service = msgspec.structs.replace(service, id=service.name)
    if service.id and not service.name:
        return Refused("Must provide service name with ID")
    if service.address in ("0.0.0.0", "::", "[::]"):
        return Refused("Invalid service address")
    return service


def prepare_check(check: Check, node: str) -> Check:
    """The check with its defaults filled in.

    The id defaults to the name, the node to `node`, and the type is derived from the definition.
    """
    return msgspec.structs.replace(
        check,
        check_id=check.check_id or check.name,
        node=check.node or node,
        type=check.type or _check_type(check.definition),
    )


def _check_type(spec: CheckSpec) -> str:
    """The type of check that a definition describes: the first one that matches, or ""."""
    timed = spec.interval_ns > 0
    kinds = (
        ("grpc", bool(spec.grpc) and timed),
        ("http", bool(spec.http) and timed),
        ("ttl", spec.ttl_ns > 0),
        ("tcp", bool(spec.tcp) and timed),
        ("udp", bool(spec.udp) and timed),
        ("alias", bool(spec.alias_node or spec.alias_service)),
        ("docker", bool(spec.script_args and spec.docker_container_id) and timed),
        ("script", bool(spec.script_args)),
    )
    return next((kind for kind, fits in kinds if fits), "")


def meta_error(meta: dict[str, str]) -> str:
    """The error in a service's metadata, or ""."""
    if len(meta) > _META_PAIRS_MAX:
        return f"Node metadata cannot contain more than {_META_PAIRS_MAX} key/value pairs"
    for key in sorted(meta):
        if error := _meta_pair_error(key, meta[key]):
            return f"Couldn't load metadata pair ('{key}', '{meta[key]}'): {error}"
    return ""


def _meta_pair_error(key: str, value: str) -> str:
    if not key:
        return "Key cannot be blank"
    if not _META_KEY.fullmatch(key):
        return "Key contains invalid characters"
    if len(key) > _META_KEY_MAX:
        return f"Key is too long (limit: {_META_KEY_MAX} characters)"
    if key.startswith("consul-"):
        return "Key prefix 'consul-' is reserved for internal use"
    if len(value.encode()) > _META_VALUE_MAX:
        return f"Value is too long (limit: {_META_VALUE_MAX} characters)"
    return ""


def valid_weights(weights: Weights | None) -> Weights:
    """The weights, or the default if they are missing or out of range.

    The agent reports weights that are out of range as an error; the catalog does not.
    """
    if weights is None or weights.passing < 1 or weights.warning < 0:
        return Weights()
    return Weights() if max(weights.passing, weights.warning) > _WEIGHT_MAX else weights
