"""Adds prepared queries: their state, their endpoints, their failover and their names in DNS."""

from __future__ import annotations

from typing import TYPE_CHECKING

from registry.hooks import CallHandler, hookimpl

if TYPE_CHECKING:
    from registry.agent.lookups import InstanceLookup
    from registry.http.api import Routes
    from registry.state.schema import Schema


@hookimpl
def registry_state(schema: Schema) -> None:
    from registry.features.queries import consul_records, state

    schema.add(state, consul_records)


@hookimpl
def registry_endpoints() -> list[Routes]:
    from registry.features.queries.endpoints import routes

    return [routes]


@hookimpl
def registry_calls() -> list[CallHandler]:
    from registry.features.queries.execution import FailoverCall, fail_over

    return [CallHandler(name="failover", request=FailoverCall, answer=fail_over)]


@hookimpl
def registry_instance_lookups() -> list[tuple[str, InstanceLookup]]:
    from registry.features.queries.lookup import find_instances

    return [("query", find_instances)]
