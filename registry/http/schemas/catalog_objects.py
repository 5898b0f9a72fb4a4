"""Nodes, services and checks of the catalog in the API's JSON format.

The order of fields, and whether an unset field is null, empty or absent, are the same as in Consul.
The fields are listed by hand and not derived, because such objects are the fastest to fill. A test
makes sure that they show every field of the records.
"""

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from registry.api_objects.base import ApiObject
from registry.http.schemas.mesh_settings import ConnectSettings, ProxySettings, proxy_object
from registry.redaction import redact_urls
from registry.state.catalog.sources import ServiceInstance
from registry.values.catalog import (
    NO_DEFINITION,
    Check,
    CheckSpec,
    InstanceHealth,
    Locality,
    Node,
    Service,
    ServicePort,
    Weights,
)
from registry.values.text.api_names import api_name
from registry.values.text.durations import format_duration


class LocalityObject(ApiObject, frozen=True):
    region: str
    zone: str


class NodeObject(ApiObject, frozen=True):
    id: str
    node: str
    address: str
    datacenter: str
    tagged_addresses: dict[str, str] | None
    meta: dict[str, str] | None
    locality: LocalityObject | UnsetType
    create_index: int
    modify_index: int


class AddressObject(ApiObject, frozen=True):
    address: str
    port: int


class WeightsObject(ApiObject, frozen=True):
    passing: int
    warning: int


class PortObject(ApiObject, frozen=True):
    name: str
    port: int
    default: bool


class CheckObject(ApiObject, frozen=True):
    node: str
    check_id: str
    name: str
    status: str
    notes: str
    output: str
    service_id: str
    service_name: str
    service_tags: tuple[str, ...] | None
    type: str
    definition: dict[str, Any]
    create_index: int
    modify_index: int


class NodeServiceObject(ApiObject, frozen=True):
    """A service in the list of its node."""

    kind: str | UnsetType
    id: str
    service: str
    tags: tuple[str, ...] | None
    address: str
    tagged_addresses: dict[str, AddressObject] | UnsetType
    meta: dict[str, str] | None
    port: int
    ports: list[PortObject] | UnsetType
    socket_path: str | UnsetType
    locality: LocalityObject | UnsetType
    weights: WeightsObject
    enable_tag_override: bool
    proxy: ProxySettings
    connect: ConnectSettings
    create_index: int
    modify_index: int


class ServiceNodeObject(ApiObject, frozen=True):
    """A service instance combined with the fields of its node."""

    id: str
    node: str
    address: str
    datacenter: str
    tagged_addresses: dict[str, str] | None
    node_meta: dict[str, str] | None
    service_kind: str
    service_id: str
    service_name: str
    service_tags: tuple[str, ...]
    service_address: str
    service_tagged_addresses: dict[str, AddressObject] | UnsetType
    service_weights: WeightsObject
    service_meta: dict[str, str]
    service_port: int
    service_ports: list[PortObject] | UnsetType
    service_socket_path: str | UnsetType
    service_locality: LocalityObject | UnsetType
    service_enable_tag_override: bool
    service_proxy: ProxySettings
    service_connect: ConnectSettings
    create_index: int
    modify_index: int


class InstanceObject(ApiObject, frozen=True):
    node: NodeObject
    service: NodeServiceObject
    checks: list[CheckObject]
    fail_open: bool | UnsetType = UNSET


class NodeServicesObject(ApiObject, frozen=True):
    node: NodeObject
    services: dict[str, NodeServiceObject]


class NodeServiceListObject(ApiObject, frozen=True):
    node: NodeObject | None
    services: list[NodeServiceObject] | None


def node_object(node: Node) -> NodeObject:
    return NodeObject(
        node.id,
        node.node,
        node.address,
        node.datacenter,
        node.tagged_addresses,
        node.meta,
        locality_object(node.locality),
        node.create_index,
        node.modify_index,
    )


def service_object(service: Service, *, null_tags: bool = False) -> NodeServiceObject:
    """Return a service as JSON object. With `null_tags`, missing tags are null instead of []."""
    weights = service.weights or Weights()
    return NodeServiceObject(
        service.kind or UNSET,
        service.id,
        service.name,
        service.tags if null_tags else service.tags or (),
        service.address,
        _addresses(service),
        service.meta,
        service.port,
        ports_object(service.ports),
        service.socket_path or UNSET,
        locality_object(service.locality),
        WeightsObject(weights.passing, weights.warning),
        service.enable_tag_override,
        proxy_object(service.proxy),
        service.connect or {},
        service.create_index,
        service.modify_index,
    )


def _addresses(service: Service) -> dict[str, AddressObject] | UnsetType:
    if not service.tagged_addresses:
        return UNSET
    return {
        name: AddressObject(each.address, each.port)
        for name, each in service.tagged_addresses.items()
    }


def locality_object(locality: Locality | None) -> LocalityObject | UnsetType:
    return UNSET if locality is None else LocalityObject(locality.region, locality.zone)


def ports_object(ports: Sequence[ServicePort] | None) -> list[PortObject] | UnsetType:
    if not ports:
        return UNSET
    return [PortObject(each.name, each.port, each.default) for each in ports]


def service_node_object(found: ServiceInstance) -> ServiceNodeObject:
    node = found.node
    service = found.service
    weights = service.weights or Weights()
    return ServiceNodeObject(
        node.id,
        service.node,
        node.address,
        node.datacenter,
        node.tagged_addresses,
        node.meta,
        service.kind,
        service.id,
        service.name,
        service.tags or (),
        service.address,
        _addresses(service),
        WeightsObject(weights.passing, weights.warning),
        service.meta or {},
        service.port,
        ports_object(service.ports),
        service.socket_path or UNSET,
        locality_object(service.locality),
        service.enable_tag_override,
        proxy_object(service.proxy),
        service.connect or {},
        service.create_index,
        service.modify_index,
    )


def check_object(check: Check, *, null_tags: bool = False) -> CheckObject:
    return CheckObject(
        check.node,
        check.check_id,
        check.name,
        check.status,
        check.notes,
        redact_urls(check.output),  # agents redact too, but clients can write to the catalog
        check.service_id,
        check.service_name,
        check.service_tags if null_tags else check.service_tags or (),
        check.type,
        definition_object(check.definition),
        check.create_index,
        check.modify_index,
    )


def instance_object(found: InstanceHealth) -> InstanceObject:
    return InstanceObject(
        node_object(found.node),
        service_object(found.service),
        [check_object(check) for check in found.checks],
        found.fails_open or UNSET,
    )


#: Fields of `CheckSpec` with their names in the API.
_NAMES = {name: api_name(name) for name in CheckSpec.__struct_fields__} | {"h2ping": "H2PING"}
#: The durations that are shown as text, such as "10s". The TTL stays a number, as in Consul.
_TIMES = {name for name in _NAMES if name.endswith("_ns")} - {"ttl_ns"}


def definition_object(spec: CheckSpec) -> dict[str, Any]:
    """Return the fields of a check's definition that are set."""
    if spec == NO_DEFINITION:
        return {}
    values = ((field, name, getattr(spec, field)) for field, name in _NAMES.items())
    return {
        name: format_duration(value) if field in _TIMES else value
        for field, name, value in values
        if value
    }


def show_record(record: Node | Service | Check) -> Any:
    """Convert a record to plain data for a plugin's change sink. A service gets a `Node` field."""
    if isinstance(record, Node):
        return msgspec.to_builtins(node_object(record))
    if isinstance(record, Service):
        return {"Node": record.node, **msgspec.to_builtins(service_object(record))}
    return msgspec.to_builtins(check_object(record))
