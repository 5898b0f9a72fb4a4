"""Nodes and services with their health, as `/v1/stream` and the web UI's endpoints show them."""

from typing import Any, NotRequired, TypedDict

import msgspec

from registry.api_objects.base import ApiObject
from registry.http.operations import INDEX_HEADERS, SuccessResponse
from registry.http.schemas.catalog_objects import (
    CheckObject,
    LocalityObject,
    NodeServiceObject,
    check_object,
    locality_object,
    service_object,
)
from registry.state.catalog.sources import NodeOverview
from registry.state.catalog.summaries import ServiceSummary


class UiNodeObject(ApiObject, frozen=True):
    id: str
    node: str
    address: str
    tagged_addresses: dict[str, str] | None
    meta: dict[str, str] | None
    locality: LocalityObject | msgspec.UnsetType
    services: list[NodeServiceObject]
    checks: list[CheckObject]


class SummaryObject(TypedDict):
    Name: str
    Kind: NotRequired[str]
    Tags: list[str] | None
    Nodes: list[str]
    InstanceCount: int
    ProxyFor: NotRequired[list[str]]
    ConnectedWithProxy: NotRequired[bool]
    ChecksPassing: int
    ChecksWarning: int
    ChecksCritical: int
    ExternalSources: list[str] | None
    GatewayConfig: dict[str, str]


SUMMARIES = SuccessResponse(list[SummaryObject], headers=INDEX_HEADERS)


def node_object(found: NodeOverview) -> UiNodeObject:
    node = found.node
    return UiNodeObject(
        node.id,
        node.node,
        node.address,
        node.tagged_addresses,
        node.meta,
        locality_object(node.locality),
        [service_object(service, null_tags=True) for service in found.services],
        [check_object(check, null_tags=True) for check in found.checks],
    )


def summary_object(summary: ServiceSummary) -> dict[str, Any]:
    """Return the summary of one service in the format of `SummaryObject`."""
    rendered: dict[str, Any] = {"Name": summary.name}
    if summary.kind:
        rendered["Kind"] = summary.kind
    rendered["Tags"] = summary.tags or None
    rendered["Nodes"] = summary.nodes
    rendered["InstanceCount"] = summary.instances
    if summary.proxy_for:
        rendered["ProxyFor"] = summary.proxy_for
    if summary.has_proxy:
        rendered["ConnectedWithProxy"] = True
    rendered["ChecksPassing"] = summary.passing
    rendered["ChecksWarning"] = summary.warning
    rendered["ChecksCritical"] = summary.critical
    rendered["ExternalSources"] = summary.sources or None
    rendered["GatewayConfig"] = {}
    return rendered
