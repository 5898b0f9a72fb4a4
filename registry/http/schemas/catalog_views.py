"""Nodes, services and checks of the catalog in the API's JSON format.

The order of fields, and whether an unset field is null, empty or absent, are the same as in Consul.
These views are written out, because that is the fastest way to fill them. A test makes
sure that they show every field of the records.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from registry.http.schemas.mesh_settings import ConnectSettings, ProxySettings, proxy_view
from registry.http.schemas.views import View
from registry.redaction import MASK, redact_url, redact_urls, sounds_secret
from registry.state.catalog.queries import ServiceInstance
from registry.values.api_names import api_name
from registry.values.catalog import (
    Check,
    CheckSpec,
    InstanceHealth,
    Locality,
    Node,
    Service,
    ServicePort,
    Weights,
)
from registry.values.durations import format_duration


class LocalityView(View, frozen=True):
    region: str
    zone: str


class NodeView(View, frozen=True):
    id: str
    node: str
    address: str
    datacenter: str
    tagged_addresses: dict[str, str] | None
    meta: dict[str, str] | None
    locality: LocalityView | UnsetType
    create_index: int
    modify_index: int


class AddressView(View, frozen=True):
    address: str
    port: int


class WeightsView(View, frozen=True):
    passing: int
    warning: int


class PortView(View, frozen=True):
    name: str
    port: int
    default: bool


class CheckView(View, frozen=True):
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


class NodeServiceView(View, frozen=True):
    """A service in the list of its node."""

    kind: str | UnsetType
    id: str
    service: str
    tags: tuple[str, ...] | None
    address: str
    tagged_addresses: dict[str, AddressView] | UnsetType
    meta: dict[str, str] | None
    port: int
    ports: list[PortView] | UnsetType
    socket_path: str | UnsetType
    locality: LocalityView | UnsetType
    weights: WeightsView
    enable_tag_override: bool
    proxy: ProxySettings
    connect: ConnectSettings
    create_index: int
    modify_index: int


class ServiceNodeView(View, frozen=True):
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
    service_tagged_addresses: dict[str, AddressView] | UnsetType
    service_weights: WeightsView
    service_meta: dict[str, str]
    service_port: int
    service_ports: list[PortView] | UnsetType
    service_socket_path: str | UnsetType
    service_locality: LocalityView | UnsetType
    service_enable_tag_override: bool
    service_proxy: ProxySettings
    service_connect: ConnectSettings
    create_index: int
    modify_index: int


class InstanceView(View, frozen=True):
    node: NodeView
    service: NodeServiceView
    checks: list[CheckView]


class NodeServicesView(View, frozen=True):
    node: NodeView
    services: dict[str, NodeServiceView]


class NodeServiceListView(View, frozen=True):
    node: NodeView | None
    services: list[NodeServiceView] | None


def node_view(node: Node) -> NodeView:
    return NodeView(
        node.id,
        node.node,
        node.address,
        node.datacenter,
        node.tagged_addresses,
        node.meta,
        locality_view(node.locality),
        node.create_index,
        node.modify_index,
    )


def service_view(service: Service, *, null_tags: bool = False) -> NodeServiceView:
    """Return a service as JSON object. With `null_tags`, missing tags are null instead of []."""
    weights = service.weights or Weights()
    return NodeServiceView(
        service.kind or UNSET,
        service.id,
        service.name,
        service.tags if null_tags else service.tags or (),
        service.address,
        _addresses(service),
        service.meta,
        service.port,
        ports_view(service.ports),
        service.socket_path or UNSET,
        locality_view(service.locality),
        WeightsView(weights.passing, weights.warning),
        service.enable_tag_override,
        proxy_view(service.proxy),
        service.connect or {},
        service.create_index,
        service.modify_index,
    )


def _addresses(service: Service) -> dict[str, AddressView] | UnsetType:
    if not service.tagged_addresses:
        return UNSET
    return {
        name: AddressView(each.address, each.port)
        for name, each in service.tagged_addresses.items()
    }


def locality_view(locality: Locality | None) -> LocalityView | UnsetType:
    return UNSET if locality is None else LocalityView(locality.region, locality.zone)


def ports_view(ports: Sequence[ServicePort] | None) -> list[PortView] | UnsetType:
    if not ports:
        return UNSET
    return [PortView(each.name, each.port, each.default) for each in ports]


def service_node_view(found: ServiceInstance) -> ServiceNodeView:
    node, service = found.node, found.service
    weights = service.weights or Weights()
    return ServiceNodeView(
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
        WeightsView(weights.passing, weights.warning),
        service.meta or {},
        service.port,
        ports_view(service.ports),
        service.socket_path or UNSET,
        locality_view(service.locality),
        service.enable_tag_override,
        proxy_view(service.proxy),
        service.connect or {},
        service.create_index,
        service.modify_index,
    )


def check_view(check: Check, *, null_tags: bool = False) -> CheckView:
    return CheckView(
        check.node,
        check.check_id,
        check.name,
        check.status,
        check.notes,
        redact_urls(check.output),  # any program may write to the catalog
        check.service_id,
        check.service_name,
        check.service_tags if null_tags else check.service_tags or (),
        check.type,
        definition_view(check.definition),
        check.create_index,
        check.modify_index,
    )


def instance_view(found: InstanceHealth) -> InstanceView:
    return InstanceView(
        node_view(found.node),
        service_view(found.service),
        [check_view(check) for check in found.checks],
    )


#: Fields of `CheckSpec` with their names in the API.
_NAMES = {name: api_name(name) for name in CheckSpec.__struct_fields__} | {"h2ping": "H2PING"}
#: Shown as text with a unit. The TTL is shown as a number, as in Consul.
_TIMES = {name for name in _NAMES if name.endswith("_ns")} - {"ttl_ns"}

_NO_SPEC = CheckSpec()


def definition_view(spec: CheckSpec) -> dict[str, Any]:
    """Return the fields of a check's definition that are set, without credentials."""
    if spec == _NO_SPEC:
        return {}
    spec = msgspec.structs.replace(
        spec,
        http=redact_url(spec.http),
        grpc=redact_url(spec.grpc),
        script_args=tuple(map(redact_urls, spec.script_args or ())),
        header={
            name: [MASK] if sounds_secret(name) else values
            for name, values in (spec.header or {}).items()
        },
    )
    values = ((field, name, getattr(spec, field)) for field, name in _NAMES.items())
    return {
        name: format_duration(value) if field in _TIMES else value
        for field, name, value in values
        if value
    }


def show_record(record: Node | Service | Check) -> Any:
    """Return plain data for change sinks of plugins. A service also has the name of its `Node`."""
    if isinstance(record, Node):
        return msgspec.to_builtins(node_view(record))
    if isinstance(record, Service):
        return {"Node": record.node, **msgspec.to_builtins(service_view(record))}
    return msgspec.to_builtins(check_view(record))
