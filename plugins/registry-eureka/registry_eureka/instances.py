"""Converts between Eureka's instances and the services of the catalog.

The fields that a service lacks are in its metadata, as `eureka-FIELD`. The lease is a TTL check. An
instance that is not UP has a second check, which is critical.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, Any, Literal

import msgspec

from registry.errors import TooLarge
from registry.values.catalog import META_PAIRS_MAX, InstanceHealth, Service

Status = Literal["UP", "DOWN", "STARTING", "OUT_OF_SERVICE", "UNKNOWN"]

PREFIX = "eureka-"
#: The names of metadata that had to be changed, separated by spaces.
_KEYS = PREFIX + "keys"
_NOT_IN_KEYS = re.compile(r"[^A-Za-z0-9_-]")

#: Eureka's defaults.
_RENEWAL_S, _LEASE_S = 30, 90
#: How long the catalog keeps an instance after its lease. An agent allows no less by default.
_REMOVE_AFTER = "1m"

_DATA_CENTER = {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"}

_Text = Annotated[str, msgspec.Meta(min_length=1)]
_Seconds = Annotated[int, msgspec.Meta(ge=0, le=24 * 3600)]


class Port(msgspec.Struct, frozen=True, rename={"number": "$", "is_enabled": "@enabled"}):
    number: Annotated[int, msgspec.Meta(ge=0, le=65535)]
    is_enabled: bool = True


class LeaseInfo(msgspec.Struct, frozen=True, rename="camel"):
    renewal_interval_in_secs: _Seconds = 0
    duration_in_secs: _Seconds = 0


class Instance(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The fields of a registration that are kept. Clients send null for those that they lack."""

    host_name: _Text
    ip_addr: _Text
    instance_id: str | None = None
    status: Status = "UP"
    overridden_status: Status | None = None
    port: Port | None = None
    secure_port: Port | None = None
    vip_address: str | None = None
    secure_vip_address: str | None = None
    home_page_url: str | None = None
    status_page_url: str | None = None
    health_check_url: str | None = None
    secure_health_check_url: str | None = None
    app_group_name: str | None = None
    lease_info: LeaseInfo | None = None
    metadata: dict[str, str | int | float | bool | None] | None = None
    last_dirty_timestamp: Annotated[int, msgspec.Meta(ge=0, le=1 << 62)] | None = None

    @property
    def id(self) -> str:
        return self.instance_id or self.host_name


#: The fields that are one text in the metadata of a service.
_PLAIN_FIELDS = tuple(
    field.encode_name
    for field in msgspec.structs.fields(Instance)
    if field.name not in ("ip_addr", "port", "secure_port", "lease_info", "metadata")
)
#: The pairs that are left beside those fields, two ports, two times of the lease and `_KEYS`.
_METADATA_PAIRS_MAX = META_PAIRS_MAX - len(_PLAIN_FIELDS) - 5


def read_instance(fields: object) -> Instance:
    """Raises `msgspec.ValidationError`. Numbers and booleans may be text, as they are in XML."""
    return msgspec.convert(fields, Instance, strict=False)


def service_id(app: str, instance_id: str) -> str:
    """Instances of different applications may have the same id."""
    return f"eureka:{app}:{instance_id}"


def lease_check_id(service_id: str) -> str:
    return f"lease:{service_id}"


def definition(app: str, instance: Instance) -> dict[str, Any]:
    """Return the instance as a body of `/v1/agent/service/register`. Raises `TooLarge`."""
    own_id, lease = service_id(app, instance.id), instance.lease_info or LeaseInfo()
    lease_s = lease.duration_in_secs or _LEASE_S
    given = {"port": instance.port, "securePort": instance.secure_port}
    ports = {name: port.number for name, port in given.items() if port and port.is_enabled}
    fields = msgspec.to_builtins(instance)
    kept = {name: fields[name] for name in _PLAIN_FIELDS if fields[name]} | ports
    kept |= {"durationInSecs": lease_s, "renewalIntervalInSecs": lease.renewal_interval_in_secs}
    checks = [
        {
            "CheckID": lease_check_id(own_id),
            "Name": "Eureka lease",
            "TTL": f"{lease_s}s",
            "Status": "passing",
            "DeregisterCriticalServiceAfter": _REMOVE_AFTER,
        }
    ]
    if instance.status != "UP":
        name = f"Eureka status {instance.status}"
        checks.append({"CheckID": f"status:{own_id}", "Name": name, "TTL": f"{lease_s}s"})
    return {
        "ID": own_id,
        "Name": app,
        "Address": instance.ip_addr,
        "Port": next(iter(ports.values()), 0),
        "Meta": _meta(instance.metadata or {}) | {PREFIX + k: str(v) for k, v in kept.items()},
        "Checks": checks,
    }


