"""Converts between a Eureka registration and a leased service in the catalog.

The service holds the address, the port, the virtual addresses, and the metadata that the catalog
accepts. All other fields are stored as JSON in the notes of the lease.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Literal

import msgspec
from msgspec.structs import replace

from registry.plugin_api import (
    META_PAIRS_MAX,
    WEIGHT_MAX,
    Locality,
    Service,
    Weights,
    metadata_error,
)

Status = Literal["UP", "DOWN", "STARTING", "OUT_OF_SERVICE", "UNKNOWN"]

PREFIX = "eureka-"
#: The metadata keys for the virtual addresses. The catalog checks the token's write permission for
#: these addresses. It does not check the lease's notes, so the addresses are never read from there.
_VIP, _SECURE_VIP = PREFIX + "vipAddress", PREFIX + "secureVipAddress"
#: How many of a client's metadata pairs fit into the service's metadata. Three are reserved: two
#: for the virtual addresses, and one for a weight that an operator sets.
_META_PAIRS_MAX = META_PAIRS_MAX - 3

#: Eureka's defaults.
RENEWAL_S, LEASE_S = 30, 90
#: The longest TTL that the servers allow for a lease.
_LEASE_S_MAX = 24 * 3600

# A number too large for Java's int or long would make a client reject the whole list.
_Int = Annotated[int, msgspec.Meta(ge=-1, lt=1 << 31)]
_Time = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
_Text = Annotated[str, msgspec.Meta(min_length=1)]


class _Record(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    pass


class Port(_Record, frozen=True, rename={"number": "$", "is_enabled": "@enabled"}):
    number: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    is_enabled: bool = True


class LeaseInfo(_Record, frozen=True):
    renewal_interval_in_secs: _Int = RENEWAL_S
    duration_in_secs: _Int = LEASE_S


class DataCenter(_Record, frozen=True):
    name: str = "MyOwn"
    kind: str = msgspec.field(default="", name="@class")
    metadata: dict[str, str] = {}


class Instance(_Record, frozen=True, kw_only=True):
    """An instance as a Eureka client registers it."""

    host_name: _Text
    ip_addr: _Text
    instance_id: str = ""
    status: Status = "UP"
    overridden_status: Status = "UNKNOWN"
    port: Port = Port(80, is_enabled=False)
    secure_port: Port = Port(443, is_enabled=False)
    vip_address: str | None = None
    secure_vip_address: str | None = None
    home_page_url: str | None = None
    status_page_url: str | None = None
    health_check_url: str | None = None
    secure_health_check_url: str | None = None
    app_group_name: str | None = None
    asg_name: str | None = None
    sid: str | None = None
    country_id: _Int = 1
    is_coordinating_discovery_server: bool = False
    data_center_info: DataCenter = DataCenter()
    lease_info: LeaseInfo = LeaseInfo()
    metadata: dict[str, str] = {}
    last_dirty_timestamp: _Time = 0

    @property
    def id(self) -> str:
        of_amazon = self.data_center_info.metadata.get("instance-id")
        return self.instance_id or of_amazon or self.host_name

    @property
    def lease_s(self) -> int:
        wanted_s = self.lease_info.duration_in_secs
        return min(wanted_s, _LEASE_S_MAX) if wanted_s > 0 else LEASE_S

    @property
    def ttl_s(self) -> int:
        """Eureka keeps a lease for twice its duration, and the settings of clients rely on that."""
        return min(2 * self.lease_s, _LEASE_S_MAX)

    @property
    def usual_port(self) -> int:
        return next((it.number for it in (self.port, self.secure_port) if it.is_enabled), 0)


class Registration(_Record, frozen=True):
    """A registered instance, with its server-side timestamps and metadata edits."""

    instance: Instance = msgspec.field(name="eureka")
    updated_ms: _Time = 0
    up_since_ms: _Time = 0
    #: The keys that `PUT …/metadata` has set, each with the value that the client had registered.
    edited: dict[str, str | None] = {}

    def with_metadata(self, pairs: Mapping[str, str]) -> Registration:
        own = self.instance.metadata
        edited = {key: own.get(key) for key in pairs} | self.edited
        instance = replace(self.instance, metadata={**own, **pairs})
        return replace(self, instance=instance, edited=edited)

    def followed_by(self, new: Instance) -> Registration:
        """Return the registration after the client has registered again as `new`.

        A key set by `PUT …/metadata` keeps its value, unless the client has changed its own value
        for that key.
        """
        old = self.instance
        # Compare timestamps only from the same address, since another host has another clock.
        is_same = (new.ip_addr, new.usual_port) == (old.ip_addr, old.usual_port)
        if is_same and 0 < new.last_dirty_timestamp < old.last_dirty_timestamp:
            return self  # ignore a delayed request that is older than the stored registration
        kept = {key for key, value in self.edited.items() if new.metadata.get(key) == value}
        edits = {key: value for key, value in old.metadata.items() if key in kept}
        return replace(self, instance=new, edited={}).with_metadata(edits)


def read_instance(given: object) -> Instance:
    """Parse an instance as any Eureka client spells it. Raises `msgspec.ValidationError`."""
    fields = _plain(given)
    fields.setdefault("overriddenStatus", fields.get("overriddenstatus"))
    for name in ("status", "overriddenStatus"):
        fields[name] = str(fields.get(name) or ("UP" if name == "status" else "UNKNOWN")).upper()
    for name in fields.keys() & {"port", "securePort"}:
        port = fields[name] if isinstance(fields[name], dict) else {"$": fields[name]}
        fields[name] = {"@enabled": name == "port", **_plain(port)}
    place = _plain(fields.get("dataCenterInfo"))
    for each in (fields, place):
        each["metadata"] = _texts(each.get("metadata"))
    fields |= {"dataCenterInfo": place, "leaseInfo": _plain(fields.get("leaseInfo"))}
    return msgspec.convert(fields, Instance, strict=False)


def _plain(given: object) -> dict[str, Any]:
    """Drop null and empty text, which clients send for a field that they lack."""
    fields = msgspec.convert(given or {}, dict[str, Any])
    return {name: value for name, value in fields.items() if value not in (None, "")}


def _texts(metadata: object) -> dict[str, str]:
    return {
        key: value if isinstance(value, str) else msgspec.json.encode(value).decode()
        for key, value in msgspec.convert(metadata or {}, dict[str, Any]).items()
        if value is not None and key != "@class"  # Java adds the class of an empty map
    }


def to_catalog(app: str, registration: Registration) -> tuple[Service, str]:
    """Return the service, and the notes of its lease."""
    instance = registration.instance
    meta: dict[str, str] = {}
    rest: dict[str, str] = {}
    for key, value in sorted(instance.metadata.items(), key=_by_importance):
        is_valid = not key.startswith(PREFIX) and metadata_error({key: value}) is None
        (meta if is_valid and len(meta) < _META_PAIRS_MAX else rest)[key] = value
    names = {_VIP: instance.vip_address, _SECURE_VIP: instance.secure_vip_address}
    zone = meta.get("zone") or instance.data_center_info.metadata.get("availability-zone")
    service = Service(
        id=instance.id,
        name=app,
        address=instance.ip_addr,
        port=instance.usual_port,
        meta=meta | {key: value for key, value in names.items() if value},
        locality=Locality(meta.get("region", ""), zone) if zone else None,
        weights=weights_of(meta.get("weight", "")),
    )
    instance = replace(
        instance,
        metadata=rest,
        vip_address=None,
        secure_vip_address=None,
        overridden_status="UNKNOWN",
    )
    return service, msgspec.json.encode(replace(registration, instance=instance)).decode()


def weights_of(text: str) -> Weights | None:
    """Parse a weight, or return None if it is not valid for a service."""
    is_valid = text.isdecimal() and len(text) < 10 and 0 < int(text) <= WEIGHT_MAX
    return Weights(int(text)) if is_valid else None


def _by_importance(pair: tuple[str, str]) -> tuple[bool, str]:
    """A sort key that puts the metadata keys that steer traffic first."""
    return not pair[0].startswith(("zone", "region", "weight", "registry-")), pair[0]


def from_catalog(service: Service, notes: str) -> Registration | None:
    """The reverse of `to_catalog`. Returns None if the lease was not registered through Eureka."""
    try:
        found = msgspec.json.decode(notes, type=Registration)
    except msgspec.DecodeError, RecursionError:
        return None
    meta = dict(service.meta or {})
    instance = replace(
        found.instance,
        instance_id=service.id,
        vip_address=meta.pop(_VIP, None),
        secure_vip_address=meta.pop(_SECURE_VIP, None),
        metadata=found.instance.metadata | meta,
    )
    return replace(found, instance=instance)
