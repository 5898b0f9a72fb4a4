"""Shows any instance of the catalog as Eureka would."""

from collections.abc import Mapping
from typing import Any

import msgspec

from registry.plugin_api import (
    CRITICAL,
    PORT_MAX,
    InstanceHealth,
    has_lapsed,
    is_leased,
    lease_check,
    locality_of,
)

from . import drains
from .instances import PREFIX, RENEWAL_S, DataCenter, Instance, Port, Registration, from_catalog

Document = dict[str, Any]

_AMAZON = "com.netflix.appinfo.AmazonInfo"
_OWN = "com.netflix.appinfo.MyDataCenterInfo"
_DEFAULT = "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo"


def registration_of(row: InstanceHealth) -> Registration:
    """Return the instance's Eureka registration, or derive one if it was registered otherwise."""
    service = row.service
    if is_leased(row):
        check = lease_check(row)
        if found := from_catalog(service, check.notes if check else ""):
            return found
    meta = service.meta or {}
    address = service.address or row.node.address
    is_secure = meta.get("secure") == "true"
    instance = Instance(
        instance_id=service.id if is_leased(row) else f"{row.node.node}:{service.id}",
        host_name=address,
        ip_addr=address,
        port=Port(80, is_enabled=False) if is_secure else Port(service.port),
        secure_port=Port(service.port) if is_secure else Port(443, is_enabled=False),
        vip_address=service.name.lower(),
        secure_vip_address=service.name.lower(),
        metadata={key: value for key, value in meta.items() if not key.startswith(PREFIX)},
    )
    return Registration(instance)


def document(row: InstanceHealth) -> Document | None:
    """Return an instance in Eureka's format, without the field `actionType`.

    Returns None if its lease has expired, unless the instance fails open.
    """
    if has_lapsed(row) and not row.fails_open:
        return None
    found = registration_of(row)
    instance = found.instance
    renewal_s = found.instance.lease_info.renewal_interval_in_secs
    status, overridden = _statuses(row, instance)
    return {
        "instanceId": instance.id,
        **msgspec.to_builtins(instance),
        "app": row.service.name.upper(),
        "status": status,
        "overriddenStatus": overridden,
        "port": _port(instance.port),
        "securePort": _port(instance.secure_port),
        "countryId": instance.country_id,
        "dataCenterInfo": _data_center(instance.data_center_info),
        "leaseInfo": {
            "renewalIntervalInSecs": renewal_s if renewal_s > 0 else RENEWAL_S,
            "durationInSecs": instance.lease_s,
            "registrationTimestamp": found.updated_ms,
            "lastRenewalTimestamp": found.updated_ms,
            "evictionTimestamp": 0,
            "serviceUpTimestamp": found.up_since_ms,
        },
        "metadata": _steering(row, instance) | _pairs(instance.metadata),
        "isCoordinatingDiscoveryServer": str(instance.is_coordinating_discovery_server).lower(),
        "lastUpdatedTimestamp": str(found.updated_ms),
        "lastDirtyTimestamp": str(instance.last_dirty_timestamp or found.updated_ms),
    }


def _statuses(row: InstanceHealth, instance: Instance) -> tuple[str, str]:
    """Return Eureka's `status` and `overriddenStatus`. An override never hides a failure."""
    failing = [each for each in row.checks if each.status == CRITICAL]
    is_out = any(each.is_maintenance for each in failing)
    overridden: str = instance.overridden_status
    if is_out:
        by = row.service.adjusted.by if row.service.adjusted else None
        overridden = drains.STATUSES.get(by.drain_label if by else "", "OUT_OF_SERVICE")
    if instance.status != "UP":
        return instance.status, overridden
    if overridden not in ("UP", "UNKNOWN"):
        return overridden, overridden
    return "DOWN" if failing and not row.fails_open else "UP", overridden


def _weight(row: InstanceHealth) -> int:
    return row.service.weights.passing if row.service.weights else 1


def _steering(row: InstanceHealth, instance: Instance) -> dict[str, str]:
    """Put the weight and the zone into the metadata, where Spring's load balancer reads them."""
    pairs = {} if _weight(row) == 1 else {"weight": str(_weight(row))}
    zone = locality_of(row.node, row.service).zone
    if zone and zone != instance.data_center_info.metadata.get("availability-zone"):
        pairs["zone"] = zone
    return pairs


def _pairs(metadata: Mapping[str, str]) -> dict[str, str]:
    """Drop the metadata keys that Eureka's clients would misread as markup."""
    return {key: metadata[key] for key in metadata if key not in ("$", "@class", "@enabled")}


def _port(port: Port) -> Document:
    # Replace an invalid port with 0: the catalog accepts any number.
    number = port.number if 0 <= port.number <= PORT_MAX else 0
    return {"$": number, "@enabled": str(port.is_enabled).lower()}


def _data_center(given: DataCenter) -> Document:
    """Return a `dataCenterInfo` that Java clients know. Any other makes them reject the list."""
    if given.name == "Amazon":
        return {"@class": _AMAZON, "name": "Amazon", "metadata": _pairs(given.metadata)}
    name = "Netflix" if given.name == "Netflix" else "MyOwn"
    return {"@class": _OWN if given.kind == _OWN else _DEFAULT, "name": name}
