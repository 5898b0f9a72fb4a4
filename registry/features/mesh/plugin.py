"""Adds configuration entries, the reads that follow gateways, and the CA roots."""

from __future__ import annotations

from typing import TYPE_CHECKING

from registry.hooks import hookimpl

if TYPE_CHECKING:
    from registry.agent.lookups import InstanceLookup
    from registry.agent.telemetry.server_gauges import MeasureState
    from registry.http.api import Routes
    from registry.state.schema import Schema


@hookimpl
def registry_state(schema: Schema) -> None:
    from registry.features.mesh import consul_records, entries

    schema.add(entries, consul_records)


@hookimpl
def registry_endpoints() -> list[Routes]:
    from registry.features.mesh import ca_roots, entry_endpoints, gateway_endpoints

    return [entry_endpoints.routes, gateway_endpoints.routes, ca_roots.routes]


@hookimpl
def registry_instance_lookups() -> list[tuple[str, InstanceLookup]]:
    from registry.features.mesh.lookup import find_gateways

    return [("ingress", find_gateways)]


@hookimpl
def registry_state_gauges() -> list[MeasureState]:
    from registry.features.mesh.gauges import entry_gauges

    return [entry_gauges]
