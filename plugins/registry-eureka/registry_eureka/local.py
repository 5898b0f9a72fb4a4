"""Instances as services of one agent, as version 1.0 keeps them.

This form is written only while a server is too old for leases. Eureka's fields are in the metadata,
as `eureka-FIELD`. The lease is a TTL check, and an instance that is not UP has a critical check.
"""

from __future__ import annotations

import re
from typing import Any

import msgspec

from registry.values.catalog import Service

from .instances import PREFIX, Instance, Registration, read_instance

#: The names of metadata that had to be changed, separated by spaces.
_KEYS = PREFIX + "keys"
_NOT_IN_KEYS = re.compile(r"[^A-Za-z0-9_-]")


def service_id(app: str, instance_id: str) -> str:
    return f"eureka:{app}:{instance_id}"


def check_id(service_id: str) -> str:
    return f"lease:{service_id}"


def definition(app: str, instance: Instance) -> dict[str, Any]:
    """Return the instance as a body of `/v1/agent/service/register`."""
    own_id, ttl = service_id(app, instance.id), f"{instance.lease_s}s"
    status = instance.status
    if status == "UP" and instance.overridden_status != "UNKNOWN":
        status = instance.overridden_status
    ports = {"port": instance.port, "securePort": instance.secure_port}
    fields = {k: v for k, v in msgspec.to_builtins(instance).items() if not isinstance(v, dict)}
    fields |= {name: port.number for name, port in ports.items() if port.is_enabled}
    fields |= msgspec.to_builtins(instance.lease_info)
    fields |= {"instanceId": instance.id, "status": status, "ownStatus": instance.status}
    meta = {_NOT_IN_KEYS.sub("_", key): value for key, value in instance.metadata.items()}
    meta = {key: value for key, value in meta.items() if not key.startswith(PREFIX)}
    meta[_KEYS] = " ".join(filter(_NOT_IN_KEYS.search, instance.metadata))
    lease = {"CheckID": check_id(own_id), "Name": "Eureka lease", "TTL": ttl, "Status": "passing"}
    checks = [lease | {"DeregisterCriticalServiceAfter": "1m"}]
    if status != "UP":
        checks.append(
            {"CheckID": f"status:{own_id}", "Name": f"Eureka status {status}", "TTL": ttl}
        )
    return {
        "ID": own_id,
        "Name": app,
        "Address": instance.ip_addr,
        "Port": instance.usual_port,
        "Meta": meta | {PREFIX + name: str(value) for name, value in fields.items()},
        "Checks": checks,
    }


def from_catalog(service: Service, node_address: str = "") -> Registration | None:
    """The reverse of `definition`. Returns None for other services."""
    meta = service.meta or {}
    kept = {key.removeprefix(PREFIX): meta[key] for key in meta if key.startswith(PREFIX)}
    if "hostName" not in kept:
        return None
    names = {_NOT_IN_KEYS.sub("_", key): key for key in meta.get(_KEYS, "").split()}
    ports = {it: {"$": kept[it], "@enabled": True} for it in kept.keys() & {"port", "securePort"}}
    others = {
        "ipAddr": service.address or node_address,
        "status": kept.get("ownStatus") or kept.get("status"),
        "leaseInfo": kept,
        "metadata": {names.get(key, key): meta[key] for key in meta if not key.startswith(PREFIX)},
    }
    try:
        return Registration(read_instance(kept | ports | others))
    except msgspec.ValidationError:  # any client can write such metadata
        return None
