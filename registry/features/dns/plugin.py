"""Adds the DNS server, the query that only it needs, and the endpoint that explains it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from registry.hooks import FrontEnd, hookimpl

if TYPE_CHECKING:
    from registry.http.api import Routes
    from registry.state.schema import Schema


@hookimpl
def registry_state(schema: Schema) -> None:
    from registry.features.dns import names_below

    schema.add(names_below)


@hookimpl
def registry_endpoints() -> list[Routes]:
    from registry.features.dns.endpoints import routes

    return [routes]


@hookimpl
def registry_front_ends() -> list[FrontEnd]:
    from registry.features.dns.server import DnsServer

    return [FrontEnd(name="dns", create=DnsServer)]