def _meta(metadata: Mapping[str, object]) -> dict[str, str]:
    """A service's keys cannot have dots, which Eureka's often have: "management.port"."""
    own = {
        key: value if isinstance(value, str) else msgspec.json.encode(value).decode()
        for key, value in metadata.items()
        if value is not None and not key.startswith("@")  # Java adds the "@class" of an empty map
    }
    meta = {_NOT_IN_KEYS.sub("_", key): value for key, value in own.items()}
    meta = {key: value for key, value in meta.items() if not key.startswith(PREFIX)}
    if len(meta) > _METADATA_PAIRS_MAX:
        raise TooLarge(
            f"An instance can have {_METADATA_PAIRS_MAX} pairs of metadata, not {len(meta)}:"
            f" the rest of a service's {META_PAIRS_MAX} are reserved for Eureka's fields"
        )
    changed = " ".join(key for key in own if _NOT_IN_KEYS.search(key))
    return meta | {_KEYS: changed} if changed else meta


def instance_of(service: Service, address: str = "") -> Instance:
    """Return the instance for any service. `address` is that of its node."""
    meta = service.meta or {}
    kept = {key.removeprefix(PREFIX): meta[key] for key in meta if key.startswith(PREFIX)}
    names = {_NOT_IN_KEYS.sub("_", key): key for key in meta.get(_KEYS, "").split()}
    metadata = {names.get(key, key): meta[key] for key in meta if not key.startswith(PREFIX)}
    address = service.address or address
    if "hostName" in kept:
        ports = {name: {"$": kept[name]} for name in ("port", "securePort") if name in kept}
        others = {"ipAddr": address, "leaseInfo": kept, "metadata": metadata}
        with suppress(msgspec.ValidationError):  # any client can write such metadata
            return read_instance(kept | ports | others)
    port, is_secure = Port(service.port), meta.get("secure") == "true"
    return Instance(
        instance_id=f"{service.node}:{service.id}",
        host_name=address,
        ip_addr=address,
        port=None if is_secure else port,
        secure_port=port if is_secure else None,
        vip_address=service.name.lower(),
        secure_vip_address=service.name.lower(),
        metadata={**metadata},
    )


def document(found: InstanceHealth) -> dict[str, Any] | None:
    """Return an instance as Eureka shows it, or None if its lease has expired."""
    failing = {check.check_id for check in found.checks if check.status == "critical"}
    if found.fails_open:
        failing.clear()
    if lease_check_id(found.service.id) in failing:
        return None
    service = msgspec.structs.replace(found.service, node=found.node.node)
    instance = instance_of(service, found.node.address)
    status, lease = instance.status, instance.lease_info or LeaseInfo()
    if status == "UP" and failing:
        in_maintenance = failing & {"_node_maintenance", f"_service_maintenance:{service.id}"}
        status = "OUT_OF_SERVICE" if in_maintenance else "DOWN"
    fields, changed_ms = msgspec.to_builtins(instance), str(instance.last_dirty_timestamp or 0)
    return {name: value for name, value in fields.items() if value is not None} | {
        "instanceId": instance.id,
        "app": service.name.upper(),
        "status": status,
        "overriddenStatus": instance.overridden_status or "UNKNOWN",
        "port": _port(instance.port, 80),
        "securePort": _port(instance.secure_port, 443),
        "countryId": 1,
        "dataCenterInfo": _DATA_CENTER,
        "leaseInfo": {
            "renewalIntervalInSecs": lease.renewal_interval_in_secs or _RENEWAL_S,
            "durationInSecs": lease.duration_in_secs or _LEASE_S,
        },
        "isCoordinatingDiscoveryServer": "false",
        "lastUpdatedTimestamp": changed_ms,
        "lastDirtyTimestamp": changed_ms,
        "actionType": "ADDED",
    }


def _port(port: Port | None, usual: int) -> dict[str, Any]:
    return {"$": port.number if port else usual, "@enabled": "true" if port else "false"}
